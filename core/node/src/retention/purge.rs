//! Executes a purge, independently on each node. The entry specifies what is purged, but segments
//! and index rows are deleted only once the log on this disk has recorded the new start:
//!
//! ```text
//! entry applied ── find the segment with the first retained entry ── start a segment that records it ──
//! durable ── delete older segments and rows
//! ```
//!
//! After a crash at any point in between, the purge resumes at startup.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, SegmentId};
use kingbus_log::state::index::{BinlogFile, IndexOp};
use serde::Serialize;

use crate::consensus::{Consensus, Replication};
use crate::disk_reads::Reads;
use crate::io::{DiskEffect, Effect};
use crate::state::{Effects, NodeState};

/// The progress of the local purge.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Purge {
    stage: Stage,
    /// The log has been purged up to this entry, as far as segment boundaries allow.
    done: Index,
}

#[derive(Debug, Default, Serialize)]
enum Stage {
    #[default]
    Idle,
    /// Reading the location of the log's first entry from the index.
    Locating { token: u64 },
    /// A new segment must be started to record that the log begins with segment `first`, which
    /// contains entry `located`.
    Rotating { first: SegmentId, located: Index },
    /// That segment is being written. Once it is durable, everything before entry `below` is
    /// deleted. `below` is after `located` if another purge arrived in the meantime and its
    /// segments have not been located yet.
    Begun {
        seq: u64,
        below: Index,
        located: Index,
    },
}

impl Purge {
    /// Whether no segment is waiting to be deleted.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle)
    }

    /// Whether segments will be deleted without another index read.
    pub(crate) fn deletes_soon(&self) -> bool {
        matches!(self.stage, Stage::Rotating { .. } | Stage::Begun { .. })
    }

    /// Whether a new segment must be started even if the current one has space.
    pub(crate) fn rotates(&self) -> bool {
        matches!(self.stage, Stage::Rotating { .. })
    }

    /// Returns the first retained segment, to be recorded in the segment being started.
    pub(crate) fn first_segment(&self, now: SegmentId) -> SegmentId {
        match self.stage {
            Stage::Rotating { first, .. } => first,
            Stage::Idle | Stage::Locating { .. } | Stage::Begun { .. } => now,
        }
    }

    /// Restarts a pending lookup after an index rebuild, since the new index may start later than
    /// the requested entry.
    pub(crate) fn restart_lookup(&mut self) {
        if let Stage::Locating { .. } = self.stage {
            self.stage = Stage::Idle;
        }
    }

    /// Records that write `seq` makes entry `below` the start of the log.
    pub(crate) fn begun(&mut self, seq: u64, below: Index) {
        let located = match self.stage {
            Stage::Rotating { located, .. } => located,
            Stage::Idle | Stage::Locating { .. } | Stage::Begun { .. } => below,
        };
        self.stage = Stage::Begun {
            seq,
            below,
            located,
        };
    }
}

/// Deletes the segments and index rows of a committed purge.
pub(crate) struct PurgeHandler<'a> {
    pub(crate) purge: &'a mut Purge,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a Consensus,
    pub(crate) replication: &'a mut Replication,
    pub(crate) reads: &'a mut Reads,
    pub(crate) out: &'a mut Effects,
}

impl PurgeHandler<'_> {
    /// At startup, deletes the index rows that a crash restored or that were not deleted in time.
    pub(crate) fn resume(&mut self, first: Index) {
        if first > Index(1) {
            self.delete_rows(first);
        }
    }

    /// Performs the next step of the purge, if possible.
    pub(crate) fn advance(&mut self) {
        if self.node.disk.corrupt.is_some() {
            return;
        }
        match self.purge.stage {
            Stage::Idle => {
                let first = self.node.applied.first();
                // Right after a snapshot, the first entry has not arrived yet.
                if first > self.purge.done.max(Index(1)) && first <= self.node.applied.index {
                    let token = self
                        .reads
                        .read_for_purge(self.out, |token| DiskEffect::ReadFile {
                            token,
                            at: first,
                        });
                    self.purge.stage = Stage::Locating { token };
                }
            }
            Stage::Rotating { .. } => {
                self.replication
                    .rotate(self.node, self.consensus, self.purge, self.out)
            }
            Stage::Locating { .. } | Stage::Begun { .. } => {}
        }
    }

    /// Handles the lookup of the log's first binlog file, whose segment is the first one to keep.
    pub(crate) fn first_file_read(&mut self, answered: u64, file: Option<BinlogFile>) {
        match self.purge.stage {
            Stage::Locating { token } if token == answered => {}
            Stage::Idle | Stage::Locating { .. } | Stage::Rotating { .. } | Stage::Begun { .. } => {
                return;
            }
        }
        let file = file.expect("the index knows the first file once its entry is applied");
        let first = file.span.segment;
        self.purge.stage = if first > self.replication.writer().first_segment() {
            if injected(Bug::DeletedEarly) {
                self.delete_segments(first);
            }
            Stage::Rotating {
                first,
                located: file.first,
            }
        } else {
            self.purge.done = file.first;
            Stage::Idle
        };
    }

    /// Continues the purge now that all writes up to `seq` are durable.
    pub(crate) fn written(&mut self, seq: u64) {
        match self.purge.stage {
            Stage::Begun {
                seq: due,
                below,
                located,
            } if due <= seq => {
                let writer = self.replication.writer();
                assert!(
                    writer.is_durable(due) && below <= writer.begins(),
                    "entries are deleted only once the log's new start is durable"
                );
                assert!(
                    below <= self.node.applied.first(),
                    "only entries that the cluster has purged are deleted"
                );
                self.purge.stage = Stage::Idle;
                self.purge.done = self.purge.done.max(located);
                self.delete_rows(below);
                self.delete_segments(self.replication.writer().first_segment());
            }
            Stage::Idle | Stage::Locating { .. } | Stage::Rotating { .. } | Stage::Begun { .. } => {
            }
        }
    }

    fn delete_rows(&mut self, below: Index) {
        let below = match injected(Bug::PurgeOneTooFar) {
            true => below.next(),
            false => below,
        };
        let forget = DiskEffect::Index(vec![IndexOp::Forget(below)]);
        self.out.push_back(Effect::Disk(forget));
    }

    fn delete_segments(&mut self, before: SegmentId) {
        let forget = DiskEffect::Forget { before };
        self.out.push_back(Effect::Disk(forget));
    }
}
