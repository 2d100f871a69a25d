//! Infers the renames of tables that the binlog does not have. A table that has vanished is taken to have
//! become the most similar of those that have appeared since the last read.

use std::collections::{BTreeMap, BTreeSet};

use super::history::State;
use super::lineage::Origin;
use super::provenance::{Fact, ORIGINALS_MAX, column_names, value_names};
use super::{Definition, History, Name, Renames, Scope, Snapshot, fold_case};

/// Limit on the pairs of tables that one read compares, other than those with the same name.
const PAIRS_MAX: usize = 1_000_000;

/// A table that may be a vanished one under a new name.
struct Arrival<'a> {
    name: &'a Name,
    /// Not after its first row.
    number: u64,
    definition: Option<&'a Definition>,
    columns: BTreeSet<String>,
    /// Whether it had other columns under this name. It must then have just those of the vanished table.
    is_replaced: bool,
    /// Whether the account cannot see it. Only its rows have shown that it exists.
    is_invisible: bool,
}

impl History {
    /// Compares the tables with a read that began after transaction `began`.
    pub(crate) fn infer_table_renames(&mut self, snapshot: &Snapshot, shown: &History, began: u64) {
        let vanished = self.vanished_tables(snapshot, began);
        let mut renames = self.renames.clone();
        self.infer_table_copies(&mut renames, shown, &vanished, began);
        if vanished.is_empty() {
            self.renames = renames;
            return;
        }
        // A full read follows, and shows the others.
        let is_partial = matches!(snapshot.scope, Scope::Urgent(_));
        let arrivals = snapshot
            .listed
            .iter()
            .filter_map(|name| self.arrival(name, shown, began))
            .chain(self.invisible_arrivals(snapshot, began));
        let arrivals =
            Vec::from_iter(arrivals.filter(|one| !is_partial || one.definition.is_some()));
        let mut by_name = BTreeMap::<&str, Vec<&Arrival<'_>>>::new();
        for arrival in &arrivals {
            by_name.entry(&arrival.name.1).or_default().push(arrival);
        }
        for (old, earlier) in &vanished {
            let namesakes = by_name.get(&*old.1).into_iter().flatten().copied();
            let others = arrivals.iter().take(PAIRS_MAX / vanished.len());
            for new in most_similar(old, earlier, namesakes.take(ORIGINALS_MAX).chain(others)) {
                renames.add_table(new.number, new.name, old);
                // A snapshot of its rows may start before the next transaction.
                let copy = Origin::Copy((*old).clone());
                renames.lineage.add(new.number.min(began), new.name, copy);
            }
            if !is_partial {
                renames.note(began + 1, old, Fact::Dropped);
            }
        }
        self.renames = renames;
    }

    /// Compares the first known columns of a table with those that it had under a former name.
    pub(crate) fn infer_from_former_tables(
        &self,
        renames: &mut Renames,
        name: &Name,
        columns: &[&str],
        began: u64,
    ) {
        let former = Vec::from_iter(renames.renamed_from(name).map(|(old, _)| old.clone()));
        for old in former {
            if let Some((from, earlier)) = self.last_known(&old) {
                let vanished = renames.infer(from, name, earlier, columns);
                renames.note_vanished(began + 1, &old, from, &vanished);
            }
        }
    }

    /// Returns the databases in which a read that began after transaction `began` has listed other
    /// tables than the binlog explains.
    pub(crate) fn databases_with_other_tables(
        &self,
        snapshot: &Snapshot,
        began: u64,
    ) -> BTreeSet<String> {
        let appeared = snapshot.listed.iter().filter(|name| {
            let is_unlisted = !self.tables.contains_key(&self.key(name));
            (is_unlisted || self.now(name) == State::Absent) && self.changed_at(name) <= began
        });
        let vanished = self.vanished_tables(snapshot, began).into_iter();
        let names = appeared.chain(vanished.map(|(name, _)| name));
        names.map(|name| self.key(name).0).collect()
    }

    /// Returns the tables that a read should have listed, each with its last definition.
    fn vanished_tables(&self, snapshot: &Snapshot, began: u64) -> Vec<(&Name, &Definition)> {
        let listed = BTreeSet::from_iter(snapshot.listed.iter().map(|name| self.key(name)));
        let names: Vec<&Name> = match &snapshot.only_databases {
            Some(databases) => (databases.iter().flat_map(|one| self.names_in(one))).collect(),
            None => self.names().collect(),
        };
        let unlisted = names.into_iter().filter(|name| {
            !listed.contains(*name)
                && self.changed_at(name) <= began
                && snapshot.access.sees_all_of(&name.0)
        });
        let vanished = unlisted.filter_map(|name| {
            let (from, definition) = self.last_definition(name, u64::MAX)?;
            let is_news = self.renames.since(name, Fact::Dropped) <= Some(from);
            is_news.then_some((name, definition))
        });
        vanished.collect()
    }

    /// Returns the tables that a database has had.
    pub(crate) fn names_in(&self, database: &str) -> impl Iterator<Item = &Name> {
        let first = self.key(&(database.to_owned(), String::new()));
        let names = self.tables.range(first.clone()..).map(|(name, _)| name);
        names.take_while(move |name| name.0 == first.0)
    }

    fn arrival<'a>(&self, name: &'a Name, shown: &'a History, began: u64) -> Option<Arrival<'a>> {
        let definition = shown.at(name, u64::MAX).0;
        let columns = definition.map(column_names).unwrap_or_default();
        let earlier = self.last_definition(name, u64::MAX);
        let number = match earlier {
            None => self.appeared_at(name, began)?,
            Some((_, earlier)) if definition.is_none() || column_names(earlier) == columns => {
                return None;
            }
            Some((from, _)) => (from + 1).max(self.unchanged_from(name)).min(began + 1),
        };
        Some(Arrival {
            name,
            number,
            definition,
            columns,
            is_replaced: earlier.is_some(),
            is_invisible: false,
        })
    }

    fn invisible_arrivals<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        began: u64,
    ) -> impl Iterator<Item = Arrival<'a>> {
        let invisible = self.names().filter(|name| {
            self.is_read()
                && self.last_known(name).is_none()
                && !snapshot.access.sees_all_of(&name.0)
        });
        invisible.filter_map(move |name| {
            Some(Arrival {
                name,
                number: self.appeared_at(name, began)?,
                definition: None,
                columns: BTreeSet::new(),
                is_replaced: false,
                is_invisible: true,
            })
        })
    }

    /// Returns when a table without a definition has appeared, unless an earlier read has listed it.
    pub(crate) fn appeared_at(&self, name: &Name, began: u64) -> Option<u64> {
        match self.tables.get(&self.key(name)).and_then(|all| all.last()) {
            None => Some(began + 1),
            Some((from, State::Absent)) => (*from <= began + 1).then_some(began + 1),
            Some((from, _)) => (Some(*from) > self.coverage.read_at).then_some(*from),
        }
    }

    /// Returns the last definition of a table, even if it is gone, and the transaction from which it applied.
    pub(crate) fn last_known(&self, name: &Name) -> Option<(u64, &Definition)> {
        let mut states = self.tables.get(&self.key(name))?.iter().rev();
        states.find_map(|(from, state)| Some((*from, state.definition()?)))
    }
}

/// Returns the arrivals that are most like a vanished table, and the unknown ones that may be.
fn most_similar<'a>(
    old: &Name,
    earlier: &Definition,
    arrivals: impl Iterator<Item = &'a Arrival<'a>>,
) -> Vec<&'a Arrival<'a>> {
    let columns = column_names(earlier);
    let values = value_names(earlier);
    let mut unknown = Vec::new();
    let mut ranked = BTreeMap::<_, Vec<_>>::new();
    for new in arrivals.filter(|new| !new.is_replaced || new.columns == columns) {
        let is_near = new.name.0 == old.0 || new.name.1 == old.1;
        let Some(present) = new.definition else {
            unknown.extend((is_near || new.is_invisible).then_some(new));
            continue;
        };
        let names = values.intersection(&new.columns).count();
        let places = (earlier.columns.iter().zip(&present.columns))
            .filter(|(a, b)| a.column_type == b.column_type && values.contains(&fold_case(&a.name)))
            .count();
        if names > 0 || new.columns == columns || is_near && places > 0 {
            ranked
                .entry((names, places, is_near))
                .or_default()
                .push(new);
        }
    }
    let best = ranked.pop_last().into_iter().flat_map(|(_, best)| best);
    best.chain(unknown).take(ORIGINALS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::scn::Scn;

    use crate::merge::tests::{ddl, empty, name, read, tracked};
    use crate::{Scope, Selection, snapshot};

    #[test]
    fn rules_follow_a_table_whose_columns_have_changed_too() {
        for sign in ["none", "a row", "a new source"] {
            let mut history = tracked(&[("users", "id INT, ssn TEXT"), ("other", "id INT")]);
            match sign {
                "a row" => history.reject(12, &name("people")),
                "a new source" => history.continue_after(10, Scn::new(1, 10)),
                _ => {}
            }
            read(
                &mut history,
                20,
                &[("people", "id INT, tax TEXT, n INT"), ("other", "id INT")],
            );
            let number = if sign == "a row" { 12 } else { 20 };
            let mut rules: Selection = "!d.users".parse().expect("valid");
            rules.follow_renames(history.renames(), number);
            let excluded = ["people", "other"].map(|table| rules.excluded_relative(&name(table)));
            assert_eq!(excluded, [Some(name("users")), None], "{sign}");

            let mut rules = Selection::default()
                .without_columns("d.users.ssn")
                .expect("valid");
            rules.follow_renames(history.renames(), number);
            assert!(rules.excludes_column("d", "people", "tax"), "{sign}");
            assert_eq!(rules.spelling_error(&history), None, "{sign}");
            let vanished = history.renames().vanished_columns(&name("people"));
            assert_eq!(vanished, [(name("users"), "ssn".to_owned())], "{sign}");
        }
    }

    #[test]
    fn exclusion_follows_a_table_that_replaces_another() {
        let mut history = tracked(&[("cards", "id INT, pan TEXT"), ("orders", "id INT")]);
        history.reject(12, &name("orders"));
        read(&mut history, 20, &[("orders", "id INT, pan TEXT")]);
        let mut rules: Selection = "!d.cards".parse().expect("valid");
        rules.follow_renames(history.renames(), 12);
        assert_eq!(
            rules.excluded_relative(&name("orders")),
            Some(name("cards"))
        );
    }

    #[test]
    fn vanished_table_becomes_only_the_most_similar_one() {
        let mut history = tracked(&[
            ("users", "id INT, name TEXT, ssn TEXT, born DATE"),
            ("cards", "id INT, pan CHAR(9)"),
        ]);
        let tables = [
            ("people", "id INT, name TEXT, ssn TEXT, n INT"),
            ("shops", "id INT, name TEXT, city TEXT, zip TEXT"),
            ("notes", "id INT, at DATE"),
        ];
        read(&mut history, 20, &tables);
        let mut rules: Selection = "!d.users,!d.cards".parse().expect("valid");
        rules.follow_renames(history.renames(), 21);
        assert_eq!(
            tables.map(|(table, _)| rules.permits("d", table)),
            [false, true, true]
        );
    }

    #[test]
    fn first_read_finds_the_rename_of_a_table_from_the_stored_binlog() {
        let mut history = empty();
        ddl(&mut history, 1, "CREATE TABLE cards (id INT, pan TEXT)");
        history.reject(3, &name("pay"));
        read(&mut history, 10, &[("pay", "id INT, pan TEXT")]);
        let mut rules: Selection = "!d.cards".parse().expect("valid");
        rules.follow_renames(history.renames(), 3);
        assert!(!rules.permits("d", "pay"));
    }

    #[test]
    fn exclusion_follows_a_table_into_a_database_that_the_account_cannot_see() {
        let (mut history, moved) = (empty(), ("e".to_owned(), "pay".to_owned()));
        for (began, tables) in [(10, &[("cards", "pan TEXT")][..]), (20, &[])] {
            history.merge(&snapshot::tests::read("`d`.*", Scope::All, tables), began);
            history.reject(12, &moved);
        }
        let mut rules: Selection = "!d.cards".parse().expect("valid");
        rules.follow_renames(history.renames(), 12);
        assert!(!rules.permits("e", "pay"));
    }

    #[test]
    fn table_that_is_gone_before_any_read_stays_unlogged() {
        let mut history = tracked(&[("cards", "pan TEXT")]);
        history.reject(12, &name("pay"));
        ddl(&mut history, 13, "DROP TABLE pay");
        ddl(&mut history, 14, "CREATE TABLE odd (a NOVELTY)");
        read(&mut history, 20, &[]);
        let history = history.reloaded(6);
        assert!(
            history.is_unlogged(&name("pay"), 12) && history.has_no_definition(&name("pay"), 12)
        );
        assert!(!history.is_unlogged(&name("odd"), 15));
    }

    #[test]
    fn table_that_logged_ddl_has_created_is_no_vanished_one() {
        let mut history = tracked(&[("cards", "id INT, pan TEXT")]);
        ddl(&mut history, 12, "CREATE TABLE orders (n INT)");
        read(&mut history, 20, &[("orders", "n INT")]);
        read(&mut history, 30, &[("orders", "n INT"), ("later", "n INT")]);
        let mut rules: Selection = "!d.cards".parse().expect("valid");
        rules.follow_renames(history.renames(), 40);
        assert!(rules.permits("d", "orders") && rules.permits("d", "later"));
        assert_eq!(rules.spelling_error(&history), None);
    }
}
