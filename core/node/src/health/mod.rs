//! Exchanges health reports, so that every node knows the health of the whole cluster.
//!
//! ```text
//! every second  node 1 ──Report──> nodes 2, 3       its progress and its alerts
//!               node 1 <──Report── nodes 2, 3
//! on request    Status: all reports and all alerts, most severe first
//! ```
//!
//! Each node detects its own problems and reports them. The only problem that the others have to
//! detect is that it is unreachable.

mod growth;
mod judge;
pub mod pulse;
mod upstream;

use std::collections::BTreeMap;

use kingbus_api::alert::{Alert, AlertStatus, Kind};
use kingbus_api::report::{NodeReport, Report};
use kingbus_api::states::{DiskState, NodeRole};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{NodeId, TICK_MS, Tick};
use kingbus_base::version::Version;
use serde::Serialize;

use self::growth::Growth;
use self::pulse::{PeerTimings, Ping};
use super::Node;
use super::words::ControlMessage;

/// Interval between health reports, and between evaluations of the alerts.
const REPORT_TICKS: u64 = 1_000 / TICK_MS;

/// A member that has not reported for this long is considered unreachable.
const UNREACHABLE_AFTER_MS: u64 = 4_000;

/// This node's view of its own health and that of the other members.
#[derive(Debug, Default, Serialize)]
pub(super) struct Health {
    /// Each member's last report and when it arrived, or when the member was added if it has not
    /// reported yet.
    heard: BTreeMap<NodeId, (Tick, Option<Report>)>,
    /// This node's alert conditions, each with its start time and text.
    found: BTreeMap<(Kind, String), (Tick, String)>,
    growth: Growth,
    pub(super) timings: PeerTimings,
}

impl Node {
    /// Evaluates the alerts and sends a health report to the other members.
    pub(super) fn health_tick(&mut self) {
        if !self.now.0.is_multiple_of(REPORT_TICKS) {
            return;
        }
        self.compare_with_source();
        self.judge_health();
        self.health.growth.note(self.now, self.applied.log_bytes);
        // The first cluster version has no health reports.
        if self.applied.cluster_version < Version::SECOND {
            return self.health.heard.clear();
        }
        let own = self.config.id;
        let members = self.members().iter().map(|member| member.id);
        let members: Vec<NodeId> = members.collect();
        // A non-member receives no reports.
        if self.role() == NodeRole::Outside {
            return self.health.heard.clear();
        }
        self.health.timings.keep(&members);
        self.judge_distance();
        let (heard, now) = (&mut self.health.heard, self.now);
        heard.retain(|id, _| members.contains(id));
        let others = members.iter().filter(|id| **id != own);
        for id in others.clone() {
            heard.entry(*id).or_insert((now, None));
        }
        let report = ControlMessage::Report(Box::new(self.report()), self.ping());
        self.say(&report, others.copied());
        self.call_the_missed();
        self.promote_caught_up();
    }

    /// Handles a member's health report.
    pub(super) fn hear_report(&mut self, from: NodeId, report: Report, ping: &Ping) {
        if let Some(heard) = self.health.heard.get_mut(&from) {
            let is_short = report.disk != DiskState::Ok;
            *heard = (self.now, Some(report));
            self.note_space(from, is_short);
            self.receive_ping(from, ping);
        }
    }

    /// Whether `id` is this node or a member that has reported recently.
    pub(super) fn is_heard(&self, id: NodeId) -> bool {
        let heard = self.health.heard.get(&id);
        let lately = |at: Tick| self.ms_since(at) <= UNREACHABLE_AFTER_MS;
        id == self.config.id || heard.is_some_and(|(at, report)| report.is_some() && lately(*at))
    }

    /// Returns a member's latest report.
    pub(super) fn report_of(&self, id: NodeId) -> Option<&Report> {
        self.health.heard.get(&id)?.1.as_ref()
    }

    /// Returns the recent reports of the other members, with their arrival times.
    pub(super) fn reports_of_others(&self) -> impl Iterator<Item = (Tick, &Report)> {
        let heard = self.health.heard.values();
        let lately = heard.filter(|(at, _)| self.ms_since(*at) <= UNREACHABLE_AFTER_MS);
        lately.filter_map(|(at, report)| Some((*at, report.as_ref()?)))
    }

    /// Whether another member has recently reported that it is serving.
    pub(super) fn is_serving(&self, member: NodeId) -> bool {
        self.health.heard.get(&member).is_some_and(|(at, report)| {
            self.ms_since(*at) <= UNREACHABLE_AFTER_MS
                && report.as_ref().is_some_and(|report| report.serving)
        })
    }

    /// Returns the reports of all members, including this node.
    pub(super) fn node_reports(&self) -> Vec<NodeReport> {
        let reports = self.members().iter().map(|member| {
            let (silent_ms, report) = match member.id == self.config.id {
                true => (0, Some(self.report())),
                false => match self.health.heard.get(&member.id) {
                    Some((at, report)) => (self.ms_since(*at), report.clone()),
                    None => (0, None),
                },
            };
            // Alerts are listed once for the whole cluster, not per node.
            let report = report.map(|report| Report {
                alerts: Vec::new(),
                ..report
            });
            NodeReport {
                node: member.id.0,
                address: member.address.clone(),
                silent_ms,
                round_trip_ms: self.round_trip_ms(member.id),
                report,
            }
        });
        reports.collect()
    }

    /// Returns all alerts in the cluster, most severe first.
    pub(super) fn alerts(&self) -> Vec<AlertStatus> {
        let mut all = self.own_alerts();
        for (id, (at, report)) in &self.health.heard {
            let for_ms = self.ms_since(*at);
            if for_ms <= UNREACHABLE_AFTER_MS || injected(Bug::SilenceNotFound) {
                all.extend(report.iter().flat_map(|report| report.alerts.clone()));
                continue;
            }
            let address = self.members().get(*id).map(|member| &member.address);
            let address = address.map_or("", String::as_str);
            all.push(Alert {
                kind: Kind::NodeUnreachable,
                node: id.0,
                for_ms,
                text: format!("node {id} ({address}) is not heard of"),
            });
        }
        all.extend(self.doubled());
        all.sort_by_key(|alert| (alert.kind.severity(), alert.kind, alert.node));
        // Every node reports a missing leader; list it only once.
        all.dedup_by(|a, b| a.kind == Kind::NoLeader && b.kind == Kind::NoLeader);
        all.into_iter().map(AlertStatus::from).collect()
    }

    /// Returns the number of members whose reports are tracked.
    pub(super) fn reports_heard(&self) -> usize {
        self.health.heard.len()
    }

    fn ms_since(&self, at: Tick) -> u64 {
        self.now.0.saturating_sub(at.0) * TICK_MS
    }
}
