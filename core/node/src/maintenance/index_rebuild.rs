//! Rebuilds the index when it fails. The index is derived data, so the node keeps its log and its
//! vote in the meantime.

use kingbus_base::types::{SegmentId, Tick};
use kingbus_log::{Job, Reindexed, StableLog};
use serde::Serialize;

use super::{Maintenance, MaintenanceHandler, Purpose};
use crate::consensus::Replication;
use crate::state::NodeState;

/// Delay before retrying when the rebuilt index also fails.
const RETRY_MS: u64 = 2_000;

/// Interval at which a leader without an index transfers leadership. Leadership may have returned
/// to it because no other node can reach the source.
const LEADER_TRANSFER_INTERVAL_MS: u64 = 60_000;

/// A generous estimate of an entry's size in the index.
const ROW_BYTES: u64 = 128;

/// An index rebuild in progress.
#[derive(Debug, Serialize)]
pub(super) struct Reindexing {
    why: String,
    /// The progress, or `None` if the old index still has to be cleared.
    read: Option<Reindexed>,
    due: Tick,
    transfer_due: Tick,
}

impl Reindexing {
    /// Creates the rebuild for a node that starts with an index that is empty or ends in this
    /// segment.
    pub(super) fn after(segment: SegmentId) -> Reindexing {
        Reindexing {
            why: "missing or out of date at startup".to_owned(),
            read: Some(Reindexed {
                last: segment,
                needed: SegmentId(0),
            }),
            due: Tick(0),
            transfer_due: Tick(0),
        }
    }
}

impl Maintenance {
    pub(crate) fn index_failed(&mut self, node: &NodeState, why: String) {
        let before = self.reindexing.take();
        let due = node
            .now
            .after_ms(if before.is_some() { RETRY_MS } else { 0 });
        self.reindexing = Some(Reindexing {
            why,
            read: None,
            due,
            transfer_due: before.map_or(node.now, |before| before.transfer_due),
        });
        self.repair = None;
    }

    /// If the index is unavailable, returns the reason and the progress of the rebuild.
    pub(crate) fn index_error(&self, replication: &Replication) -> Option<String> {
        let (why, left) = (
            &self.reindexing.as_ref()?.why,
            self.segments_unindexed(replication),
        );
        Some(format!(
            "the index is being rebuilt ({why}); segments remaining: {left}"
        ))
    }

    fn segments_unindexed(&self, replication: &Replication) -> u64 {
        self.reindexing.as_ref().map_or(0, |reindexing| {
            let first = replication.writer().first_segment();
            replication.writer().segment().0 + 1
                - reindexing.read.map_or(first, |read| read.last.max(first)).0
        })
    }

    /// Estimates the disk space that the rebuild still needs. Binlog must not use that space,
    /// because nothing can be purged without an index.
    pub(crate) fn index_needs_bytes(&self, node: &NodeState, replication: &Replication) -> u64 {
        let entries = node.applied.index.next().0 - node.applied.first().0;
        let segments =
            replication.writer().segment().0 + 1 - replication.writer().first_segment().0;
        entries * ROW_BYTES / segments * self.segments_unindexed(replication)
    }
}

impl MaintenanceHandler<'_> {
    /// Transfers leadership to a serving node, which is known to have an index. A leader without
    /// one can neither send old entries nor purge.
    pub(super) fn transfer_leadership_without_index(&mut self) {
        let is_due = |reindexing: &Reindexing| reindexing.transfer_due <= self.node.now;
        if self.maintenance.reindexing.as_ref().is_some_and(is_due)
            && self.consensus.is_leader()
            && self
                .consensus
                .transfer_leadership_to(self.node, |id| self.health.is_serving(self.node, id))
            && let Some(reindexing) = &mut self.maintenance.reindexing
        {
            reindexing.transfer_due = self.node.now.after_ms(LEADER_TRANSFER_INTERVAL_MS);
        }
    }

    pub(super) fn reindex(&mut self, log: StableLog) {
        if let Some(Reindexing { read, due, .. }) = self.maintenance.reindexing
            && due <= self.node.now
            && !self.purge.deletes_soon()
        {
            let checkpoint_bytes = self.node.config.checkpoint_bytes;
            self.start_job(
                Purpose::Index,
                log,
                Job::Reindex {
                    read,
                    durable: self.replication.writer().durable(),
                    checkpoint_bytes,
                },
            );
        }
    }

    pub(super) fn reindexed(&mut self, read: Option<Reindexed>) {
        if let (Some(reindexing), Some(_)) = (&mut self.maintenance.reindexing, read) {
            reindexing.read = read;
            return;
        }
        self.maintenance.reindexing = None;
        self.purge.restart_lookup();
        self.reads.reissue_index_reads(self.out);
    }
}
