//! The index is only an index: one that fails is made anew while the node keeps its log and its vote.

use serde::Serialize;

use super::Purpose;
use crate::log::{Chore, Settled};
use crate::node::Node;
use crate::node::port::{DiskEffect, Effect};
use crate::node::state::count::Place;
use crate::planted::{Bug, planted};
use crate::types::{SegmentId, TICK_MS, Tick};

/// Pause after the new index has failed, too.
const RETRY_MS: u64 = 2_000;

/// A log that grows slowly gets a checkpoint so often: a start passes over damage only before the last one.
const CHECKPOINT_TICKS: u64 = 10_000 / TICK_MS;

/// An index that is being made.
#[derive(Debug, Serialize)]
pub(super) struct Reindexing {
    why: String,
    /// The last segment that was read.
    read: Option<SegmentId>,
    due: Tick,
}

impl Node {
    pub(in crate::node) fn index_failed(&mut self, why: String) {
        let is_again = self.upkeep.reindexing.is_some();
        let due = self.now.after_ms(if is_again { RETRY_MS } else { 0 });
        self.upkeep.reindexing = Some(Reindexing {
            why,
            read: None,
            due,
        });
        self.upkeep.repair = None;
        // It could send no old entries, and purge nothing.
        if self.is_leader() && !is_again {
            self.hand_over();
        }
    }

    pub(super) fn reindex(&mut self, log: Settled) {
        if let Some(Reindexing { read, due, .. }) = self.upkeep.reindexing
            && due <= self.now
            && !self.purge.deletes_soon()
        {
            let checkpoint_bytes = self.config.checkpoint_bytes;
            self.give_chore(
                Purpose::Index,
                log,
                Chore::Reindex {
                    read,
                    durable: self.writer.durable(),
                    checkpoint_bytes,
                },
            );
        }
    }

    pub(super) fn reindexed(&mut self, read: Option<SegmentId>) {
        if let (Some(reindexing), Some(_)) = (&mut self.upkeep.reindexing, read) {
            reindexing.read = read;
            return;
        }
        self.upkeep.reindexing = None;
        self.purge.ask_anew();
        if !planted(Bug::QuestionsNotRepeated) {
            self.ask_index_again();
        }
    }

    /// Why there is no index, and how far the new one is.
    pub(in crate::node) fn lacks_index(&self) -> Option<String> {
        let Reindexing { why, read, .. } = self.upkeep.reindexing.as_ref()?;
        let left = self.writer.segment().0 + 1 - read.unwrap_or(self.writer.first_segment()).0;
        Some(format!(
            "the index failed ({why}) and is being made anew; segments left: {left}"
        ))
    }

    pub(super) fn checkpoint_tick(&mut self) {
        if self.now.0.is_multiple_of(CHECKPOINT_TICKS) {
            self.checkpoint_now();
        }
    }

    /// Puts a checkpoint behind the last applied entry.
    pub(in crate::node) fn checkpoint_now(&mut self) {
        let last = self.applied.index;
        // Not before the first binlog, see `count`.
        if self.applied.file.is_some()
            && std::mem::replace(&mut self.upkeep.checkpointed, last) < last
            && let Some(meta) = self.log().meta(last)
        {
            let place = Place {
                terms: self.log().terms(),
                checkpoint_bytes: self.config.checkpoint_bytes,
            };
            let checkpoint = place.checkpoint(&self.applied, meta.row.span);
            self.out
                .push_back(Effect::Disk(DiskEffect::Index(vec![checkpoint])));
        }
    }
}
