//! Defines the requests that the node makes of its disk.

use bytes::Bytes;
use kingbus_base::types::{Index, SegmentId, Span};
use kingbus_binlog::gtid::GtidSet;
use serde::Serialize;

use super::{Chore, Settled};
use crate::state::index::IndexOp;

/// To the disk.
#[derive(Clone, Debug, Serialize)]
pub enum DiskEffect {
    /// Make a segment file of this length, preallocated. Comes before the first write to it.
    Create {
        /// The file.
        segment: SegmentId,
        /// Its length in bytes.
        len: u64,
    },
    /// Write the parts one after the other at `offset`; when `sync`, make this and all earlier
    /// writes durable (also in earlier segments) and answer `Written`. The bytes must be readable
    /// by `Span` from now on.
    Write {
        /// Grows with every write.
        seq: u64,
        /// The file.
        segment: SegmentId,
        /// Where.
        offset: u64,
        /// What; records, each a header part and a body part (which may be missing).
        parts: Vec<Bytes>,
        /// Whether an answer is wanted.
        sync: bool,
    },
    /// Delete all segment files before this one; not synced, some may come back after a crash. What was
    /// to be sent from them is dropped.
    Forget {
        /// The first one that stays.
        before: SegmentId,
    },
    /// Put these into the index, atomically, not synced.
    Index(Vec<IndexOp>),
    /// Answer with the index's rows `from..to`, as many as fit, at least one if there is one.
    ReadRows {
        /// For the answer.
        token: u64,
        /// First index.
        from: Index,
        /// One past the last.
        to: Index,
        /// At most so many rows.
        rows_max: usize,
    },
    /// Answer with the last checkpoint at or before `at`.
    ReadCheckpoint {
        /// For the answer.
        token: u64,
        /// Where to look back from.
        at: Index,
    },
    /// Answer with the last checkpoint of the entries `from..to` whose executed set lies in `has`, see
    /// [`last_within`](crate::state::search::last_within).
    FindCheckpoint {
        /// For the answer.
        token: u64,
        /// What a replica has.
        has: GtidSet,
        /// First index.
        from: Index,
        /// One past the last.
        to: Index,
    },
    /// Answer with the last binlog file that starts at or before `at`.
    ReadFile {
        /// For the answer.
        token: u64,
        /// Where to look back from.
        at: Index,
    },
    /// Answer with the first binlog files that start at or after `from`, in their order.
    ReadFiles {
        /// For the answer.
        token: u64,
        /// Where to look from.
        from: Index,
        /// At most so many.
        files_max: usize,
    },
    /// Answer with the bytes of this record's body.
    ReadBody {
        /// For the answer.
        token: u64,
        /// The record.
        span: Span,
    },
    /// Carry this out when the index has all earlier puts, and answer `Done`.
    Chore(Box<(Chore, Settled)>),
}
