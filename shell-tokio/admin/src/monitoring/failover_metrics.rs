//! Exports the metrics of the candidates and of past failovers.

use kingbus_api::failover::{FailoverStatus, Fence};
use kingbus_api::failover_stats::FailoverStats;
use kingbus_api::status::Status;
use kingbus_platform::metrics::exposition::Exposition;

pub(crate) fn add(page: &mut Exposition, status: &Status) {
    operations(page, &status.failover_stats);
    if let Some(failover) = &status.source.failover_state {
        readiness(page, failover, &status.failover_stats);
    }
}

fn operations(page: &mut Exposition, stats: &FailoverStats) {
    page.counter(
        "failovers_total",
        "Failovers that this node completed",
        stats.failovers,
    );
    page.counter(
        "switchovers_total",
        "Switchovers that this node completed",
        stats.switchovers,
    );
    page.counter(
        "failovers_abandoned_total",
        "Failovers and switchovers that this node abandoned",
        stats.abandoned,
    );
    if let Some(ms) = stats.last_downtime_ms {
        page.one(
            "failover_downtime_seconds",
            "Write downtime of the last failover or switchover that this node completed",
            ms as f64 / 1e3,
        );
    }
}

fn readiness(page: &mut Exposition, failover: &FailoverStatus, stats: &FailoverStats) {
    page.one(
        "failover_enabled",
        "Whether automatic failover is enabled",
        u8::from(failover.after_ms.is_some()),
    );
    page.one(
        "failover_has_fence",
        "Whether a source that failed now would be fenced",
        u8::from(failover.failover_fence != Fence::None),
    );
    page.one(
        "failover_in_progress",
        "Whether a failover or switchover is in progress",
        u8::from(failover.operation.is_some()),
    );
    for lag in &stats.candidates {
        let labels = &[("server", lag.server.clone())][..];
        let is_ready = failover.candidates.iter().any(|candidate| {
            candidate.ready && format!("{}:{}", candidate.host, candidate.port) == lag.server
        });
        page.gauge(
            "candidate_ready",
            "Whether a candidate has no blocker and has caught up",
            [(labels, u8::from(is_ready))],
        );
        page.gauge(
            "candidate_replicating",
            "Whether a candidate is reachable and its replication runs",
            [(labels, u8::from(lag.replicating))],
        );
        page.gauge(
            "candidate_lag_seconds",
            "Age of the oldest stored transaction that a candidate has not applied",
            lag.lag_ms.map(|ms| (labels, ms as f64 / 1e3)),
        );
    }
}
