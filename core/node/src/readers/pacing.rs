//! Slows down the readers of a backlog while commits are delayed, since they compete for the link, the disk
//! and the CPU. Together they still get more than is ingested, so a single one catches up even if the delay
//! lasts.

use kingbus_base::types::{Index, TICK_MS, Tick};
use serde::Serialize;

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

#[derive(Debug, Default, Serialize)]
pub(crate) struct Pacing {
    /// An entry that has not been applied, and since when this node has had it.
    awaited: Option<(Index, Tick)>,
    /// When an entry last arrived or was applied.
    active: Option<Tick>,
    delayed_until: Tick,
    log_bytes: u64,
}

/// A node's progress at one tick.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) now: Tick,
    pub(super) last: Index,
    pub(super) applied: Index,
    /// The bytes of all applied entries.
    pub(super) log_bytes: u64,
    /// A follower sees only this of the entries that are still on their way.
    pub(super) has_saturated_link: bool,
}

impl Pacing {
    /// Returns the bytes that the paced readers share at this tick, or `None` unless commits are delayed.
    pub(super) fn tick(&mut self, progress: Progress) -> Option<u64> {
        let Progress {
            now, last, applied, ..
        } = progress;
        let ingested = progress.log_bytes.saturating_sub(self.log_bytes);
        self.log_bytes = progress.log_bytes;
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
        (now < self.delayed_until).then(|| ingested.saturating_mul(INGEST_MULTIPLE))
    }
}

/// Returns what each of some paced readers may be sent at one tick.
pub(super) fn share(bytes: u64, readers: usize) -> u64 {
    bytes / readers.max(1) as u64 + READER_BYTES_S_MIN * TICK_MS / 1_000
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
                .inspect(|bytes| assert!([0, 2_000].contains(bytes)))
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
