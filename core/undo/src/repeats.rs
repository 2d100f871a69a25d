//! Recognizes that the changes of a table without a key have been undone before. With a key, a second undo
//! would stop at a conflict.

use std::collections::{BTreeMap, VecDeque};

use kingbus_base::fingerprint::Fingerprint;
use kingbus_rows::image::Cell;
use kingbus_rows::table_map::Table;
use kingbus_schema::Name;

/// The last changes of each table are kept, because an undo starts with them.
const CHANGES_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Repeats {
    tables: BTreeMap<Name, Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    /// The selected ones, in order.
    selected: VecDeque<u64>,
    /// How many of each have not been reversed.
    pending: BTreeMap<u64, u32>,
    /// The transaction that reversed the last of them.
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
        let change = fingerprint(before, after);
        changes.selected.push_back(change);
        *changes.pending.entry(change).or_default() += 1;
        changes.reversed_by = None;
        if changes.selected.len() > CHANGES_MAX {
            let oldest = changes.selected.pop_front().expect("there are many");
            changes.remove(oldest);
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
            && changes.remove(fingerprint(after, before))
            && changes.pending.is_empty()
        {
            changes.reversed_by = Some(transaction());
        }
    }

    /// Returns each table whose changes have all been reversed, and the last transaction that did that.
    pub(crate) fn reversed(&self) -> impl Iterator<Item = (&Name, &str)> {
        self.tables
            .iter()
            .filter_map(|(name, changes)| Some((name, changes.reversed_by.as_deref()?)))
    }
}

impl Changes {
    /// Returns whether it was pending.
    fn remove(&mut self, change: u64) -> bool {
        let Some(count) = self.pending.get_mut(&change) else {
            return false;
        };
        *count -= 1;
        if *count == 0 {
            self.pending.remove(&change);
        }
        true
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
