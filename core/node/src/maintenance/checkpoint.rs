//! Writes index checkpoints on a timer and on demand.

use kingbus_base::types::TICK_MS;
use kingbus_log::state::apply::CheckpointContext;

use super::Maintenance;
use crate::consensus::Consensus;
use crate::io::{DiskEffect, Effect};
use crate::state::{Effects, NodeState};

/// Interval at which a slowly growing log gets a checkpoint. Recovery tolerates corruption only
/// before the last checkpoint.
const CHECKPOINT_TICKS: u64 = 10_000 / TICK_MS;

impl Maintenance {
    pub(super) fn checkpoint_tick(
        &mut self,
        node: &NodeState,
        consensus: &Consensus,
        out: &mut Effects,
    ) {
        if node.now.0.is_multiple_of(CHECKPOINT_TICKS) {
            self.checkpoint_now(node, consensus, out);
        }
    }

    /// Writes a checkpoint after the last applied entry.
    pub(crate) fn checkpoint_now(
        &mut self,
        node: &NodeState,
        consensus: &Consensus,
        out: &mut Effects,
    ) {
        let last = node.applied.index;
        // As when applying entries, no checkpoint is written before the first binlog file.
        if node.applied.file.is_some()
            && std::mem::replace(&mut self.checkpointed, last) < last
            && let Some(meta) = consensus.log().meta(last)
        {
            let context = CheckpointContext {
                terms: consensus.log().terms(),
                checkpoint_bytes: node.config.checkpoint_bytes,
            };
            let checkpoint = context.checkpoint(&node.applied, meta.row.span);
            out.push_back(Effect::Disk(DiskEffect::Index(vec![checkpoint])));
        }
    }
}
