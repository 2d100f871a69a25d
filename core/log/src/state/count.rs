//! Entries are counted: the state moves on, and the index gets what it must know, checkpoints included.
//! The same at recovery and live.

use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{Index, SegmentId, Span, Term};

use super::applied::Applied;
use super::index::{Checkpoint, IndexOp};
use super::meta::Meta;
use crate::members::Members;

/// What the log says besides the state, for checkpoints.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    /// First index of each term.
    pub terms: &'a [(Index, Term)],
    /// Bytes of log between two checkpoints.
    pub checkpoint_bytes: u64,
}

/// Counts the next entry. Directly before each binlog file there is a checkpoint, whatever the distance:
/// the log can be purged up to there.
pub fn count(applied: &mut Applied, meta: &mut Meta, place: Place<'_>) -> Vec<IndexOp> {
    let span = meta.row.span;
    let mut ops = Vec::with_capacity(2);
    if applied.begins_file(meta) {
        ops.push(place.checkpoint(applied, span));
    }
    ops.extend(applied.apply(meta));
    // A store without binlog may still begin elsewhere, and searches need executed sets that only grow.
    if applied.take_checkpoint_due(place.checkpoint_bytes) && applied.file.is_some() {
        ops.push(place.checkpoint(applied, span));
    }
    ops
}

impl Place<'_> {
    /// The checkpoint behind the last applied entry. `span` is of that entry, or of the next one.
    pub fn checkpoint(&self, applied: &Applied, span: Span) -> IndexOp {
        let mut applied = applied.clone();
        if planted(Bug::CheckpointForgetsOpen) {
            applied.open = None;
        }
        if planted(Bug::CheckpointForgetsMembers) {
            applied.members = Members::default();
        }
        let next = u64::from(planted(Bug::CheckpointOfNextSegment));
        IndexOp::Checkpoint(Box::new(Checkpoint {
            applied,
            segment: SegmentId(span.segment.0 + next),
            offset: span.offset,
            terms: self.terms.to_vec(),
        }))
    }
}
