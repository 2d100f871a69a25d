//! Measures the cluster's lag behind the source, and detects when the source does not wait for
//! semi-sync acknowledgements.
//!
//! No clocks are compared. The source is periodically asked for its executed GTIDs, and the cluster
//! is lagging until it has all of them.

use kingbus_api::alert::Kind;
use kingbus_api::status::FailoverStatus;
use kingbus_base::types::Tick;

use crate::Node;

/// Lag above this raises an alert.
const SOURCE_LAG_MS_MAX: u64 = 30_000;

/// A cluster that lags for this long is no longer considered caught up.
const CURRENT_MS_MAX: u64 = 5_000;

/// Once the cluster has been caught up for this long, the source is expected to wait for
/// acknowledgements.
const SETTLED_MS: u64 = 10_000;

impl Node {
    /// Checks whether the cluster now has the GTIDs that the source had when it was last queried.
    pub(crate) fn compare_with_source(&mut self) {
        let Some((asked, has)) = &self.ingest.behind else {
            return;
        };
        if self.applied.executed.contains_set(has) {
            self.ingest.behind = None;
            self.ingest.current.get_or_insert(self.now);
        } else if asked.after_ms(CURRENT_MS_MAX) <= self.now {
            self.ingest.current = None;
        }
    }

    /// Called when a transaction arrives. Records whether the source failed to wait for us although
    /// we are caught up.
    pub(crate) fn note_waiting(&mut self) {
        let settled = |since: Tick| since.after_ms(SETTLED_MS) <= self.now;
        let ingest = &mut self.ingest;
        match ingest.waits {
            Some(false) if ingest.current.is_some_and(settled) => {
                ingest.not_waiting_since.get_or_insert(self.now);
            }
            Some(_) | None => ingest.not_waiting_since = None,
        }
    }

    /// Returns the lag behind the source in milliseconds, or `None` if unknown.
    pub(crate) fn behind_source(&self) -> Option<u64> {
        match &self.ingest.behind {
            Some((asked, _)) => Some(self.ms_since(*asked)),
            None => self.ingest.current.map(|_| 0),
        }
    }

    /// Returns the failover status most recently reported by another leader.
    fn told_of_source(&self) -> Option<&FailoverStatus> {
        let others = self.health.heard.values();
        let said = others.filter_map(|(at, report)| Some((*at, report.as_ref()?.source.as_ref()?)));
        let last = said.max_by_key(|(at, _)| *at);
        last.and_then(|(_, source)| source.failover_state.as_ref())
    }

    /// Whether the source supported semi-sync when the cluster last replicated from it.
    pub(crate) fn had_semi_sync_source(&self) -> bool {
        let told = || Some(self.told_of_source()?.had_semi_sync);
        self.ingest.was_semi_sync.or_else(told).unwrap_or(false)
    }

    /// Whether the cluster was caught up with the source when this node or another leader last had
    /// contact with it.
    pub(crate) fn had_all_of_source(&self) -> bool {
        let now = self.behind_source().map(|_| self.ingest.current.is_some());
        let told = || Some(self.told_of_source()?.had_all);
        let known = now.or(self.ingest.was_current).or_else(told);
        known.unwrap_or(false)
    }

    /// Returns the alert conditions of a source that is streaming.
    pub(super) fn wrong_with_stream(&self, place: &str) -> Vec<(Kind, String)> {
        let mut all = Vec::new();
        if self
            .behind_source()
            .is_some_and(|ms| ms > SOURCE_LAG_MS_MAX)
        {
            let text = format!("the store is behind the source {place}");
            all.push((Kind::SourceLag, text));
        }
        if self.ingest.not_waiting_since.is_some() {
            let text = format!("the source {place} commits without waiting for the store");
            all.push((Kind::SourceDoesNotWait, text));
        }
        all
    }
}
