//! Defines the requests that the node makes of its disk.

use bytes::Bytes;
use kingbus_base::types::{Index, SegmentId, Span};
use kingbus_binlog::gtid::GtidSet;
use serde::Serialize;

use super::{Job, LogPosition, StableLog};
use crate::state::index::IndexOp;

/// A request from the node to its disk. The reply to a read echoes its `token`.
#[derive(Clone, Debug, Serialize)]
pub enum DiskEffect {
    /// Create and preallocate a segment file. Precedes the first write to it.
    Create {
        segment: SegmentId,
        /// File size in bytes.
        len: u64,
        /// The end of the previous segment's seal, which is durable. The space after it can be freed.
        previous_end: Option<LogPosition>,
    },
    /// Write the parts consecutively at `offset`. If `sync` is set, make this and all earlier
    /// writes durable, including those to earlier segments, and reply with `Written`. The bytes
    /// must be readable by `Span` from now on.
    Write {
        /// Increases with every write.
        seq: u64,
        segment: SegmentId,
        offset: u64,
        /// The records, each as a header part followed by an optional body part.
        parts: Vec<Bytes>,
        /// Whether to sync and reply.
        sync: bool,
    },
    /// Delete all segment files before this one. The deletion is not synced, so some may reappear
    /// after a crash. Pending sends from them are dropped.
    Forget {
        /// The first segment to keep.
        before: SegmentId,
    },
    /// Apply these operations to the index atomically, without syncing.
    Index(Vec<IndexOp>),
    /// Reply with as many of the index rows `from..to` as fit, and at least one if any exists.
    ReadRows {
        token: u64,
        /// First index.
        from: Index,
        /// One past the last.
        to: Index,
        rows_max: usize,
    },
    /// Reply with the last checkpoint at or before `at`.
    ReadCheckpoint { token: u64, at: Index },
    /// Reply with the last checkpoint in `from..to` whose executed set is a subset of `has`. See
    /// [`last_within`](crate::state::search::last_within).
    FindCheckpoint {
        token: u64,
        /// The replica's executed GTIDs.
        has: GtidSet,
        /// First index.
        from: Index,
        /// One past the last.
        to: Index,
    },
    /// Reply with the last binlog file that starts at or before `at`.
    ReadFile { token: u64, at: Index },
    /// Reply with the first binlog files that start at or after `from`, in order.
    ReadFiles {
        token: u64,
        from: Index,
        files_max: usize,
    },
    /// Reply with the body of this record.
    ReadBody { token: u64, span: Span },
    /// Run this job once the index has all earlier writes, and reply with `Done`.
    Job(Box<(Job, StableLog)>),
}
