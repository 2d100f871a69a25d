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

mod cdc;
mod growth;
mod panics;
pub(crate) mod replica_roster;
pub(crate) mod round_trip;
pub(crate) mod settings;
pub(crate) mod trailer;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kingbus_api::alert::{Alert, Kind};
use kingbus_api::report::{NodeReport, ReplicaReport, Report};
use kingbus_api::schema::SchemaReport;
use kingbus_api::states::NodeRole;
use kingbus_api::status::SourceStatus;
use kingbus_base::types::{NodeId, TICK_MS, Tick};
use kingbus_failover::Replica;
use kingbus_log::members::MEMBERS_MAX;
use kingbus_log::state::failover_state::Server;
use serde::Serialize;

use self::growth::Growth;
use self::replica_roster::{Census, ReplicaRoster};
use self::round_trip::{PeerTimings, Ping};
use crate::consensus::Consensus;
use crate::peers::Peers;
use crate::peers::control_message::ControlMessage;
use crate::state::{Effects, NodeState};
use crate::status::REPLICAS_REPORTED_MAX;

/// Interval between health reports, and between evaluations of the alerts.
const REPORT_TICKS: u64 = 1_000 / TICK_MS;

/// A member that has not reported for this long is considered unreachable.
const UNREACHABLE_AFTER_MS: u64 = 4_000;

/// Conditions that clear sooner than this, such as an election or a reconnect to the source, raise
/// no alert.
const ALERT_DELAY_MS: u64 = 2_000;

/// This node's view of its own health and that of the other members.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Health {
    /// Each member's last report and when it arrived, or when the member was added if it has not
    /// reported yet.
    reports: BTreeMap<NodeId, (Tick, Option<Report>)>,
    /// The nodes that have reported since the last health tick although they are not tracked.
    untracked: BTreeSet<NodeId>,
    /// This node's alert conditions, each with its start time and text.
    conditions: BTreeMap<(Kind, String), (Tick, String)>,
    growth: Growth,
    timings: PeerTimings,
    settings: settings::SettingsCheck,
    pub(crate) roster: ReplicaRoster,
    /// A gap in the archive from before the cluster version could store one.
    pub(crate) archive_gap: Option<String>,
    /// The latest report of a leader's schema tracker.
    pub(crate) schema: Option<Box<SchemaReport>>,
    pub(crate) schema_near_limit: Option<String>,
    pub(crate) cdc: cdc::CdcHealth,
    pub(crate) panics: panics::Panics,
    /// Why archiving is failing, if this node is the leader.
    archive_error: Option<String>,
    /// The archived objects that are lost or corrupt.
    archive_corruption: Option<String>,
    /// The archiver's latest report on the backups.
    pub(crate) backup_alerts: Vec<(Kind, String)>,
    pub(crate) password_expiry: Option<String>,
    pub(crate) certificate_problems: Vec<(Server, String)>,
    pub(crate) certificate_expiries: Vec<(Server, String)>,
}

impl Health {
    /// Whether the alerts are evaluated and a report is sent at this tick.
    pub(crate) fn is_due(now: Tick) -> bool {
        now.0.is_multiple_of(REPORT_TICKS)
    }

    pub(crate) fn archive_error(&self) -> Option<&str> {
        self.archive_error.as_deref()
    }

    pub(crate) fn archive_corruption(&self) -> Option<&str> {
        self.archive_corruption.as_deref()
    }

    pub(crate) fn set_archive_corruption(&mut self, text: Option<String>) {
        self.archive_corruption = text;
    }

    pub(crate) fn set_archive_error(&mut self, error: Option<String>) {
        self.archive_error = error;
    }

    /// Returns the number of members whose round-trip times are tracked.
    pub(crate) fn timings_tracked(&self) -> usize {
        self.timings.known()
    }

    /// Returns the source status most recently reported by another leader, and when it arrived.
    pub(crate) fn reported_source(&self) -> Option<(Tick, &SourceStatus)> {
        let others = self.reports.values();
        let reported =
            others.filter_map(|(at, report)| Some((*at, report.as_ref()?.source.as_ref()?)));
        reported.max_by_key(|(at, _)| *at)
    }

    /// Records the current alert conditions and when each one started, and samples the log size.
    pub(crate) fn update_alerts(
        &mut self,
        node: &NodeState,
        conditions: Vec<(Kind, String, String)>,
    ) {
        let now = node.now;
        let mut before = std::mem::take(&mut self.conditions);
        let conditions = conditions.into_iter().map(|(kind, about, text)| {
            let key = (kind, about);
            let since = before.remove(&key).map_or(now, |(since, _)| since);
            (key, (since, text))
        });
        self.conditions = conditions.collect();
        self.growth.note(now, node.applied.log_bytes);
    }

    /// Updates the roster from `own`, the clients of this node, and from the recent reports.
    /// Returns the clients that are database servers, as far as that shows.
    pub(crate) fn update_roster(
        &mut self,
        node: &NodeState,
        has_leader: bool,
        own: &[ReplicaReport],
    ) -> Vec<Replica> {
        let others = self.reports.iter().filter_map(|(id, (at, report))| {
            let report = report.as_ref()?;
            (node.ms_since(*at) <= UNREACHABLE_AFTER_MS).then_some((*id, &report.replicas[..]))
        });
        let identity = node.applied.catalog.identity.as_ref();
        let mut census = Census {
            clients: Vec::new(),
            is_complete: true,
            has_leader,
            is_mariadb: node.applied.catalog.flavor().is_mariadb(),
            source_uuid: identity.map(|source| source.server_uuid.to_string()),
            current_file: node
                .applied
                .file
                .as_ref()
                .map(|file| (&*file.name, file.first)),
        };
        for (id, clients) in std::iter::once((node.config.id, own)).chain(others) {
            census.is_complete &= clients.len() < REPLICAS_REPORTED_MAX;
            census
                .clients
                .extend(clients.iter().map(|client| (id.0, client)));
        }
        self.roster.update(&census);
        let servers = census
            .clients
            .iter()
            .filter(|(_, one)| one.uuid.is_some() || census.is_mariadb);
        let replica = |(_, one): &(u64, &ReplicaReport)| Replica {
            server_id: one.server_id,
            uuid: one.uuid.as_ref().and_then(|uuid| uuid.parse().ok()),
            client: one.client.clone(),
        };
        servers.map(replica).collect()
    }

    /// Sends the disconnected replicas to the other members, if this node is the leader.
    pub(crate) fn announce_roster(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        peers: &Peers,
        out: &mut Effects,
    ) {
        if consensus.is_leader()
            && let Some(entries) = self.roster.announcement()
        {
            let message = ControlMessage::DisconnectedReplicas(entries);
            peers.send_control(node, consensus, out, &message, self.reports.keys().copied());
        }
    }

    /// On the leader, sends the report of a background task to the other nodes.
    pub(crate) fn announce(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        peers: &Peers,
        out: &mut Effects,
        message: &ControlMessage,
    ) {
        if consensus.is_leader() {
            peers.send_control(node, consensus, out, message, self.reports.keys().copied());
        }
    }

    /// Starts and stops tracking nodes to match the membership. Returns whether this node exchanges
    /// reports. A non-member does not, nor does a node with an empty log, which may have been wiped.
    pub(crate) fn track_members(&mut self, node: &NodeState, role: NodeRole) -> bool {
        self.untracked.clear();
        if node.applied.members.is_empty() || role == NodeRole::Outside {
            self.reports.clear();
            return false;
        }
        let members: Vec<NodeId> = node.members().iter().map(|member| member.id).collect();
        self.timings.keep(&members);
        self.reports.retain(|id, _| members.contains(id));
        for id in members.into_iter().filter(|id| *id != node.config.id) {
            self.reports.entry(id).or_insert((node.now, None));
        }
        true
    }

    /// Sends this node's report to the other members.
    pub(crate) fn send_report(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        peers: &Peers,
        out: &mut Effects,
        report: Report,
    ) {
        let payload = self.encode_report(node, report);
        peers.send_encoded(node, consensus, out, payload, self.reports.keys().copied());
    }

    /// Sends the report of a node that is still joining. Its membership is out of date, so it tracks no
    /// one, and answers the nodes that report to it.
    pub(crate) fn answer_reports(
        &mut self,
        node: &NodeState,
        consensus: &Consensus,
        peers: &Peers,
        out: &mut Effects,
        mut report: Report,
    ) {
        self.reports.clear();
        let members = std::mem::take(&mut self.untracked);
        // It must not be promoted before it knows that it is a member.
        report.checked = false;
        if !node.applied.members.is_empty() {
            let payload = self.encode_report(node, report);
            peers.send_encoded(node, consensus, out, payload, members);
        }
    }

    fn encode_report(&self, node: &NodeState, mut report: Report) -> Bytes {
        let trailer = trailer::take(&mut report);
        let mut payload = ControlMessage::Report(Box::new(report), self.ping(node))
            .encode()
            .to_vec();
        payload.extend(trailer);
        payload.into()
    }

    /// Estimates the seconds until the log has grown by `bytes`.
    pub(crate) fn seconds_until_grown(&self, node: &NodeState, bytes: u64) -> Option<u64> {
        self.growth
            .seconds_until_grown(node.now, node.applied.log_bytes, bytes)
    }

    /// Returns this node's alerts whose condition has lasted long enough to be reported.
    pub(crate) fn own_alerts(&self, node: &NodeState) -> Vec<Alert> {
        let conditions = self.conditions.iter();
        let holds = |since: Tick| since.after_ms(ALERT_DELAY_MS) <= node.now;
        let due = conditions.filter(|(_, (since, _))| holds(*since));
        let alerts = due.map(|((kind, _), (since, text))| Alert {
            kind: *kind,
            node: match kind.is_cluster_wide() {
                true => 0,
                false => node.config.id.0,
            },
            for_ms: node.ms_since(*since),
            text: text.clone(),
        });
        alerts.collect()
    }

    /// Records a health report. Returns false if its sender is not tracked as a member.
    pub(crate) fn record_report(
        &mut self,
        node: &NodeState,
        from: NodeId,
        report: Report,
        ping: &Ping,
    ) -> bool {
        let Some(last) = self.reports.get_mut(&from) else {
            if self.untracked.len() < MEMBERS_MAX {
                self.untracked.insert(from);
            }
            return false;
        };
        *last = (node.now, Some(report));
        self.receive_ping(node, from, ping);
        true
    }

    /// Whether `id` is this node or a member that has reported recently.
    pub(crate) fn is_reachable(&self, node: &NodeState, id: NodeId) -> bool {
        let last = self.reports.get(&id);
        let recent = |at: Tick| node.ms_since(at) <= UNREACHABLE_AFTER_MS;
        id == node.config.id || last.is_some_and(|(at, report)| report.is_some() && recent(*at))
    }

    /// Whether a member is reachable and can trust its log.
    pub(crate) fn is_intact(&self, node: &NodeState, id: NodeId) -> bool {
        self.is_reachable(node, id)
            && self
                .report_of(id)
                .is_none_or(|report| report.role != NodeRole::Corrupt)
    }

    /// Returns a member's latest report.
    pub(crate) fn report_of(&self, id: NodeId) -> Option<&Report> {
        self.reports.get(&id)?.1.as_ref()
    }

    /// Returns the recent reports of the other members, with their arrival times.
    pub(crate) fn reports_of_others<'a>(
        &'a self,
        node: &'a NodeState,
    ) -> impl Iterator<Item = (Tick, &'a Report)> {
        let reports = self.reports.values();
        let recent = reports.filter(|(at, _)| node.ms_since(*at) <= UNREACHABLE_AFTER_MS);
        recent.filter_map(|(at, report)| Some((*at, report.as_ref()?)))
    }

    /// Whether another member has recently reported that it is serving.
    pub(crate) fn is_serving(&self, node: &NodeState, member: NodeId) -> bool {
        self.reports.get(&member).is_some_and(|(at, report)| {
            node.ms_since(*at) <= UNREACHABLE_AFTER_MS
                && report.as_ref().is_some_and(|report| report.serving)
        })
    }

    /// Returns the reports of all members, including `own`, the report of this node.
    pub(crate) fn node_reports(&self, node: &NodeState, own: Report) -> Vec<NodeReport> {
        let reports = node.members().iter().map(|member| {
            let (silent_ms, report) = match member.id == node.config.id {
                true => (0, Some(own.clone())),
                false => match self.reports.get(&member.id) {
                    Some((at, report)) => (node.ms_since(*at), report.clone()),
                    None => (0, None),
                },
            };
            let report = report.map(|report| Report {
                // Alerts are listed once for the whole cluster, not per node.
                alerts: Vec::new(),
                serving: report.serving && silent_ms <= UNREACHABLE_AFTER_MS,
                // An unreachable leader's last word says nothing about the source now.
                source: report.source.filter(|_| silent_ms <= UNREACHABLE_AFTER_MS),
                candidates: if silent_ms <= UNREACHABLE_AFTER_MS {
                    report.candidates
                } else {
                    Vec::new()
                },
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

    /// Describes how many voters are up, and what that means for quorum.
    fn quorum_margin(&self, node: &NodeState) -> String {
        let is_down = |id: &NodeId| {
            let last = self.reports.get(id);
            last.is_some_and(|(at, _)| node.ms_since(*at) > UNREACHABLE_AFTER_MS)
        };
        let voters = node.members().voters().count();
        let up = voters - node.members().voters().filter(is_down).count();
        let margin = match up.checked_sub(voters / 2 + 1) {
            None => "quorum is lost",
            Some(0) => "one more failure loses quorum",
            Some(_) => "quorum survives another failure",
        };
        format!("{up} of {voters} voters are up; {margin}")
    }

    /// Returns all alerts in the cluster: blocked commits first, and then by severity.
    pub(crate) fn alerts(&self, node: &NodeState, consensus: &Consensus) -> Vec<Alert> {
        let mut all = self.own_alerts(node);
        let has_leader = consensus.leader().is_some()
            && node.disk.corrupt.is_none()
            && all.iter().all(|alert| alert.kind != Kind::NoLeader);
        for (id, (at, report)) in &self.reports {
            let for_ms = node.ms_since(*at);
            if for_ms <= UNREACHABLE_AFTER_MS {
                let mut alerts = report
                    .as_ref()
                    .map_or_else(Vec::new, |report| report.alerts.clone());
                if has_leader {
                    narrow_to_member(*id, &mut alerts);
                }
                all.append(&mut alerts);
                continue;
            }
            let address = node.members().get(*id).map(|member| &member.address);
            let address = address.map_or("", String::as_str);
            all.push(Alert {
                kind: Kind::NodeUnreachable,
                node: id.0,
                for_ms,
                text: format!(
                    "Node {id} ({address}) is unreachable. {}",
                    self.quorum_margin(node)
                ),
            });
        }
        all.extend(self.duplicate_alerts(node));
        all.sort_by_key(|alert| {
            let kind = alert.kind;
            (
                kind != Kind::CommitsBlocked,
                kind.severity(),
                kind,
                alert.node,
            )
        });
        // Every node reports these; list them only once.
        let shared = [Kind::NoLeader, Kind::CommitsBlocked, Kind::OlderVersion];
        all.dedup_by(|a, b| a.kind == b.kind && shared.contains(&a.kind));
        all
    }

    /// Returns the number of members whose reports are tracked.
    pub(crate) fn reports_tracked(&self) -> usize {
        self.reports.len()
    }
}

/// Rewrites the alerts of a member that has no leader although there is one. Only that member is affected:
/// quorum is not lost, and commits are not blocked.
fn narrow_to_member(id: NodeId, alerts: &mut Vec<Alert>) {
    if let Some(alert) = alerts.iter_mut().find(|alert| alert.kind == Kind::NoLeader) {
        alert.kind = Kind::NotServing;
        alert.node = id.0;
        alert.text = format!("Node {id} has no contact with the leader, and receives no binlog");
        alerts.retain(|alert| alert.kind != Kind::CommitsBlocked);
    }
}
