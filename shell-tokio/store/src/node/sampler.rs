//! Samples the node's status for the web UI's charts and the timeline, and caches it for metrics scrapes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kingbus_api::status::Status;
use tokio::time::{Instant, sleep, timeout};

use super::handle::NodeHandle;

/// Interval between samples.
const INTERVAL: Duration = Duration::from_secs(5);

/// The interval while the node is not a member, and so has nothing to sample.
const INTERVAL_OUTSIDE: Duration = Duration::from_secs(1);

/// Scrapes share a status for this long, so that many scrapers cannot slow down commits.
const FRESH_FOR: Duration = Duration::from_millis(250);

/// A scrape gets the cached status if the node does not respond within this time.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// The latest status, and when a newer one was last requested.
#[derive(Debug, Default)]
pub struct StatusCache(Mutex<Option<(Instant, Arc<Status>)>>);

impl StatusCache {
    /// Returns a recent status, or `None` if the node has never responded.
    pub async fn get(&self, node: &NodeHandle) -> Option<Arc<Status>> {
        if let Some((requested, status)) = &mut *self.lock() {
            if requested.elapsed() < FRESH_FOR {
                return Some(status.clone());
            }
            *requested = Instant::now();
        }
        if let Ok(Some(status)) = timeout(REFRESH_TIMEOUT, node.status()).await {
            self.set(status.into());
        }
        self.lock().as_ref().map(|(_, status)| status.clone())
    }

    fn set(&self, status: Arc<Status>) {
        *self.lock() = Some((Instant::now(), status));
    }

    fn lock(&self) -> MutexGuard<'_, Option<(Instant, Arc<Status>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes samples until the node stops.
pub async fn run(node: Arc<NodeHandle>) {
    while let Some(status) = node.next_status().await {
        let is_sampled = node.history.sample(&status);
        node.journal.observe_alerts(&status);
        node.status_cache.set(status.into());
        sleep(if is_sampled {
            INTERVAL
        } else {
            INTERVAL_OUTSIDE
        })
        .await;
    }
}
