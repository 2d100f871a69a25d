//! Measures the candidates' apply lag, and reports those that lag or have stopped replicating.
//!
//! `Seconds_Behind_Source` is NULL on a stopped replica, and 0 on one that receives nothing. The lag here
//! is the age of the oldest stored transaction that a candidate has not applied.

use std::collections::BTreeMap;

use kingbus_api::alert::Kind;
use kingbus_api::failover::{CheckCode, FailoverStatus};
use kingbus_api::failover_stats::CandidateLag;
use kingbus_base::types::{TICK_MS, Tick};
use kingbus_log::state::failover_state::Server;
use serde::Serialize;

use crate::integrity::Mismatch;
use crate::reconciler::Reconciler;
use crate::servers::Watch;
use crate::topology::Topology;
use crate::view::View;

/// A candidate may lag or be stopped for this long without an alert, which is enough for a restart.
const GRACE_MS: u64 = 60_000;

const SAMPLES_MAX: usize = 256;

const INCOMPLETE: &str = "may not have the source's data";

/// Followers keep this too, so that an election does not clear an alert.
#[derive(Debug, Default, Serialize)]
pub struct LagMonitor {
    arrivals: Arrivals,
    stopped_since: BTreeMap<Server, Tick>,
}

impl LagMonitor {
    /// Takes a sample. Call it once a second on every node.
    pub fn sample(&mut self, reconciler: &Reconciler, view: &View<'_>) {
        if !view.manages_servers() {
            *self = LagMonitor::default();
            return;
        }
        self.arrivals
            .record(view.applied.executed.count(), view.now);
        let topology = reconciler.topology(view);
        for (server, watch) in candidates(topology) {
            let is_stopped = stop_reason(topology, server, watch).is_some();
            self.record(server.clone(), is_stopped, view.now);
        }
        self.stopped_since
            .retain(|server, _| view.definition(server).is_some() && !view.is_source(server));
    }

    /// Adopts what the leader has seen of the candidates.
    pub fn leader_reported(&mut self, status: &FailoverStatus, now: Tick) {
        for candidate in &status.candidates {
            let has = |code| {
                candidate
                    .blockers
                    .iter()
                    .chain(&candidate.warnings)
                    .any(|check| check.code == code)
            };
            if !has(CheckCode::NotChecked) {
                let server = Server {
                    host: candidate.host.clone(),
                    port: candidate.port,
                };
                let is_stopped = has(CheckCode::NotReplicating) || has(CheckCode::Unreachable);
                self.record(server, is_stopped, now);
            }
        }
    }

    fn record(&mut self, server: Server, is_stopped: bool, now: Tick) {
        if is_stopped {
            self.stopped_since.entry(server).or_insert(now);
        } else {
            self.stopped_since.remove(&server);
        }
    }

    pub fn status(&self, reconciler: &Reconciler, view: &View<'_>) -> Vec<CandidateLag> {
        let topology = reconciler.topology(view);
        let unrelated = topology
            .servers
            .iter()
            .filter(|(server, watch)| {
                watch.mismatch == Some(Mismatch::Unrelated) && !view.is_source(server)
            })
            .map(|(server, _)| CandidateLag {
                server: server.to_string(),
                replicating: false,
                lag_ms: None,
                problem: Some(INCOMPLETE.to_owned()),
                server_id: None,
            });
        candidates(topology)
            .map(|(server, watch)| CandidateLag {
                server: server.to_string(),
                replicating: !has_channel_error(topology, server, watch)
                    && stop_reason(topology, server, watch).is_none(),
                lag_ms: self.lag_ms(topology, watch),
                problem: read_problem(topology, server, watch),
                server_id: watch.seen.as_ref().and_then(|seen| seen.server_id()),
            })
            .chain(unrelated)
            .collect()
    }

    /// Returns the kind, the server and the text of each alert condition.
    pub fn alerts(&self, reconciler: &Reconciler, view: &View<'_>) -> Vec<(Kind, String, String)> {
        let topology = reconciler.topology(view);
        candidates(topology)
            .filter_map(|(server, watch)| {
                let (kind, text) = self.alert(topology, server, watch)?;
                Some((kind, server.to_string(), text))
            })
            .collect()
    }

    fn alert(
        &self,
        topology: Topology<'_>,
        server: &Server,
        watch: &Watch,
    ) -> Option<(Kind, String)> {
        if topology.view.safeguards().unchecked.contains(server)
            && let Some(doubt) = topology.recovery_doubt(server, watch)
        {
            return Some((Kind::CandidateNotReplicating, doubt));
        }
        if topology.view.is_in_maintenance(server) {
            return None;
        }
        // A replication error and errant GTIDs have their own alerts.
        if watch.current().is_some() && (watch.failing_since.is_some() || !watch.errant.is_empty())
        {
            return None;
        }
        if let Some(reason) = stop_reason(topology, server, watch) {
            let text = format!("Candidate {server} {reason}.");
            let stopped_ms = topology.view.ms_since(*self.stopped_since.get(server)?);
            return (stopped_ms > GRACE_MS).then_some((Kind::CandidateNotReplicating, text));
        }
        let channel = topology.own_channel(server, watch.current()?);
        let delay_s = channel.map_or(0, |channel| channel.delay_s);
        let lag_s = self.lag_ms(topology, watch)? / 1_000;
        (lag_s.saturating_sub(delay_s) > GRACE_MS / 1_000).then(|| {
            (
                Kind::CandidateLagging,
                format!("Candidate {server} lags by {lag_s} s."),
            )
        })
    }

    fn lag_ms(&self, topology: Topology<'_>, watch: &Watch) -> Option<u64> {
        let missing = topology.missing(watch.current()?).count();
        let applied = topology
            .view
            .applied
            .executed
            .count()
            .saturating_sub(missing);
        Some(self.arrivals.lag_ms(applied, watch.asked_at?))
    }
}

/// Returns the candidates that this leader has checked, except the source.
fn candidates<'a>(topology: Topology<'a>) -> impl Iterator<Item = (&'a Server, &'a Watch)> {
    let state = &topology.view.applied.catalog.failover_state;
    topology
        .others()
        .filter(|(server, watch)| state.candidate(server).is_some() && watch.asked_at.is_some())
}

/// Unlike `Watch::failing_since`, which times an alert, this also holds while the source is down.
fn has_channel_error(topology: Topology<'_>, server: &Server, watch: &Watch) -> bool {
    watch
        .current()
        .and_then(|seen| topology.own_channel(server, seen))
        .is_some_and(|channel| channel.error().is_some())
}

/// Explains why applications should not read from a candidate.
fn read_problem(topology: Topology<'_>, server: &Server, watch: &Watch) -> Option<String> {
    if topology.view.is_in_maintenance(server) {
        return Some("is in maintenance".to_owned());
    }
    if topology.promoted_without(server).is_some() {
        return Some("was promoted without stored transactions".to_owned());
    }
    if (watch.current()).is_some_and(|seen| topology.abandoned_rows(seen).is_some()) {
        return Some("has applied abandoned transactions".to_owned());
    }
    if !watch.errant.is_empty() {
        return Some("has errant GTIDs".to_owned());
    }
    if let Some(reason) = stop_reason(topology, server, watch) {
        return Some(reason);
    }
    if topology.view.differing_tables(server).is_some() {
        return Some("differs from the source".to_owned());
    }
    if watch.mismatch.is_some() {
        return Some(INCOMPLETE.to_owned());
    }
    let is_offline = watch.current()?.is_on("offline_mode");
    is_offline.then(|| "is in offline_mode".to_owned())
}

/// Explains why a candidate is not known to replicate.
fn stop_reason(topology: Topology<'_>, server: &Server, watch: &Watch) -> Option<String> {
    if let Some(error) = watch.error() {
        return Some(format!("cannot be checked: {error}"));
    }
    let seen = watch.current()?;
    // Without a channel to look at, only the lag shows a problem.
    if seen.channels.is_none() || topology.is_in_source_group(seen) {
        return None;
    }
    let reason = match topology.own_channel(server, seen) {
        // It may replicate through a server that kingbus does not watch.
        None if seen
            .channels
            .iter()
            .flatten()
            .any(|channel| channel.is_running()) =>
        {
            return None;
        }
        None => "it has no channel from kingbus",
        Some(channel) => match (channel.receiver, channel.applier) {
            (true, true) => return None,
            (true, false) => "its applier is stopped",
            (false, true) => "its receiver is stopped",
            (false, false) => "its receiver and applier are stopped",
        },
    };
    Some(format!("is not replicating: {reason}"))
}

/// When the number of stored transactions reached certain values, oldest first.
#[derive(Debug, Default, Serialize)]
struct Arrivals(Vec<(u64, Tick)>);

impl Arrivals {
    fn record(&mut self, count: u64, now: Tick) {
        if self.0.last().is_some_and(|(last, _)| *last >= count) {
            return;
        }
        self.0.push((count, now));
        if self.0.len() > SAMPLES_MAX {
            // Dropping the sample that leaves the smallest gap for its age keeps the relative error even.
            let age = |at: usize| now.0 - self.0[at].1.0 + 1;
            let densest = (1..SAMPLES_MAX).min_by_key(|at| age(at - 1) * 1_000 / age(at + 1));
            self.0.remove(densest.expect("the range is not empty"));
        }
    }

    /// Returns a lower bound on the lag of a server that had `applied` transactions at this time.
    fn lag_ms(&self, applied: u64, at: Tick) -> u64 {
        let next = self.0.iter().find(|(count, _)| *count > applied);
        next.map_or(0, |(_, arrived)| at.0.saturating_sub(arrived.0) * TICK_MS)
    }
}

#[test]
fn bounded_samples_measure_any_lag_within_ten_percent() {
    const END_S: u64 = 10_000;
    let tick = |second: u64| Tick(second * 1_000 / TICK_MS);
    let mut arrivals = Arrivals::default();
    for second in 0..=END_S {
        arrivals.record(second + 1, tick(second));
    }
    assert_eq!(arrivals.0.len(), SAMPLES_MAX);
    for lag_s in [0, 1, 60, 600, 3_600, END_S] {
        let measured_ms = arrivals.lag_ms(END_S - lag_s, tick(END_S));
        assert!(
            (lag_s * 900..=lag_s * 1_000).contains(&measured_ms),
            "{lag_s} s: {measured_ms} ms"
        );
    }
}
