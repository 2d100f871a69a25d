//! Carrying out a purge, on every node by itself. The entry says what is purged; files and rows go only
//! when the log on this disk says so too:
//!
//! ```text
//! entry applied ── which segment has the first entry that stays? ── a segment is begun that names it ──
//! durable ── older segments and rows are deleted
//! ```
//!
//! A crash anywhere in between leaves what is asked again at the start.

use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{Index, SegmentId};
use kingbus_log::state::index::{BinlogFile, IndexOp};
use serde::Serialize;

use crate::Node;
use crate::port::{DiskEffect, Effect};

/// How far it is.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Purge {
    stage: Stage,
    /// The log is purged up to here, as far as its segments allow.
    done: Index,
}

#[derive(Debug, Default, Serialize)]
enum Stage {
    /// Nothing to do.
    #[default]
    Idle,
    /// The index is asked where the log's first entry lies.
    Asking { token: u64 },
    /// A segment must be begun: the log begins with segment `first`, which has entry `located`.
    Rotating { first: SegmentId, located: Index },
    /// That segment is being written; when it is durable, what is before entry `below` goes. That
    /// is behind `located` if another purge came meanwhile, whose segments are still to be looked for.
    Begun {
        seq: u64,
        below: Index,
        located: Index,
    },
}

impl Purge {
    /// Whether no segment waits to be deleted.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle)
    }

    /// Whether segments go without another question to the index.
    pub(crate) fn deletes_soon(&self) -> bool {
        matches!(self.stage, Stage::Rotating { .. } | Stage::Begun { .. })
    }

    /// Whether a segment must be begun, also when there is room in this one.
    pub(crate) fn rotates(&self) -> bool {
        matches!(self.stage, Stage::Rotating { .. })
    }

    /// The first segment that stays, for the segment that is begun now.
    pub(crate) fn first_segment(&self, now: SegmentId) -> SegmentId {
        match self.stage {
            Stage::Rotating { first, .. } => first,
            Stage::Idle | Stage::Asking { .. } | Stage::Begun { .. } => now,
        }
    }

    /// The index was made anew, perhaps from a later beginning than it was asked for.
    pub(crate) fn ask_anew(&mut self) {
        if let Stage::Asking { .. } = self.stage {
            self.stage = Stage::Idle;
        }
    }

    /// Write `seq` says that the log begins with entry `below`.
    pub(crate) fn begun(&mut self, seq: u64, below: Index) {
        let located = match self.stage {
            Stage::Rotating { located, .. } if !planted(Bug::SecondPurgeMissed) => located,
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
    /// After a start: rows that a crash brought back, or that were not deleted in time, go.
    pub(crate) fn finish_purge(&mut self, first: Index) {
        if first > Index(1) {
            self.forget_rows(first);
        }
    }

    /// Takes the next step, if one can be taken.
    pub(crate) fn carry_out_purge(&mut self) {
        if self.disk.damaged.is_some() {
            return;
        }
        match self.purge.stage {
            Stage::Idle => {
                let first = self.applied.first();
                // Directly after a snapshot its first entry is still to come.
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

    /// The file that the log begins with: its segment is the first one that stays.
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
            if planted(Bug::DeletedEarly) {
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

    /// All writes up to `seq` are durable.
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
        let below = match planted(Bug::PurgeOneTooFar) {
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
