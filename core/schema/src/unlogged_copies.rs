//! Infers the copies and exchanges of tables that the binlog does not have.
//!
//! A read shows only the result of unlogged DDL. A new table may have the rows of any similar one. And
//! `RENAME TABLE orders TO old, cards TO orders` leaves no trace in `orders` if both have the same columns.

use std::collections::{BTreeMap, BTreeSet};

use super::lineage::Origin;
use super::provenance::{ORIGINALS_MAX, TWINS_MAX, column_names, folded_names, value_names};
use super::{Definition, History, Name, Renames, is_system_database};

/// The tables with one set of column names.
struct Shape<'a> {
    values: BTreeSet<String>,
    /// In ascending order.
    tables: Vec<&'a Name>,
}

type Shapes<'a> = BTreeMap<BTreeSet<String>, Shape<'a>>;

impl History {
    /// Compares the tables with a read that began after transaction `began`, in which these have `vanished`.
    pub(crate) fn infer_table_copies(
        &self,
        renames: &mut Renames,
        shown: &History,
        vanished: &[(&Name, &Definition)],
        began: u64,
    ) {
        let (mut appeared, mut changed) = (Vec::new(), Vec::new());
        for (name, present) in shown.definitions() {
            let is_outdated = (self.change(name))
                .is_some_and(|change| change.number > began && !change.is_mismatch);
            let Some(present) = present.filter(|_| !is_outdated && !self.awaits_first_read) else {
                continue;
            };
            match self.last_definition(name, u64::MAX) {
                Some((_, earlier)) if earlier == present => {}
                Some((_, earlier)) if column_names(earlier) == column_names(present) => {}
                Some((_, earlier)) => changed.push((name, earlier, present)),
                None if self.appeared_at(name, began).is_some() && self.would_know(name) => {
                    appeared.push((name, present));
                }
                None => {}
            }
        }
        if appeared.is_empty() && changed.is_empty() && vanished.is_empty() {
            return;
        }

        // The last read has shown none of this.
        let number = (self.coverage.read_at.unwrap_or(self.coverage.since)).min(began);
        let shapes = self.shapes();
        let twins = |name: &Name, definition: &Definition| {
            let shape = shapes.get(&column_names(definition));
            shape.map_or(&[][..], |shape| shape.near(name))
        };
        let events = appeared.iter().chain(vanished);
        for group in BTreeSet::from_iter(events.map(|(name, definition)| twins(name, definition))) {
            for (at, one) in group.iter().enumerate() {
                for other in &group[..at] {
                    renames.note_exchange(number, one, other);
                }
            }
        }
        for (name, earlier, present) in changed {
            let replacements = twins(name, present).iter();
            for twin in replacements.filter(|twin| !self.has_had_columns(twin, earlier)) {
                renames.note_exchange(number, name, twin);
            }
        }

        let mut holders = BTreeMap::<&String, Vec<_>>::new();
        for (columns, shape) in &shapes {
            for value in &shape.values {
                holders.entry(value).or_default().push((columns, shape));
            }
        }
        let mut similar = BTreeMap::new();
        for (name, definition) in appeared {
            let found = similar
                .entry(column_names(definition))
                .or_insert_with(|| similar_shapes(definition, &holders));
            let others = found.iter().flat_map(|shape| shape.near(name));
            let originals = twins(name, definition).iter().chain(others);
            for original in originals.take(ORIGINALS_MAX) {
                let copy = Origin::Copy((*original).clone());
                renames.lineage.add(number, name, copy);
            }
        }
    }

    /// If so, the same DDL has probably altered both tables.
    fn has_had_columns(&self, table: &Name, definition: &Definition) -> bool {
        let columns = column_names(definition);
        let states = self.tables.get(&self.key(table)).into_iter().flatten();
        let mut definitions = states.filter_map(|(_, state)| state.definition());
        definitions.any(|own| column_names(own) == columns)
    }

    fn shapes(&self) -> Shapes<'_> {
        let mut shapes = Shapes::new();
        for name in self.names().filter(|name| !is_system_database(&name.0)) {
            if let Some((_, definition)) = self.last_definition(name, u64::MAX) {
                let shape = shapes.entry(column_names(definition));
                let shape = shape.or_insert_with(|| Shape {
                    values: value_names(definition),
                    tables: Vec::new(),
                });
                shape.tables.push(name);
            }
        }
        shapes
    }
}

impl Shape<'_> {
    /// Returns its tables, or those in the database of `table` if there are many. Even more are shards.
    fn near(&self, table: &Name) -> &[&Name] {
        let start = self.tables.partition_point(|other| other.0 < table.0);
        let end = self.tables.partition_point(|other| other.0 <= table.0);
        let mut groups = [&self.tables[..], &self.tables[start..end]].into_iter();
        groups
            .find(|group| group.len() <= TWINS_MAX)
            .unwrap_or_default()
    }
}

/// Returns the shapes that share at least half of their values with a table, or half of its values, those
/// that share most first. `holders` has the shapes by their values.
fn similar_shapes<'a>(
    definition: &Definition,
    holders: &BTreeMap<&String, Vec<(&'a BTreeSet<String>, &'a Shape<'a>)>>,
) -> Vec<&'a Shape<'a>> {
    let values = value_names(definition);
    let mut shared = BTreeMap::new();
    for (columns, shape) in values.iter().filter_map(|name| holders.get(name)).flatten() {
        shared.entry(*columns).or_insert((0, *shape)).0 += 1;
    }
    let mut found = Vec::from_iter(shared.into_values());
    found.retain(|(count, shape)| 2 * count >= values.len().min(shape.values.len()));
    found.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
    found.into_iter().map(|(_, shape)| shape).collect()
}

impl Renames {
    /// Takes a table's columns in a table map or on the query server. If they are those of another table
    /// rather than its `earlier` ones, that one may have replaced it.
    pub fn note_replacement(
        &mut self,
        number: u64,
        table: &Name,
        (earlier, columns): (&Definition, &[&str]),
        history: &History,
    ) {
        if column_names(earlier) == folded_names(columns.iter().copied()) {
            return;
        }
        for twin in history.twins(table, columns) {
            if !history.has_had_columns(twin, earlier) {
                self.note_exchange(number, table, twin);
            }
        }
    }

    /// Makes two tables copies of each other, as an exchange of partitions does.
    pub(crate) fn note_exchange(&mut self, number: u64, one: &Name, other: &Name) {
        self.lineage.add(number, one, Origin::Copy(other.clone()));
        self.lineage.add(number, other, Origin::Copy(one.clone()));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use kingbus_binlog::scn::Scn;

    use crate::merge::tests::{name, read, tracked};
    use crate::{History, Scope, Selection, snapshot};

    const CARDS: &str = "id INT, pan TEXT, holder TEXT, kind TEXT";
    const ORDERS: &str = "id INT, item TEXT, total INT, kind TEXT";

    fn rules(history: &History, number: u64) -> Selection {
        let mut rules: Selection = "!d.cards".parse().expect("valid");
        rules.follow_renames(history.renames(), number);
        rules
    }

    #[test]
    fn new_table_may_be_a_copy_of_a_similar_one() {
        for (columns, is_hidden) in [
            (CARDS, true),
            ("id INT, pan TEXT, holder TEXT, kind TEXT, exp INT", true),
            ("id INT, pan TEXT, holder TEXT, a INT, b INT, c INT", true),
            ("pan TEXT", true),
            ("id INT, kind TEXT, a INT, b INT", false),
            ("id INT", false),
        ] {
            for has_new_source in [false, true] {
                let mut history = tracked(&[("cards", CARDS)]);
                if has_new_source {
                    history.continue_after(10, Scn::new(1, 10));
                }
                history.reject(12, &name("pay"));
                read(&mut history, 20, &[("cards", CARDS), ("pay", columns)]);
                let is_permitted = rules(&history.reloaded(6), 12).permits("d", "pay");
                assert_eq!(!is_permitted, is_hidden, "{columns}");
            }
        }
    }

    #[test]
    fn tables_with_the_same_columns_may_have_been_exchanged_if_one_comes_or_goes() {
        for (tables, is_hidden) in [
            (&["old", "orders"][..], true),
            (&["orders"], true),
            (&["cards", "old", "orders"], true),
            (&["cards", "orders"], false),
        ] {
            let mut history = tracked(&[("cards", CARDS), ("orders", CARDS)]);
            let mut shown = Vec::from_iter(tables.iter().map(|table| (*table, CARDS)));
            shown.push(("other", "n INT"));
            read(&mut history, 20, &shown);
            let displaced = rules(&history, 12).displaced_by(&name("orders"));
            assert_eq!(displaced, is_hidden.then(|| name("cards")), "{tables:?}");
            assert!(rules(&history, 9).permits("d", "orders"));
        }
    }

    #[test]
    fn copy_of_a_table_does_not_pass_its_exclusion_back() {
        let mut history = tracked(&[("orders", ORDERS)]);
        read(&mut history, 20, &[("orders", ORDERS), ("cards", ORDERS)]);
        assert!(rules(&history, 30).permits("d", "orders"));
    }

    #[test]
    fn table_that_gets_the_columns_of_another_may_be_that_one() {
        let mut history = tracked(&[("cards", CARDS), ("orders", ORDERS)]);
        let earlier = history.at(&name("orders"), 11).0.expect("it is known");
        let (mut seen, columns) = (history.clone(), ["id", "pan", "holder", "kind"]);
        seen.renames
            .note_replacement(12, &name("orders"), (earlier, &columns), &history);
        read(&mut history, 20, &[("cards", CARDS), ("orders", CARDS)]);
        for history in [seen, history] {
            assert!(rules(&history, 12).displaced_by(&name("orders")).is_some());
        }
    }

    #[test]
    fn same_change_to_two_tables_is_no_exchange() {
        let mut history = tracked(&[("cards", ORDERS), ("orders", ORDERS)]);
        read(&mut history, 20, &[("cards", CARDS), ("orders", ORDERS)]);
        read(&mut history, 30, &[("cards", CARDS), ("orders", CARDS)]);
        assert!(rules(&history, 40).permits("d", "orders"));
    }

    #[test]
    fn read_of_one_table_also_finds_the_other_half_of_an_exchange() {
        let mut history = tracked(&[("cards", CARDS), ("orders", ORDERS)]);
        history.reject(12, &name("old"));
        history.until = 20;
        let scope = Scope::Missing(Arc::new(history.clone()), BTreeSet::new());
        let tables = [("old", ORDERS), ("orders", CARDS)];
        history.merge(&snapshot::tests::read("*.*", scope, &tables), 20);
        assert!(!rules(&history, 21).permits("d", "orders"));
    }

    #[test]
    fn tables_that_new_privileges_show_are_no_copies() {
        let mut history = tracked(&[]);
        history.is_complete = false;
        read(&mut history, 20, &[("cards", CARDS), ("orders", CARDS)]);
        assert!(rules(&history, 30).permits("d", "orders"));
    }
}
