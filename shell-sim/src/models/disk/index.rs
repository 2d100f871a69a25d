//! Models the index of rows, binlog files and checkpoints. A crash may lose its most recent
//! batches.

use std::collections::BTreeMap;
use std::convert::Infallible;

use kingbus_base::types::Index as EntryIndex;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::index::{BinlogFile, Checkpoint, IndexOp, Row};
use kingbus_log::state::search::last_within;

use crate::rng::Rng;

/// The index of one node.
#[derive(Clone, Debug, Default)]
pub struct Index {
    rows: BTreeMap<EntryIndex, Row>,
    files: BTreeMap<EntryIndex, BinlogFile>,
    checkpoints: BTreeMap<EntryIndex, Box<Checkpoint>>,
    /// An undo log for each batch since the last flush.
    undo: Vec<Vec<Undo>>,
    /// The entry whose row fails its checksum, regardless of the row's actual bytes.
    corrupt_row: Option<EntryIndex>,
}

#[derive(Clone, Debug)]
enum Undo {
    Row(EntryIndex, Option<Row>),
    File(EntryIndex, Option<BinlogFile>),
    Checkpoint(EntryIndex, Option<Box<Checkpoint>>),
    Forget(Box<PurgedItems>),
}

/// The items that a purge deleted.
#[derive(Clone, Debug)]
struct PurgedItems {
    rows: BTreeMap<EntryIndex, Row>,
    files: BTreeMap<EntryIndex, BinlogFile>,
    checkpoints: BTreeMap<EntryIndex, Box<Checkpoint>>,
}

impl Index {
    /// Writes a batch.
    pub fn put(&mut self, ops: Vec<IndexOp>) {
        let undo = ops.into_iter().map(|op| match op {
            IndexOp::Row(row) => {
                let before = self.rows.insert(row.index, row.clone());
                assert_append_only(&self.rows, before.as_ref(), &row);
                Undo::Row(row.index, before)
            }
            IndexOp::File(file) => {
                let before = self.files.insert(file.first, file.clone());
                assert_append_only(&self.files, before.as_ref(), &file);
                Undo::File(file.first, before)
            }
            IndexOp::Checkpoint(checkpoint) => {
                let at = checkpoint.applied.index;
                Undo::Checkpoint(at, self.checkpoints.insert(at, checkpoint))
            }
            IndexOp::Forget(before) => Undo::Forget(Box::new(PurgedItems {
                rows: cut(&mut self.rows, before),
                files: cut(&mut self.files, before),
                checkpoints: cut(&mut self.checkpoints, EntryIndex(before.0 - 1)),
            })),
        });
        let undo = undo.collect();
        self.undo.push(undo);
    }

    /// Makes all batches so far durable.
    pub fn flush(&mut self) {
        self.undo.clear();
    }

    /// Simulates a crash that loses a random number of the most recent batches.
    pub fn lose_suffix(&mut self, rng: &mut Rng) {
        let lost = rng.below(self.undo.len() as u64 + 1);
        for _ in 0..lost {
            let batch = self.undo.pop().expect("at most all are lost");
            for undo in batch.into_iter().rev() {
                match undo {
                    Undo::Row(at, old) => restore(&mut self.rows, at, old),
                    Undo::File(at, old) => restore(&mut self.files, at, old),
                    Undo::Checkpoint(at, old) => restore(&mut self.checkpoints, at, old),
                    Undo::Forget(mut old) => {
                        self.rows.append(&mut old.rows);
                        self.files.append(&mut old.files);
                        self.checkpoints.append(&mut old.checkpoints);
                    }
                }
            }
        }
        self.undo.clear();
    }

    /// Corrupts a random row. Returns false if there are no rows.
    pub fn rot(&mut self, rng: &mut Rng) -> bool {
        let nth = rng.below(self.rows.len().max(1) as u64);
        self.corrupt_row = self.rows.keys().nth(nth as usize).copied();
        self.corrupt_row.is_some()
    }

    /// Whether the corrupt row is in `from..to`.
    pub fn has_corrupt_row(&self, from: EntryIndex, to: EntryIndex) -> bool {
        self.corrupt_row
            .is_some_and(|at| (from..to).contains(&at) && self.rows.contains_key(&at))
    }

    /// Returns up to `rows_max` rows in `from..to`.
    pub fn rows(&self, from: EntryIndex, to: EntryIndex, rows_max: usize) -> Vec<Row> {
        let to = to.max(from);
        let rows = self.rows.range(from..to).take(rows_max);
        rows.map(|(_, row)| row.clone()).collect()
    }

    /// Returns the last checkpoint at or before an entry.
    pub fn checkpoint(&self, at: EntryIndex) -> Option<Box<Checkpoint>> {
        self.checkpoints
            .range(..=at)
            .next_back()
            .map(|(_, c)| c.clone())
    }

    /// Returns the last checkpoint in `from..to` whose executed set is a subset of `has`.
    pub fn checkpoint_within(
        &self,
        has: &GtidSet,
        from: EntryIndex,
        to: EntryIndex,
    ) -> Option<Box<Checkpoint>> {
        let Ok(found) = last_within(has, from, to, |at| Ok::<_, Infallible>(self.checkpoint(at)));
        found
    }

    /// Returns the last binlog file that starts at or before an entry.
    pub fn file(&self, at: EntryIndex) -> Option<BinlogFile> {
        self.files.range(..=at).next_back().map(|(_, f)| f.clone())
    }

    pub fn last_row(&self) -> Option<&Row> {
        self.rows.values().next_back()
    }

    /// Returns the binlog files that start at or after an entry.
    pub fn files(&self, from: EntryIndex, files_max: usize) -> Vec<BinlogFile> {
        let files = self.files.range(from..).take(files_max);
        files.map(|(_, file)| file.clone()).collect()
    }

    pub fn last_checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoints
            .values()
            .next_back()
            .map(|c| Checkpoint::clone(c))
    }
}

/// Asserts that the index is append-only, as in a real shell. An item that is rewritten at startup
/// must be unchanged.
fn assert_append_only<T: PartialEq + std::fmt::Debug>(
    table: &BTreeMap<EntryIndex, T>,
    before: Option<&T>,
    now: &T,
) {
    let last = table.values().next_back();
    assert!(
        before.or(last) == Some(now),
        "{now:?} is written after {last:?} and replaces {before:?}"
    );
}

/// Removes and returns the items before an entry.
fn cut<T>(table: &mut BTreeMap<EntryIndex, T>, before: EntryIndex) -> BTreeMap<EntryIndex, T> {
    let kept = table.split_off(&before);
    std::mem::replace(table, kept)
}

fn restore<T>(table: &mut BTreeMap<EntryIndex, T>, at: EntryIndex, old: Option<T>) {
    match old {
        Some(old) => table.insert(at, old),
        None => table.remove(&at),
    };
}
