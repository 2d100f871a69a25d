//! Defines the latency histograms that `GET /metrics` exports.

use std::sync::LazyLock;

use prometheus::{Histogram, HistogramOpts};

/// Upper bounds of the buckets, in seconds.
const BUCKETS_S: [f64; 15] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    10.0,
];

/// Latency of `fdatasync` on the log.
pub static SYNC: LazyLock<Histogram> =
    LazyLock::new(|| latency("fdatasync_seconds", "Latency of fdatasync on the Raft log"));

/// Latency from receiving a chunk from the source until a quorum has it.
pub static COMMIT: LazyLock<Histogram> = LazyLock::new(|| {
    latency(
        "commit_seconds",
        "Time from receiving binlog until a quorum has it on disk; observed on the leader",
    )
});

fn latency(name: &str, help: &str) -> Histogram {
    let options = HistogramOpts::new(name, help).namespace("kingbus");
    let histogram = Histogram::with_opts(options.buckets(BUCKETS_S.to_vec()));
    histogram.expect("a valid name and ascending buckets")
}
