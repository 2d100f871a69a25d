//! Recognizes that changes of a table without a key have been undone before. With a key, a second undo would
//! stop at a conflict.

use std::cmp::Reverse;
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
    /// The fingerprint and number of each one that has not been reversed. Of equal changes, the newest comes
    /// first, as in an undo.
    selected: BTreeSet<(u64, Reverse<u64>)>,
    count: u64,
    /// The number of the oldest one that has been reversed, and the first transaction that reversed any.
    reversed: Option<(u64, String)>,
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
        let change = (fingerprint(before, after), Reverse(changes.count));
        changes.selected.insert(change);
        changes.count += 1;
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
        if !table.key.is_empty() {
            return;
        }
        let Some(changes) = self.tables.get_mut(&name(table)) else {
            return;
        };
        let wanted = fingerprint(after, before);
        let equal = (wanted, Reverse(u64::MAX))..=(wanted, Reverse(0));
        let Some((_, Reverse(number))) = changes.selected.extract_if(equal, |_| true).next() else {
            return;
        };
        match &mut changes.reversed {
            Some((oldest, _)) => *oldest = number.min(*oldest),
            None => changes.reversed = Some((number, transaction())),
        }
    }

    /// Returns each table in which changes have been reversed, how many of its newest changes include them
    /// all, and the first transaction that reversed one.
    pub(crate) fn reversed(&self) -> impl Iterator<Item = (&Name, u64, &str)> {
        self.tables.iter().filter_map(|(name, changes)| {
            let (oldest, transaction) = changes.reversed.as_ref()?;
            Some((name, changes.count - oldest, &**transaction))
        })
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
