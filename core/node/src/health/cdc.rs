//! Keeps the leader's reports on the query server and the sinks, and derives their status and alerts.

use std::collections::BTreeMap;

use kingbus_api::alert::Kind;
use kingbus_api::cdc::{
    CdcReport, QueryServerHealth, QueryServerStatus, SinkReport, SinkState, SinkStatus,
};
use kingbus_api::sink_tables::{SinkTable, TableSet, TableState};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::cdc::{QueryServer, Sink};
use kingbus_log::state::delivery::Delivery;
use serde::Serialize;

/// A query server that lags more than this raises an alert.
const LAG_MS_MAX: u64 = 60_000;

#[derive(Debug, Default, Serialize)]
pub(crate) struct CdcHealth {
    query_server: Option<QueryServerHealth>,
    sinks: BTreeMap<String, SinkReport>,
    unsafe_settings: BTreeMap<String, String>,
}

impl CdcHealth {
    pub(crate) fn record(&mut self, report: CdcReport) {
        match report {
            CdcReport::QueryServer(health) => self.query_server = Some(health),
            CdcReport::Sinks(sinks) => self.sinks = sinks,
            CdcReport::Unsafe(all) => self.unsafe_settings = all,
        }
    }

    pub(crate) fn query_server(
        &self,
        applied: &Applied,
        has_leader: bool,
    ) -> Option<QueryServerStatus> {
        let (user, follows_source) = match applied.catalog.cdc.query_server.as_ref()? {
            QueryServer::Fixed(server) => (server.user.clone(), false),
            QueryServer::Source { user, .. } => (user.clone(), true),
        };
        let address = applied
            .catalog
            .query_server()
            .map(|one| one.server().to_string());
        Some(QueryServerStatus {
            address,
            user,
            follows_source,
            health: self.query_server.clone().filter(|_| has_leader),
        })
    }

    /// Without a leader, the reports are outdated, and so may be the stale marks.
    pub(crate) fn sinks(&self, applied: &Applied, has_leader: bool) -> Vec<SinkStatus> {
        let all = applied.catalog.cdc.sinks.iter().map(|(name, sink)| {
            let reported = self.sinks.get(name).filter(|_| has_leader);
            let mut report = reported.cloned().unwrap_or_default();
            let state = match () {
                () if sink.is_paused => SinkState::Paused,
                () if sink.failure.is_some() => SinkState::Stopped,
                () if !has_leader => SinkState::Unknown,
                () if report.error.is_some() => SinkState::Retrying,
                () if sink.holder.is_some() && reported.is_some() => SinkState::Running,
                () => SinkState::Starting,
            };
            if !sink.should_run() {
                report.error.clone_from(&sink.failure);
            }
            let stored = applied
                .catalog
                .consumers
                .get(name)
                .map_or(0, |one| one.scn.number());
            let delivery = applied.catalog.cdc.deliveries.get(name);
            let mut tables = Vec::from_iter(reading(applied, name));
            if let Some(delivery) = delivery {
                tables.extend(
                    delivery
                        .stale
                        .marks()
                        .map(|(tables, mark)| mark.describe(tables)),
                );
                report.warning = match (stale_text(delivery), report.warning) {
                    (Some(stale), Some(own)) => Some(format!("{stale}. {own}")),
                    (stale, own) => stale.or(own),
                };
            }
            SinkStatus {
                name: name.clone(),
                destination: sink.definition.destination.clone(),
                state,
                node: sink
                    .holder
                    .map(|(node, _)| node.0)
                    .filter(|_| sink.should_run() && has_leader),
                lag_transactions: applied.transactions().saturating_sub(stored),
                report,
                tables,
                tracks_tables: has_leader && !delivery.is_some_and(|one| one.misses_cascades),
                snapshot_error: delivery.and_then(|delivery| delivery.snapshot_error.clone()),
                fencing_error: delivery.and_then(|delivery| delivery.fencing.error().cloned()),
                dead_letter: delivery.and_then(|delivery| delivery.dead_letter.clone()),
            }
        });
        all.collect()
    }

    /// Returns the kind, the subject and the text of each alert.
    pub(crate) fn alerts(&self, applied: &Applied) -> Vec<(Kind, String, String)> {
        let of_sinks = self.sinks(applied, true).into_iter().filter_map(|sink| {
            let (kind, verb) = match sink.state {
                SinkState::Retrying => (Kind::SinkStalled, "cannot deliver"),
                SinkState::Stopped => (Kind::SinkStopped, "has stopped"),
                _ => return None,
            };
            let text = format!("Sink '{}' {verb}: {}", sink.name, sink.report.error?);
            Some((kind, sink.name, text))
        });
        let of_server = self.query_server(applied, true).and_then(|server| {
            let QueryServerHealth { error, lag_ms, .. } = server.health?;
            let lag = (lag_ms > LAG_MS_MAX)
                .then(|| format!("The query server lags by {} s", lag_ms / 1_000));
            Some((Kind::QueryServerUnhealthy, String::new(), error.or(lag)?))
        });
        let mut all: Vec<_> = of_sinks.chain(of_server).collect();
        for (subject, text) in &self.unsafe_settings {
            all.push((
                Kind::CdcUnsafe,
                subject.clone(),
                format!("{subject}: {text}"),
            ));
        }
        for (name, delivery) in &applied.catalog.cdc.deliveries {
            let is_running = (applied.catalog.cdc.sinks.get(name)).is_some_and(Sink::should_run);
            let is_repairing = (self.sinks.get(name))
                .is_some_and(|report| is_running && report.is_repairing && report.error.is_none());
            let stale = stale_text(delivery).filter(|_| !delivery.ignores_stale && !is_repairing);
            let unverified = (self.sinks.get(name).filter(|_| is_running))
                .and_then(|report| report.verifications.error.as_ref());
            for (kind, predicate, cause) in [
                (Kind::CdcUnsafe, " cannot verify a table", unverified),
                (Kind::SinkStale, "", stale.as_ref()),
                (
                    Kind::SinkSnapshotStalled,
                    "",
                    delivery.snapshot_error.as_ref(),
                ),
                (
                    Kind::SinkUnfenced,
                    " runs without fencing",
                    delivery.fencing.error(),
                ),
                (
                    Kind::SinkDeadLetters,
                    " has dead letters",
                    delivery.dead_letter.as_ref(),
                ),
            ] {
                if let Some(cause) = cause {
                    all.push((
                        kind,
                        name.clone(),
                        format!("Sink '{name}'{predicate}: {cause}"),
                    ));
                }
            }
        }
        all
    }
}

/// Returns the tables that a sink's snapshot is reading, or is about to read.
fn reading(applied: &Applied, sink: &str) -> Option<SinkTable> {
    let state = applied.catalog.cdc.consumers.get(sink)?;
    let cursor = state
        .progress
        .as_ref()
        .and_then(|progress| progress.job_cursor());
    let started = state.progress.iter().flat_map(|progress| &progress.jobs);
    let job = started.chain(state.requests.values().flatten()).next()?;
    let tables = match cursor {
        Some(cursor) => TableSet::Table(cursor.table.clone()).to_string(),
        None if job.tables.is_empty() => TableSet::All.to_string(),
        None => job.tables.clone(),
    };
    Some(SinkTable::new(tables, TableState::Reading))
}

/// Describes the first stale table, and counts the others.
fn stale_text(delivery: &Delivery) -> Option<String> {
    let mut marks = delivery.stale.marks();
    let (tables, mark) = marks.next()?;
    let text = format!("{tables} is stale because {}", mark.reason.text());
    Some(match marks.count() {
        0 => text,
        1 => format!("{text}. One more table is stale"),
        others => format!("{text}. {others} more tables are stale"),
    })
}

#[test]
fn sink_is_shown_as_running_and_live_only_on_evidence() {
    use kingbus_base::sealed::Sealed;
    use kingbus_base::types::{Index, NodeId};
    use kingbus_log::state::cdc::SinkDefinition;

    let sink = Sink {
        definition: SinkDefinition {
            destination: "kafka".to_owned(),
            settings: Sealed(Vec::new()),
        },
        reset: Index(1),
        epoch: Index(1),
        holder: Some((NodeId(2), Index(1))),
        is_paused: false,
        failure: None,
    };
    let mut applied = Applied::default();
    applied.catalog.cdc.sinks.insert("s".to_owned(), sink);
    let report = SinkReport {
        records_per_s: 28,
        ..SinkReport::default()
    };
    let mut health = CdcHealth::default();
    health.record(CdcReport::Sinks([("s".to_owned(), report)].into()));
    for (has_leader, expected) in [
        (true, ("running", Some(2), 28)),
        (false, ("unknown", None, 0)),
    ] {
        let sink = health.sinks(&applied, has_leader).remove(0);
        assert_eq!(
            (sink.state.as_str(), sink.node, sink.report.records_per_s),
            expected
        );
        assert_eq!(sink.tracks_tables, has_leader);
    }
    let deliveries = &mut applied.catalog.cdc.deliveries;
    deliveries
        .entry("s".to_owned())
        .or_default()
        .misses_cascades = true;
    assert!(!health.sinks(&applied, true)[0].tracks_tables);
}
