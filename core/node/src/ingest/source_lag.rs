//! Measures the cluster's lag behind the source, and detects when the source does not wait for
//! semi-sync acknowledgements.
//!
//! No clocks are compared. The source is periodically asked for its executed GTIDs, and the cluster
//! is lagging until it has all of them.

use kingbus_api::alert::Kind;
use kingbus_api::standby::{REMEDY, RISK};
use kingbus_base::types::Tick;
use kingbus_source::mariadb;

use super::{Ingest, State};
use crate::health::Health;
use crate::state::NodeState;

/// Lag above this raises an alert.
const SOURCE_LAG_MS_MAX: u64 = 30_000;

/// A cluster that lags for this long is no longer considered caught up.
const CAUGHT_UP_LAG_MS_MAX: u64 = 5_000;

/// Once the cluster has been caught up for this long, the source is expected to wait for
/// acknowledgements.
const SETTLED_MS: u64 = 10_000;

/// The GTIDs from the login stand in for the first query's for this long, which outlasts the read timeout.
const FIRST_PROBE_MS_MAX: u64 = 15_000;

impl Ingest {
    /// Whether the cluster has what the source had a moment ago.
    pub(crate) fn is_caught_up(&self, node: &NodeState) -> bool {
        match self.state {
            State::Streaming(since) if self.source_gtids.is_none() => {
                node.ms_since(since) <= FIRST_PROBE_MS_MAX
                    && !self.attempts.has_old_gtids()
                    && node.applied.executed.contains_set(&self.source_executed)
            }
            _ => self.caught_up_since.is_some(),
        }
    }

    pub(crate) fn skips_acknowledgements(&self) -> bool {
        self.not_waiting_since.is_some()
    }

    /// Checks whether the cluster now has the GTIDs that the source had when it was last queried.
    pub(crate) fn update_lag(&mut self, node: &NodeState) {
        let Some((asked, has)) = &self.lagging else {
            return;
        };
        if node.applied.executed.contains_set(has) {
            self.confirmed_at = Some(*asked);
            self.lagging = None;
            self.caught_up_since.get_or_insert(node.now);
        } else if asked.after_ms(CAUGHT_UP_LAG_MS_MAX) <= node.now {
            self.caught_up_since = None;
        }
    }

    /// Called when a transaction arrives. Records whether the source failed to wait for us although
    /// we are caught up.
    pub(super) fn check_source_waits(&mut self, node: &NodeState) {
        let settled = |since: Tick| since.after_ms(SETTLED_MS) <= node.now;
        let ingest = self;
        match ingest.waits {
            Some(false) if ingest.caught_up_since.is_some_and(settled) => {
                ingest.not_waiting_since.get_or_insert(node.now);
            }
            Some(_) | None => ingest.not_waiting_since = None,
        }
    }

    /// Returns the lag behind the source in milliseconds, or `None` if unknown.
    pub(super) fn lag_ms(&self, node: &NodeState) -> Option<u64> {
        match &self.lagging {
            Some((asked, _)) => Some(node.ms_since(*asked)),
            None => self.caught_up_since.map(|_| 0),
        }
    }

    /// Whether the source supported semi-sync when the cluster last replicated from it.
    pub(crate) fn had_semi_sync_source(&self, health: &Health) -> bool {
        let reported = || {
            Some(
                health
                    .reported_source()?
                    .1
                    .failover_state
                    .as_ref()?
                    .had_semi_sync,
            )
        };
        self.was_semi_sync.or_else(reported).unwrap_or(false)
    }

    /// Returns the alert conditions of a source that is streaming.
    pub(crate) fn stream_alerts(&self, node: &NodeState, address: &str) -> Vec<(Kind, String)> {
        let mut all = Vec::new();
        // A stall has its own alert, which names the cause.
        if self.lag_ms(node).is_some_and(|ms| ms > SOURCE_LAG_MS_MAX)
            && node.stall_reason().is_none()
        {
            let text = format!("The cluster is lagging behind the source {address}");
            all.push((Kind::SourceLag, text));
        }
        if self.not_waiting_since.is_some() {
            let text = format!(
                "The source {address} is committing without waiting for semi-sync \
                                acknowledgements"
            );
            all.push((Kind::SourceDoesNotWait, text));
        } else if self.is_semi_sync_turned_off(node) {
            let text = format!("Semi-sync is no longer enabled on the source {address}");
            all.push((Kind::SourceDoesNotWait, text));
        } else if self.semi_sync && self.watch.has_rivals && !promotes(node) {
            let text = format!("Source {address}: {RISK} {}", REMEDY.trim_end_matches('.'));
            all.push((Kind::SourceDoesNotWait, text));
        } else if self.semi_sync && self.watch.has_rivals {
            let text = format!(
                "Another semi-sync replica of {address} can acknowledge a commit before kingbus has it. \
                 Disable semi-sync on that replica, or on MySQL raise \
                 rpl_semi_sync_source_wait_for_replica_count"
            );
            all.push((Kind::SourceDoesNotWait, text));
        }
        if let Some(source) = &node.applied.catalog.identity
            && node.applied.catalog.flavor().is_mariadb()
        {
            let wait_point = mariadb::wait_point_warning(&source.variables)
                .filter(|_| self.semi_sync && self.watch.is_enabled == Some(true));
            if let Some(text) = mariadb::fragmentation_warning(&node.applied.executed)
                .as_deref()
                .or(wait_point)
            {
                all.push((
                    Kind::SourceMisconfigured,
                    format!("Source {address}: {text}"),
                ));
            }
        }
        if let Some(error) = &self.lease_error {
            let text = format!("Replicating from {address} without a lease: {error}");
            all.push((Kind::NoLease, text));
        }
        all
    }
}

/// Whether kingbus has a candidate other than the source, and does not leave promotions to another tool.
fn promotes(node: &NodeState) -> bool {
    let catalog = &node.applied.catalog;
    let source = catalog.source.as_ref().map(|source| source.server());
    let mut candidates = catalog.failover_state.candidates.iter();
    let policy = &catalog.failover_state.policy;
    candidates.any(|candidate| Some(candidate.definition.server()) != source)
        && (policy.promotes || policy.after_ms.is_none())
}
