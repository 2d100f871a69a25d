//! Rebuilds the index when it fails. The index is derived data, so the node keeps its log and its
//! vote in the meantime.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{SegmentId, TICK_MS, Tick};
use kingbus_log::state::apply::CheckpointContext;
use kingbus_log::{Job, Reindexed, StableLog};
use serde::Serialize;

use super::Purpose;
use crate::Node;
use crate::port::{DiskEffect, Effect};

/// Delay before retrying when the rebuilt index also fails.
const RETRY_MS: u64 = 2_000;

/// Interval at which a leader without an index transfers leadership. Leadership may have returned
/// to it because no other node can reach the source.
const LEADER_TRANSFER_INTERVAL_MS: u64 = 60_000;

/// A generous estimate of an entry's size in the index.
const ROW_BYTES: u64 = 128;

/// Interval at which a slowly growing log gets a checkpoint. Recovery tolerates corruption only
/// before the last checkpoint.
const CHECKPOINT_TICKS: u64 = 10_000 / TICK_MS;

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
    pub(super) fn behind(segment: SegmentId) -> Reindexing {
        Reindexing {
            why: "it was missing or far behind at the start".to_owned(),
            read: Some(Reindexed {
                last: segment,
                needed: SegmentId(0),
            }),
            due: Tick(0),
            transfer_due: Tick(0),
        }
    }
}

impl Node {
    pub(crate) fn index_failed(&mut self, why: String) {
        let before = self.maintenance.reindexing.take();
        let due = self
            .now
            .after_ms(if before.is_some() { RETRY_MS } else { 0 });
        self.maintenance.reindexing = Some(Reindexing {
            why,
            read: None,
            due,
            transfer_due: before.map_or(self.now, |before| before.transfer_due),
        });
        self.maintenance.repair = None;
    }

    /// Transfers leadership to a serving node, which is known to have an index. A leader without
    /// one can neither send old entries nor purge.
    pub(super) fn transfer_leadership_without_index(&mut self) {
        let is_due = |reindexing: &Reindexing| reindexing.transfer_due <= self.now;
        if self.maintenance.reindexing.as_ref().is_some_and(is_due)
            && self.is_leader()
            && self.transfer_leadership_to(Node::is_serving)
            && let Some(reindexing) = &mut self.maintenance.reindexing
        {
            reindexing.transfer_due = self.now.after_ms(LEADER_TRANSFER_INTERVAL_MS);
        }
    }

    pub(super) fn reindex(&mut self, log: StableLog) {
        if let Some(Reindexing { read, due, .. }) = self.maintenance.reindexing
            && due <= self.now
            && !self.purge.deletes_soon()
        {
            let checkpoint_bytes = self.config.checkpoint_bytes;
            self.give_job(
                Purpose::Index,
                log,
                Job::Reindex {
                    read,
                    durable: self.writer.durable(),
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
        if !injected(Bug::QuestionsNotRepeated) {
            self.ask_index_again();
        }
    }

    /// If the index is unavailable, returns the reason and the progress of the rebuild.
    pub(crate) fn lacks_index(&self) -> Option<String> {
        let (why, left) = (
            &self.maintenance.reindexing.as_ref()?.why,
            self.segments_unindexed(),
        );
        Some(format!(
            "the index failed ({why}) and is being made anew; segments left: {left}"
        ))
    }

    fn segments_unindexed(&self) -> u64 {
        self.maintenance
            .reindexing
            .as_ref()
            .map_or(0, |reindexing| {
                let first = self.writer.first_segment();
                self.writer.segment().0 + 1
                    - reindexing.read.map_or(first, |read| read.last.max(first)).0
            })
    }

    /// Estimates the disk space that the rebuild still needs. Binlog must not use that space,
    /// because nothing can be purged without an index.
    pub(crate) fn index_needs_bytes(&self) -> u64 {
        let entries = self.applied.index.next().0 - self.applied.first().0;
        let segments = self.writer.segment().0 + 1 - self.writer.first_segment().0;
        entries * ROW_BYTES / segments * self.segments_unindexed()
    }

    pub(super) fn checkpoint_tick(&mut self) {
        if self.now.0.is_multiple_of(CHECKPOINT_TICKS) {
            self.checkpoint_now();
        }
    }

    /// Writes a checkpoint after the last applied entry.
    pub(crate) fn checkpoint_now(&mut self) {
        let last = self.applied.index;
        // As when applying entries, no checkpoint is written before the first binlog file.
        if self.applied.file.is_some()
            && std::mem::replace(&mut self.maintenance.checkpointed, last) < last
            && let Some(meta) = self.log().meta(last)
        {
            let place = CheckpointContext {
                terms: self.log().terms(),
                checkpoint_bytes: self.config.checkpoint_bytes,
            };
            let checkpoint = place.checkpoint(&self.applied, meta.row.span);
            self.out
                .push_back(Effect::Disk(DiskEffect::Index(vec![checkpoint])));
        }
    }
}
