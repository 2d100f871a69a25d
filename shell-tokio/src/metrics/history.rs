//! What a node did within the last hour, for the charts of the [page](crate::http::ui).

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kingbus_core::api::status::Status;
use serde::Serialize;

/// Time between two samples.
const PAUSE_MS: u64 = 5_000;

/// An hour of them, of less than 100 bytes each.
const SAMPLES_MAX: usize = 720;

/// The state at one moment.
#[derive(Clone, Debug, Serialize)]
pub struct Sample {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// Bytes of the log, purged ones too.
    pub log_bytes: u64,
    /// Transactions that the store has or had.
    pub transactions: u64,
    /// How long the last transaction took from its commit at the source to this node, if one came lately.
    pub source_lag_ms: Option<u64>,
    /// For how long the slowest client of this node was not sent all there is; None: it has no clients.
    pub replicas_behind_ms: Option<u64>,
}

/// Samples, the newest last, and the last status.
#[derive(Debug, Default)]
pub struct History(Mutex<(VecDeque<Sample>, Option<Arc<Status>>)>);

impl History {
    /// Keeps the status, and takes a sample if it is time.
    pub fn note(&self, status: &Arc<Status>) {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let at_ms = now.as_millis() as u64;
        let (samples, last) = &mut *self.lock();
        *last = Some(status.clone());
        if samples
            .back()
            .is_some_and(|last| at_ms.abs_diff(last.at_ms) < PAUSE_MS)
        {
            return;
        }
        let own = status.nodes.iter().find(|node| node.node == status.node);
        let Some(report) = own.and_then(|own| own.report.as_ref()) else {
            return;
        };
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        let behind = report.replicas.iter().map(|replica| replica.behind_ms);
        samples.push_back(Sample {
            at_ms,
            log_bytes: report.log_bytes,
            transactions: report.transactions,
            source_lag_ms: source_lag(status, now).map(|lag| lag.as_millis() as u64),
            replicas_behind_ms: behind.max(),
        });
    }

    /// All samples.
    pub fn all(&self) -> Vec<Sample> {
        self.lock().0.iter().cloned().collect()
    }

    /// The status of a moment ago: whoever wants no more asks nothing of the node.
    pub fn last(&self) -> Option<Arc<Status>> {
        self.lock().1.clone()
    }

    fn lock(&self) -> MutexGuard<'_, (VecDeque<Sample>, Option<Arc<Status>>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How long the last transaction took from its commit at the source to this node, by their clocks.
pub fn source_lag(status: &Status, now: Duration) -> Option<Duration> {
    let committed = Duration::from_micros(status.last_commit_us?);
    let came = now.saturating_sub(Duration::from_millis(status.quiet_ms));
    Some(came.saturating_sub(committed))
}
