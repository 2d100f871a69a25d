//! Recognizes that changes of a table without a key have been undone before. With a key, a second undo would
//! stop at a conflict.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_base::fingerprint::Fingerprint;
use kingbus_rows::image::Cell;
use kingbus_rows::table_map::Table;
use kingbus_schema::Name;

/// Beyond this many changes of a table, those with the lowest fingerprints are kept. They are an even sample.
const CHANGES_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(crate) struct Repeats {
    tables: BTreeMap<Name, Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    selected: BTreeSet<u64>,
    /// The first transaction that reversed one of them.
    reversed_by: Option<String>,
}

impl Repeats {
    pub(crate) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// Takes a change that is to be undone.
    pub(crate) fn select(&mut self, table: &Table, before: &[Cell<'_>], after: &[Cell<'_>]) {
        if !table.key.is_empty() {
            return;
        }
        let changes = self.tables.entry(name(table)).or_default();
        changes.selected.insert(fingerprint(before, after));
        if changes.selected.len() > CHANGES_MAX {
            changes.selected.pop_last();
        }
    }

    /// Takes a change of a transaction that is not selected.
    pub(crate) fn observe(
        &mut self,
        table: &Table,
        [before, after]: [&[Cell<'_>]; 2],
        transaction: impl FnOnce() -> String,
    ) {
        if table.key.is_empty()
            && let Some(changes) = self.tables.get_mut(&name(table))
            && changes.reversed_by.is_none()
            && changes.selected.contains(&fingerprint(after, before))
        {
            changes.reversed_by = Some(transaction());
        }
    }

    /// Returns each table in which a change has been reversed, and the transaction that did that.
    pub(crate) fn reversed(&self) -> impl Iterator<Item = (&Name, &str)> {
        self.tables
            .iter()
            .filter_map(|(name, changes)| Some((name, changes.reversed_by.as_deref()?)))
    }
}

fn name(table: &Table) -> Name {
    (table.database.clone(), table.name.clone())
}

fn fingerprint(before: &[Cell<'_>], after: &[Cell<'_>]) -> u64 {
    let mut fingerprint = Fingerprint::default();
    for image in [before, after] {
        fingerprint.add(&image.len());
        image.iter().for_each(|cell| fingerprint.add(&cell.value()));
    }
    fingerprint.value()
}
