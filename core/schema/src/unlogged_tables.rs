//! Infers the renames of tables that the binlog does not have. A table that has vanished may have become any
//! that has appeared since the last read, whatever its columns are now.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::history::State;
use super::lineage::Origin;
use super::provenance::{Fact, ORIGINALS_MAX, column_names};
use super::{Definition, History, Name, Renames, Snapshot};

impl History {
    /// Compares the tables with a read that began after transaction `began`.
    pub(crate) fn infer_table_renames(&mut self, snapshot: &Snapshot, shown: &History, began: u64) {
        if self.awaits_first_read {
            return;
        }
        let vanished = self.vanished_tables(snapshot, began);
        if vanished.is_empty() {
            return;
        }
        for name in &snapshot.listed {
            let columns = shown.now(name).known().map(column_names);
            let (number, originals) = if let Some(number) = self.appeared_at(name, began) {
                (number, likely_originals(name, columns.as_ref(), &vanished))
            } else if let Some((from, earlier)) = self.last_definition(name, u64::MAX)
                && columns
                    .as_ref()
                    .is_some_and(|own| *own != column_names(earlier))
            {
                // A table with just these columns has replaced it.
                let twins = vanished
                    .iter()
                    .filter(|(_, own)| Some(own) == columns.as_ref());
                let number = (from + 1).max(self.unchanged_from(name)).min(began + 1);
                (
                    number,
                    Vec::from_iter(twins.map(|(old, _)| old).take(ORIGINALS_MAX)),
                )
            } else {
                continue;
            };
            for old in originals {
                self.renames.add_table(number, name, old);
                // A snapshot of its rows may start before the next transaction.
                let copy = Origin::Copy(old.clone());
                self.renames.lineage.add(number.min(began), name, copy);
            }
        }
        for (name, _) in &vanished {
            self.renames.note(began + 1, name, Fact::Dropped);
        }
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

    /// Returns the tables that a read should have listed, each with its last columns.
    fn vanished_tables(&self, snapshot: &Snapshot, began: u64) -> Vec<(Name, BTreeSet<String>)> {
        let listed = BTreeSet::from_iter(snapshot.listed.iter().map(|name| self.key(name)));
        let sees_all = snapshot.access.sees_all();
        let unlisted = self.names().filter(|name| {
            !listed.contains(*name)
                && self.changed_at(name) <= began
                && (sees_all || snapshot.access.sees_all_of(&name.0))
        });
        let vanished = unlisted.filter_map(|name| {
            let (from, definition) = self.last_definition(name, u64::MAX)?;
            let is_news = self.renames.since(name, Fact::Dropped) <= Some(from);
            is_news.then(|| (name.clone(), column_names(definition)))
        });
        vanished.collect()
    }

    /// Returns a transaction that is not after the first row of a listed table, if no DDL explains the table.
    fn appeared_at(&self, name: &Name, began: u64) -> Option<u64> {
        if self.last_definition(name, u64::MAX).is_some() {
            return None;
        }
        match self.tables.get(&self.key(name)).and_then(|all| all.last()) {
            None => Some(began + 1),
            Some((from, State::Absent)) => (*from <= began + 1).then_some(began + 1),
            Some((from, _)) => (Some(*from) > self.coverage.read_at).then_some(*from),
        }
    }

    /// Returns the last definition of a table, even if it is gone, and the transaction from which it applied.
    fn last_known(&self, name: &Name) -> Option<(u64, &Definition)> {
        let mut states = self.tables.get(&self.key(name))?.iter().rev();
        states.find_map(|(from, state)| Some((*from, state.definition()?)))
    }
}

/// Returns the vanished tables that have the same columns as a new one, or else all, the most similar first.
fn likely_originals<'a>(
    name: &Name,
    columns: Option<&BTreeSet<String>>,
    vanished: &'a [(Name, BTreeSet<String>)],
) -> Vec<&'a Name> {
    let mut originals = Vec::from_iter(vanished.iter().filter(|(_, own)| Some(own) == columns));
    if originals.is_empty() {
        originals.extend(vanished);
    }
    if originals.len() > ORIGINALS_MAX {
        originals.sort_by_cached_key(|(old, own)| {
            let shared = columns.map_or(0, |columns| own.intersection(columns).count());
            (Reverse(shared), old.1 != name.1, old.0 != name.0)
        });
        originals.truncate(ORIGINALS_MAX);
    }
    originals.into_iter().map(|(old, _)| old).collect()
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::scn::Scn;

    use crate::Selection;
    use crate::merge::tests::{ddl, name, read, tracked};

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
