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

use crate::Node;
use crate::port::{DiskEffect, Effect};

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
    Asking { token: u64 },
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
            Stage::Idle | Stage::Asking { .. } | Stage::Begun { .. } => now,
        }
    }

    /// Restarts a pending lookup after an index rebuild, since the new index may start later than
    /// the requested entry.
    pub(crate) fn restart_lookup(&mut self) {
        if let Stage::Asking { .. } = self.stage {
            self.stage = Stage::Idle;
        }
    }

    /// Records that write `seq` makes entry `below` the start of the log.
    pub(crate) fn begun(&mut self, seq: u64, below: Index) {
        let located = match self.stage {
            Stage::Rotating { located, .. } if !injected(Bug::SecondPurgeMissed) => located,
            Stage::Idle | Stage::Asking { .. } | Stage::Rotating { .. } | Stage::Begun { .. } => {
                below
            }
        };
        self.stage = Stage::Begun {
            seq,
            below,
            located,
        };
    }
}

impl Node {
    /// At startup, deletes the index rows that a crash restored or that were not deleted in time.
    pub(crate) fn finish_purge(&mut self, first: Index) {
        if first > Index(1) {
            self.forget_rows(first);
        }
    }

    /// Performs the next step of the purge, if possible.
    pub(crate) fn carry_out_purge(&mut self) {
        if self.disk.corrupt.is_some() {
            return;
        }
        match self.purge.stage {
            Stage::Idle => {
                let first = self.applied.first();
                // Right after a snapshot, the first entry has not arrived yet.
                if first > self.purge.done.max(Index(1)) && first <= self.applied.index {
                    let token =
                        self.ask_for_purge(|token| DiskEffect::ReadFile { token, at: first });
                    self.purge.stage = Stage::Asking { token };
                }
            }
            Stage::Rotating { .. } => self.rotate(),
            Stage::Asking { .. } | Stage::Begun { .. } => {}
        }
    }

    /// Handles the lookup of the log's first binlog file, whose segment is the first one to keep.
    pub(crate) fn purge_located(&mut self, answered: u64, file: Option<BinlogFile>) {
        match self.purge.stage {
            Stage::Asking { token } if token == answered => {}
            Stage::Idle | Stage::Asking { .. } | Stage::Rotating { .. } | Stage::Begun { .. } => {
                return;
            }
        }
        let file = file.expect("the index knows the first file once its entry is applied");
        let first = file.span.segment;
        self.purge.stage = if first > self.writer.first_segment() {
            if injected(Bug::DeletedEarly) {
                self.forget_segments(first);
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
    pub(crate) fn purge_durable(&mut self, seq: u64) {
        match self.purge.stage {
            Stage::Begun {
                seq: due,
                below,
                located,
            } if due <= seq => {
                self.purge.stage = Stage::Idle;
                self.purge.done = self.purge.done.max(located);
                self.forget_rows(below);
                self.forget_segments(self.writer.first_segment());
            }
            Stage::Idle | Stage::Asking { .. } | Stage::Rotating { .. } | Stage::Begun { .. } => {}
        }
    }

    fn forget_rows(&mut self, below: Index) {
        let below = match injected(Bug::PurgeOneTooFar) {
            true => below.next(),
            false => below,
        };
        let forget = DiskEffect::Index(vec![IndexOp::Forget(below)]);
        self.out.push_back(Effect::Disk(forget));
    }

    fn forget_segments(&mut self, before: SegmentId) {
        let forget = DiskEffect::Forget { before };
        self.out.push_back(Effect::Disk(forget));
    }
}
