//! Samples the node's status over the last hour, for the charts in the web UI.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kingbus_api::states::Commits;
use kingbus_api::status::Status;
use prometheus::Histogram;
use serde::Serialize;

use super::histogram;

/// One hour of samples, each under 100 bytes.
const SAMPLES_MAX: usize = 720;

/// The node's state at one point in time.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Sample {
    /// Unix time in milliseconds.
    pub at_ms: u64,
    /// Total bytes written to the log, including purged ones.
    pub log_bytes: u64,
    /// Total transactions stored, including purged ones.
    pub transactions: u64,
    /// Time from the last transaction's commit on the source to its arrival on this node, if one
    /// arrived recently.
    pub source_lag_ms: Option<u64>,
    /// The cluster's lag behind the source, which the leader also measures while nothing arrives.
    pub cluster_lag_ms: Option<u64>,
    /// Lag of this node's slowest client. None: the node has no clients.
    pub replicas_behind_ms: Option<u64>,
    /// Mean time from receiving binlog until a quorum had it on disk, since the previous sample and over
    /// all streams that this node leads. Null on a follower, without commits, or if they do not wait.
    pub commit_wait_us: Option<u64>,
}

/// The samples, oldest first.
#[derive(Debug, Default)]
pub struct History {
    samples: Mutex<VecDeque<Sample>>,
    commit_wait: Mutex<IntervalMean>,
}

impl History {
    /// Takes a sample. Returns false if the node has no health report to take it from.
    pub fn sample(&self, status: &Status) -> bool {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let at_ms = now.as_millis() as u64;
        let own = status.nodes.iter().find(|node| node.node == status.node);
        let Some(report) = own.and_then(|own| own.report.as_ref()) else {
            return false;
        };
        let mut samples = self.lock();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        let behind = report.replicas.iter().map(|replica| replica.behind_ms);
        let leader = status
            .nodes
            .iter()
            .find(|node| Some(node.node) == status.leader);
        let commit_wait_us = self
            .commit_wait
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .next_us(&histogram::COMMIT);
        let is_awaited = status.leader == Some(status.node)
            && status.source.semi_sync
            && status.source.commits != Commits::Asynchronous;
        samples.push_back(Sample {
            at_ms,
            log_bytes: report.log_bytes,
            transactions: report.transactions,
            source_lag_ms: source_lag(status, now).map(|lag| lag.as_millis() as u64),
            cluster_lag_ms: leader
                .and_then(|node| node.report.as_ref()?.source.as_ref()?.behind_ms),
            replicas_behind_ms: behind.max(),
            commit_wait_us: commit_wait_us.filter(|_| is_awaited),
        });
        true
    }

    /// Returns all samples, oldest first.
    pub fn all(&self) -> Vec<Sample> {
        self.lock().iter().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Sample>> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A latency histogram's totals at the previous sample.
#[derive(Debug, Default)]
struct IntervalMean {
    count: u64,
    sum_s: f64,
}

impl IntervalMean {
    /// Returns the mean of the observations since the previous call, if there were any.
    fn next_us(&mut self, histogram: &Histogram) -> Option<u64> {
        let count = histogram.get_sample_count();
        let sum_s = histogram.get_sample_sum();
        let added = count.saturating_sub(self.count);
        let added_s = sum_s - self.sum_s;
        *self = IntervalMean { count, sum_s };
        (added > 0).then(|| (added_s * 1e6 / added as f64) as u64)
    }
}

/// Returns the time from the last transaction's commit on the source to its arrival here, by the
/// two hosts' clocks.
pub fn source_lag(status: &Status, now: Duration) -> Option<Duration> {
    let committed = Duration::from_micros(status.last_commit_us?);
    let came = now.saturating_sub(Duration::from_millis(status.quiet_ms));
    Some(came.saturating_sub(committed))
}

#[cfg(test)]
mod tests {
    use prometheus::HistogramOpts;

    use super::*;

    #[test]
    fn mean_covers_only_the_observations_since_the_previous_sample() {
        let histogram = Histogram::with_opts(HistogramOpts::new("wait", "Wait")).expect("valid");
        let mut mean = IntervalMean::default();
        histogram.observe(8.0);
        assert_eq!(mean.next_us(&histogram), Some(8_000_000));
        assert_eq!(mean.next_us(&histogram), None);
        histogram.observe(0.25);
        histogram.observe(0.75);
        assert_eq!(mean.next_us(&histogram), Some(500_000));
    }
}
