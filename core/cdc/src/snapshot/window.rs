//! Decides which rows of a chunk the stream has overtaken.
//!
//! A chunk reflects at least its low watermark: the server's GTID set before the read. A delivered
//! transaction outside that set may be newer than the chunk, so the rows that it changed are left out.
//! The consumer already has their full images.

use std::collections::BTreeMap;

use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::gtid::{Gtid, GtidSet};

/// Maximum memory of the changed keys. Beyond it, the chunks in flight are read again.
const KEYS_BYTES_MAX: usize = 8 << 20;
const KEY_OVERHEAD_BYTES: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Includes the current transaction.
    delivered: GtidSet,
    current: Option<Gtid>,
    /// The delivered transactions whose keys are not tracked. A chunk must reflect all of them.
    untracked: GtidSet,
    /// What new requests wait for: those, and what earlier chunks have reflected.
    floor: GtidSet,
    /// The last transaction that changed each key.
    changed: BTreeMap<Vec<u8>, Gtid>,
    changed_bytes: usize,
}

impl Window {
    pub(super) fn new(delivered: GtidSet) -> Window {
        Window {
            delivered,
            ..Window::default()
        }
    }

    /// Starts on a table whose delivered changes are all in this set.
    pub(super) fn reset(&mut self, floor: &GtidSet) {
        self.untracked.clone_from(floor);
        self.floor.clone_from(floor);
        self.changed.clear();
        self.changed_bytes = 0;
    }

    pub(super) fn delivered(&self) -> &GtidSet {
        &self.delivered
    }

    pub(super) fn floor(&self) -> &GtidSet {
        &self.floor
    }

    pub(super) fn begin(&mut self, gtid: Gtid) {
        self.delivered.add(gtid);
        self.current = Some(gtid);
    }

    /// Records that the current transaction has changed the row with this key.
    pub(super) fn change(&mut self, key: Vec<u8>) {
        let bytes = key.len() + KEY_OVERHEAD_BYTES;
        if self
            .current
            .is_some_and(|gtid| self.changed.insert(key, gtid).is_none())
        {
            self.changed_bytes += bytes;
        }
        if self.changed_bytes > KEYS_BYTES_MAX {
            self.raise_floor();
        }
    }

    /// Requires chunks to reflect everything that has been delivered.
    pub(super) fn raise_floor(&mut self) {
        self.untracked.union(&self.delivered);
        self.floor.union(&self.delivered);
        self.current = None;
        self.changed.clear();
        self.changed_bytes = 0;
    }

    pub(super) fn is_nearly_full(&self) -> bool {
        self.changed_bytes > KEYS_BYTES_MAX * 3 / 4
    }

    /// Whether a chunk with this low watermark is new enough to be used.
    pub(super) fn accepts(&self, low: &GtidSet) -> bool {
        low.contains_set(&self.untracked)
    }

    /// Makes new requests wait for transactions that the server is known to have.
    pub(super) fn expect(&mut self, low: &GtidSet) {
        self.floor.union(low);
    }

    /// Forgets the changes that all further chunks reflect, given the oldest floor in flight.
    pub(super) fn forget_reflected(&mut self, oldest: Option<&GtidSet>) {
        let reflected = oldest.unwrap_or(&self.floor);
        self.untracked.union(reflected);
        self.changed.retain(|_, gtid| !reflected.contains(gtid));
        self.changed_bytes = self
            .changed
            .keys()
            .map(|key| key.len() + KEY_OVERHEAD_BYTES)
            .sum();
    }

    /// Whether a row of a chunk with this low watermark is left out.
    pub(super) fn has_overtaken(
        &self,
        low: &GtidSet,
        key: impl FnOnce() -> Option<Vec<u8>>,
    ) -> bool {
        if self.changed.is_empty() || injected(Bug::OvertakenRowSent) {
            return false;
        }
        let last_change = key().and_then(|key| self.changed.get(&key));
        last_change.is_some_and(|gtid| !low.contains(gtid))
    }
}
