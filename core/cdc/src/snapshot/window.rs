//! Decides which rows of a chunk the stream has overtaken.
//!
//! A chunk reflects at least its low watermark: the server's GTID set before the read. A delivered
//! transaction outside that set may be newer than the chunk, so the rows that it changed are left out.
//! The consumer already has their full images.

use std::collections::BTreeMap;

use kingbus_binlog::gtid::{Gtid, GtidSet};

/// Maximum memory of the changed keys. Beyond it, the chunks in flight are read again.
const KEYS_BYTES_MAX: usize = 8 << 20;
const KEY_OVERHEAD_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Window {
    /// Includes the current transaction.
    delivered: GtidSet,
    current: Option<Gtid>,
    /// The delivered transactions whose keys are not tracked. A chunk must reflect all of them.
    floor: GtidSet,
    /// The last transaction that changed each key.
    changed: BTreeMap<Vec<u8>, Gtid>,
    changed_bytes: usize,
}

impl Window {
    pub(super) fn new(delivered: GtidSet) -> Window {
        Window {
            floor: delivered.clone(),
            delivered,
            current: None,
            changed: BTreeMap::new(),
            changed_bytes: 0,
        }
    }

    pub(super) fn floor(&self) -> &GtidSet {
        &self.floor
    }

    pub(super) fn begin(&mut self, gtid: Gtid) {
        self.delivered.add(gtid);
        self.current = Some(gtid);
    }

    /// Takes note that the current transaction has changed the row with this key.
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
        self.floor.union(&self.delivered);
        (self.current, self.changed, self.changed_bytes) = (None, BTreeMap::new(), 0);
    }

    /// Starts on a chunk with this low watermark. Returns false if it is too old to be used.
    pub(super) fn open(&mut self, low: &GtidSet) -> bool {
        if !low.contains_set(&self.floor) {
            return false;
        }
        self.floor.clone_from(low);
        self.changed.retain(|_, gtid| !low.contains(gtid));
        self.changed_bytes = self
            .changed
            .keys()
            .map(|key| key.len() + KEY_OVERHEAD_BYTES)
            .sum();
        true
    }

    /// Whether a row of that chunk is left out.
    pub(super) fn has_overtaken(&self, key: impl FnOnce() -> Option<Vec<u8>>) -> bool {
        !self.changed.is_empty() && key().is_some_and(|key| self.changed.contains_key(&key))
    }
}
