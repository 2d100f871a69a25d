//! Throttles the archiver, which shares CPU and disks with commits. It runs slowly while commits
//! arrive and the backlog is small.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kingbus_archive_storage::blocks::BLOCK_BYTES;
use tokio::time::sleep;

/// Delay after each block uploaded or read back: about a minute per GiB.
const REST: Duration = Duration::from_millis(25);

/// The archiver's rate limiter.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    unthrottled: AtomicBool,
    bytes: AtomicUsize,
}

impl Throttle {
    pub(super) fn set(&self, is_throttled: bool) {
        self.unthrottled.store(!is_throttled, Ordering::Relaxed);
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
    fn rests_after_each_block_only_while_throttled() {
        let rests = |is_throttled| {
            let throttle = Throttle::default();
            throttle.set(is_throttled);
            (0..40)
                .filter_map(|_| throttle.due(BLOCK_BYTES / 4))
                .sum::<Duration>()
        };
        assert_eq!(rests(true), 10 * REST);
        assert_eq!(rests(false), Duration::ZERO);
    }
}
