//! Applies entries to the state and produces their index operations, including checkpoints. The
//! same code runs during recovery and at run time.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, SegmentId, Span, Term};

use super::applied::Applied;
use super::index::{Checkpoint, IndexOp};
use super::meta::Meta;
use crate::members::Members;

/// The information that a checkpoint needs in addition to the state.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointContext<'a> {
    /// First index of each term.
    pub terms: &'a [(Index, Term)],
    /// Bytes of log between two checkpoints.
    pub checkpoint_bytes: u64,
}

/// Applies the next entry. A checkpoint is always written immediately before a binlog file,
/// regardless of the interval, so that the log can be purged up to that file.
pub fn count(applied: &mut Applied, meta: &mut Meta, place: CheckpointContext<'_>) -> Vec<IndexOp> {
    let span = meta.row.span;
    let mut ops = Vec::with_capacity(2);
    if applied.begins_file(meta) {
        ops.push(place.checkpoint(applied, span));
    }
    ops.extend(applied.apply(meta));
    // Without binlog, the starting point can still move, and searches require executed sets that
    // only grow.
    if applied.take_checkpoint_due(place.checkpoint_bytes) && applied.file.is_some() {
        ops.push(place.checkpoint(applied, span));
    }
    ops
}

impl CheckpointContext<'_> {
    /// Builds the checkpoint after the last applied entry. `span` belongs to that entry or the next
    /// one.
    pub fn checkpoint(&self, applied: &Applied, span: Span) -> IndexOp {
        let mut applied = applied.clone();
        if injected(Bug::CheckpointForgetsOpen) {
            applied.open = None;
        }
        if injected(Bug::CheckpointForgetsMembers) {
            applied.members = Members::default();
        }
        let next = u64::from(injected(Bug::CheckpointOfNextSegment));
        IndexOp::Checkpoint(Box::new(Checkpoint {
            applied,
            segment: SegmentId(span.segment.0 + next),
            offset: span.offset,
            terms: self.terms.to_vec(),
        }))
    }
}
