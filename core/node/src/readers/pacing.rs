//! Slows down the readers of a backlog while commits are delayed, since they compete for the link, the disk
//! and the CPU. Together they still get more than is ingested, so a single one catches up even if the delay
//! lasts.

use kingbus_base::types::{Index, ReplicaId, Tick};
use serde::Serialize;

use crate::consensus::{Consensus, Replication};
use crate::state::NodeState;

/// Commits are delayed if an entry has waited this long to be applied.
const DELAY_MS_MIN: u64 = 250;

/// They count as delayed for this long after the last sign of it, which pacing itself removes.
const HOLD_MS: u64 = 2_000;

/// A reader has a backlog if it has not been caught up for this long.
pub(super) const BACKLOG_MS_MIN: u64 = 2_000;

/// The paced readers of a node share this multiple of what it ingests.
const INGEST_MULTIPLE: u64 = 2;

/// Each also gets this much. A chunk then takes at most 8 s, which no replica mistakes for a lost connection.
const READER_BYTES_S_MIN: u64 = 128 << 10;

/// The readers that are slowed down. The node limits what it gives them, and the shell what their
/// sockets send, since megabytes may already be queued for each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PacedReaders {
    /// In ascending order.
    pub replicas: Vec<ReplicaId>,
    /// The rate of each.
    pub bytes_s: u64,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Pacing {
    /// An entry that has not been applied, and since when this node has known of it.
    awaited: Option<(Index, Tick)>,
    /// When an entry last arrived or was applied.
    active: Option<Tick>,
    delayed_until: Tick,
    log_bytes: u64,
    /// When the current second started, and the log's bytes then.
    second: (Tick, u64),
    /// The bytes ingested in the previous second.
    ingest_bytes_s: u64,
}

/// A node's progress at one tick.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    now: Tick,
    /// The last entry that it has, or that the leader has announced.
    last: Index,
    applied: Index,
    /// The bytes of all applied entries.
    log_bytes: u64,
    /// Only this shows that binlog may be waiting on its way from the source.
    has_saturated_link: bool,
}

impl Progress {
    pub(crate) fn of(
        node: &NodeState,
        consensus: &Consensus,
        replication: &Replication,
    ) -> Progress {
        Progress {
            now: node.now,
            last: consensus.log().last().max(replication.leader_durable()),
            applied: node.applied.index,
            log_bytes: node.applied.log_bytes,
            has_saturated_link: replication.links().is_any_saturated(),
        }
    }
}

impl Pacing {
    /// Returns the bytes per second that the paced readers share, or `None` unless commits are delayed.
    pub(super) fn tick(&mut self, progress: Progress) -> Option<u64> {
        let Progress {
            now, last, applied, ..
        } = progress;
        let ingested = progress.log_bytes.saturating_sub(self.log_bytes);
        self.log_bytes = progress.log_bytes;
        self.measure(now);
        self.awaited
            .take_if(|(entry, _)| *entry <= applied || *entry > last);
        if last > applied {
            self.awaited.get_or_insert((last, now));
        }
        if last > applied || ingested > 0 {
            self.active = Some(now);
        }
        let is_overdue = self
            .awaited
            .is_some_and(|(_, since)| since.after_ms(DELAY_MS_MIN) <= now);
        let is_active = self.active.is_some_and(|at| now < at.after_ms(HOLD_MS));
        if is_overdue || is_active && progress.has_saturated_link {
            self.delayed_until = now.after_ms(HOLD_MS);
        }
        (now < self.delayed_until).then(|| self.ingest_bytes_s.saturating_mul(INGEST_MULTIPLE))
    }

    fn measure(&mut self, now: Tick) {
        let (since, log_bytes) = self.second;
        if since.after_ms(1_000) <= now {
            self.ingest_bytes_s = self.log_bytes.saturating_sub(log_bytes);
            self.second = (now, self.log_bytes);
        }
    }
}

impl PacedReaders {
    /// Divides a rate among these readers.
    pub(super) fn sharing(bytes_s: u64, replicas: Vec<ReplicaId>) -> PacedReaders {
        let bytes_s = bytes_s / replicas.len().max(1) as u64 + READER_BYTES_S_MIN;
        PacedReaders { replicas, bytes_s }
    }

    /// Returns a reader's rate, if it is paced.
    pub fn bytes_s_of(&self, replica: ReplicaId) -> Option<u64> {
        let is_paced = self.replicas.binary_search(&replica).is_ok();
        is_paced.then_some(self.bytes_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies an entry of 1,000 bytes at each tick until `end`, `lag` ticks after it has arrived. Returns
    /// the first and the last tick with pacing.
    fn paced(lag: u64, end: u64, has_saturated_link: bool) -> Option<(u64, u64)> {
        let mut pacing = Pacing::default();
        let paced = Vec::from_iter((1..1_000).filter(|now| {
            let applied = end.min(u64::saturating_sub(*now, lag));
            let progress = Progress {
                now: Tick(*now),
                last: Index(end.min(*now)),
                applied: Index(applied),
                log_bytes: 1_000 * applied,
                has_saturated_link,
            };
            pacing
                .tick(progress)
                .inspect(|bytes| assert!(*bytes <= 200_000))
                .is_some()
        }));
        Some((*paced.first()?, *paced.last()?))
    }

    #[test]
    fn readers_are_paced_only_while_entries_wait_or_cross_a_saturated_link() {
        assert_eq!(paced(24, 100, false), None);
        assert_eq!(paced(50, 1, false), Some((26, 249)));
        assert_eq!(paced(0, 100, true), Some((1, 498)));
        assert_eq!(paced(0, 0, true), None);
    }
}
