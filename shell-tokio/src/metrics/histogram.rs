//! How long things take that an operator wants to know of: counted in buckets, without a lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper ends of the buckets, in microseconds; a last one has what took longer.
pub(crate) const BUCKETS_US: [u64; 15] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 10_000_000,
];

/// Making the log durable.
pub(crate) static SYNC: Times = Times::new();

/// From a chunk of the source until a majority has it.
pub(crate) static COMMIT: Times = Times::new();

/// How often something took how long.
#[derive(Debug)]
pub(crate) struct Times {
    counts: [AtomicU64; BUCKETS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Times {
    const fn new() -> Times {
        Times {
            counts: [const { AtomicU64::new(0) }; BUCKETS_US.len() + 1],
            sum_us: AtomicU64::new(0),
        }
    }

    /// It took so long once.
    pub(crate) fn took(&self, time: Duration) {
        let us = time.as_micros() as u64;
        let bucket = BUCKETS_US.partition_point(|end| *end < us);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// How often it took at most as long as each bucket says, then how often at all; and the sum, in
    /// microseconds.
    pub(crate) fn read(&self) -> ([u64; BUCKETS_US.len() + 1], u64) {
        let mut all = 0;
        let counts = std::array::from_fn(|bucket| {
            all += self.counts[bucket].load(Ordering::Relaxed);
            all
        });
        (counts, self.sum_us.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_have_what_took_at_most_so_long() {
        let times = Times::new();
        for us in [1, 100, 101, 250, 99_000_000] {
            times.took(Duration::from_micros(us));
        }
        let (counts, sum_us) = times.read();
        assert_eq!(counts[..3], [2, 4, 4]);
        assert_eq!((counts[14], counts[15]), (4, 5));
        assert_eq!(sum_us, 99_000_452);
    }
}
