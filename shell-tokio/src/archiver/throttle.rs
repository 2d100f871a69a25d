//! Throttles the archiver, which shares CPU and disks with commits. It runs slowly while commits
//! arrive and the backlog is small.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kingbus_core::api::retention::Limits;
use tokio::time::sleep;

use crate::archive::blocks::BLOCK_BYTES;

/// Delay after each block uploaded or read back: about a minute per GiB.
const REST: Duration = Duration::from_millis(25);

/// Throttling stops above this backlog, which is twice MySQL's maximum binlog file size.
const WAITING_BYTES_MAX: u64 = 2 << 30;

/// The source is considered idle after this long without a transaction.
const QUIET_MS: u64 = 1_000;

/// The archiver's rate limiter.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    unthrottled: AtomicBool,
    bytes: AtomicUsize,
}

impl Throttle {
    /// Updates the throttle for a backlog of `waiting` bytes. Throttling stops well before
    /// retention would purge the backlog, and when disk space runs low.
    pub(super) fn set(&self, waiting: u64, limits: &Limits, quiet_ms: u64, has_space: bool) {
        let is_much = waiting > WAITING_BYTES_MAX.min(limits.held_bytes / 4);
        let is_idle = waiting > 0 && quiet_ms >= QUIET_MS;
        self.unthrottled
            .store(is_much || is_idle || !has_space, Ordering::Relaxed);
    }

    /// Accounts for `bytes` more processed bytes, sleeping if throttled.
    pub(super) async fn rest(&self, bytes: usize) {
        if let Some(rest) = self.due(bytes) {
            sleep(rest).await;
        }
    }

    fn due(&self, bytes: usize) -> Option<Duration> {
        let blocks =
            (self.bytes.fetch_add(bytes, Ordering::Relaxed) % BLOCK_BYTES + bytes) / BLOCK_BYTES;
        (blocks > 0 && !self.unthrottled.load(Ordering::Relaxed)).then(|| REST * blocks as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttles_only_while_commits_arrive_and_nothing_is_at_risk() {
        let rests = |waiting, held_bytes, quiet_ms, has_space| {
            let pace = Throttle::default();
            pace.set(
                waiting,
                &Limits {
                    held_bytes,
                    ..Limits::default()
                },
                quiet_ms,
                has_space,
            );
            (0..40)
                .filter_map(|_| pace.due(BLOCK_BYTES / 4))
                .sum::<Duration>()
        };
        assert_eq!(rests(1 << 30, 16 << 30, 5, true), 10 * REST);
        assert_eq!(rests(3 << 30, 16 << 30, 5, true), Duration::ZERO);
        assert_eq!(rests(1 << 30, 2 << 30, 5, true), Duration::ZERO);
        assert_eq!(rests(1 << 30, 16 << 30, 5_000, true), Duration::ZERO);
        assert_eq!(rests(1 << 30, 16 << 30, 5, false), Duration::ZERO);
    }
}
