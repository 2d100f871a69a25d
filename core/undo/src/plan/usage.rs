//! Counts what the selected transactions did to a table.

use kingbus_base::fingerprint::Fingerprint;

use super::removed_rows::RemovedRows;
use crate::Operation;
use crate::line::{LoggedTable, Row};

#[derive(Clone, Debug)]
pub(crate) struct Usage {
    pub(crate) logged: LoggedTable,
    /// A hash of its name.
    pub(crate) id: u64,
    pub(crate) inserts: u64,
    pub(crate) updates: u64,
    pub(crate) deletes: u64,
    /// The ordinals of its first and last row among all.
    pub(super) span: Option<(u64, u64)>,
    /// Whether an update has changed each column.
    pub(crate) updated: Vec<bool>,
    /// Whether an update has set each column to NULL.
    nulled: Vec<bool>,
    /// Empty for a table with a key.
    pub(crate) removed: RemovedRows,
}

impl Usage {
    /// Returns `None` if the table is malformed.
    pub(super) fn new(logged: LoggedTable) -> Option<Usage> {
        let width = logged.columns.len();
        if logged
            .key
            .iter()
            .chain(&logged.absent)
            .any(|column| *column >= width)
        {
            return None;
        }
        Some(Usage {
            id: Fingerprint::of(&logged.name),
            logged,
            inserts: 0,
            updates: 0,
            deletes: 0,
            span: None,
            updated: vec![false; width],
            nulled: vec![false; width],
            removed: RemovedRows::default(),
        })
    }

    /// Returns `None` if the row does not fit the table.
    pub(super) fn count(&mut self, row: &Row<'_>, line: &[u8], ordinal: u64) -> Option<()> {
        if row.values.len() != self.updated.len() {
            return None;
        }
        self.span.get_or_insert((ordinal, ordinal)).1 = ordinal;
        if self.logged.key.is_empty() {
            self.removed.count(row, line);
        }
        match row.operation {
            Operation::Insert => self.inserts += 1,
            Operation::Delete => self.deletes += 1,
            Operation::Update => {
                self.updates += 1;
                for (column, [_, new]) in row.values.iter().enumerate() {
                    self.updated[column] |= !new.is_empty();
                    self.nulled[column] |= *new == "NULL";
                }
            }
        }
        Some(())
    }

    pub(super) fn operations(&self) -> Vec<Operation> {
        let counts = [
            (Operation::Insert, self.inserts),
            (Operation::Update, self.updates),
            (Operation::Delete, self.deletes),
        ];
        counts
            .into_iter()
            .filter_map(|(operation, count)| (count > 0).then_some(operation))
            .collect()
    }

    pub(super) fn updates_any(&self, columns: &[String]) -> bool {
        columns
            .iter()
            .filter_map(|name| self.logged.position(name))
            .any(|column| self.updated[column])
    }

    pub(super) fn nulls_any(&self, columns: &[String]) -> bool {
        columns
            .iter()
            .filter_map(|name| self.logged.position(name))
            .any(|column| self.nulled[column])
    }
}
