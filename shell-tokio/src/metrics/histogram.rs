//! Records latencies in lock-free histograms for the metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the buckets, in microseconds. A final bucket holds the rest.
pub(crate) const BUCKETS_US: [u64; 15] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 10_000_000,
];

/// Latency of `fdatasync` on the log.
pub(crate) static SYNC: Histogram = Histogram::new();

/// Latency from receiving a chunk from the source until a quorum has it.
pub(crate) static COMMIT: Histogram = Histogram::new();

/// A latency histogram.
#[derive(Debug)]
pub(crate) struct Histogram {
    counts: [AtomicU64; BUCKETS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Histogram {
    const fn new() -> Histogram {
        Histogram {
            counts: [const { AtomicU64::new(0) }; BUCKETS_US.len() + 1],
            sum_us: AtomicU64::new(0),
        }
    }

    /// Records one observation.
    pub(crate) fn observe(&self, time: Duration) {
        let us = time.as_micros() as u64;
        let bucket = BUCKETS_US.partition_point(|end| *end < us);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// Returns the cumulative bucket counts, ending with the total, and the sum in microseconds.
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
    fn buckets_are_cumulative() {
        let times = Histogram::new();
        for us in [1, 100, 101, 250, 99_000_000] {
            times.observe(Duration::from_micros(us));
        }
        let (counts, sum_us) = times.read();
        assert_eq!(counts[..3], [2, 4, 4]);
        assert_eq!((counts[14], counts[15]), (4, 5));
        assert_eq!(sum_us, 99_000_452);
    }
}
