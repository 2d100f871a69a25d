//! Checks each node's status and alerts against its inputs and behavior.

use std::collections::BTreeMap;

use kingbus_api::alert::{AlertStatus, Kind};
use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_base::types::NodeId;
use kingbus_log::state::index::Content;
use kingbus_node::io::Effect;

use crate::engine::{AppliedEntry, Env, PerNode, SimulatedNode, Workload, node_id, node_index};
use crate::oracles::{
    NodeReport, Observed, Verdict, an_unreachable_node_is_reported, check_wrong_positions,
    node_lag, the_status_is_accurate,
};
use crate::workloads::failover;

/// A node counts as lagging far behind when another has applied this many more entries.
const FAR_BEHIND: u64 = 100;

/// The alerts that persist in a healthy run: an identity mismatch stays raised for minutes, the replicas have
/// errant GTIDs or have stopped for good, no candidate exists, not every binlog file can be purged, and only
/// the next transaction shows that a source has resumed semi-sync.
const LASTING_ALERTS: [Kind; 6] = [
    Kind::IdentityMismatch,
    Kind::ErrantGtids,
    Kind::ReplicaDisconnected,
    Kind::PurgeBlocked,
    Kind::NoUsableCandidate,
    Kind::SourceDoesNotWait,
];

#[derive(Default)]
pub(super) struct Reports {
    nodes: PerNode<NodeView>,
}

#[derive(Default)]
struct NodeView {
    /// For each member, the time since which this node has expected its health reports.
    known_us: BTreeMap<u64, u64>,
    /// Its alerts, except the lasting ones.
    alerts: Vec<String>,
}

impl Workload for Reports {
    fn before_poll(&mut self, env: &mut Env<'_>) -> Verdict {
        for node in env
            .nodes
            .indexes()
            .filter(|node| !env.machine(*node).is_prompt())
        {
            self.nodes[node].known_us.clear();
        }
        Ok(())
    }

    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.nodes[node].known_us.clear();
    }

    fn on_effect(&mut self, _: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        // A member may leave and rejoin between two polls.
        if let Effect::Members(members) = effect {
            self.nodes[node]
                .known_us
                .retain(|id, _| members.get(NodeId(*id)).is_some());
        }
        Ok(())
    }

    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        if let Content::Chunk(chunk) = &entry.row.content
            && chunk.commits.1 > 0
        {
            let process = &mut env.nodes[entry.node].process;
            process.last_commit = Some((chunk.commits.1, process.ticks));
        }
        Ok(())
    }

    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        let was_short_of_space = env.was_short_of_space();
        let SimulatedNode {
            process,
            disk,
            link,
            ..
        } = &mut env.nodes[node];
        process.requests.watch(node, process.ticks)?;
        process
            .shell
            .is_told(status, &env.oracles.history.accounts)?;
        let last_commit = process
            .last_commit
            .map(|(us, tick)| (us, process.ticks - tick));
        let seen = Observed {
            serves: process.serves,
            is_full: disk.full,
            was_short_of_space,
            link: link.as_ref(),
            last_commit,
        };
        the_status_is_accurate(status, &seen, env.oracles)?;
        if status.serving {
            check_wrong_positions(status, &env.oracles.history)?;
        }
        probe_status(env, node, status);
        self.nodes[node].check_alerts(env, status)
    }

    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        let reports = env.nodes.iter().map(|(node, member)| NodeReport {
            id: node_id(node),
            executed: &member.reported.executed,
            applied: member.reported.applied,
            greeting: &member.process.greeting,
            given_up: member.reported.has_given_up,
            cluster_version: member.reported.cluster_version,
            alerts: &self.nodes[node].alerts,
        });
        let primary = env.servers.hosts.get(env.servers.primary.0);
        let source = primary
            .is_none_or(|host| host.mysql.is_up())
            .then(|| env.sources.primary());
        node_lag(source, env.oracles, reports).or_else(|| pending_answer(env))
    }
}

impl NodeView {
    fn check_alerts(&mut self, env: &mut Env<'_>, status: &Status) -> Verdict {
        let is_lasting = |alert: &AlertStatus| {
            LASTING_ALERTS.iter().any(|kind| alert.name == kind.name())
                || alert.name == Kind::VotersMissing.name() && env.oracles.members.has_shrunk()
        };
        self.alerts = status
            .alerts
            .iter()
            .filter(|alert| !is_lasting(alert) && !failover::explains_alert(env, alert))
            .map(|alert| alert.text.clone())
            .collect();
        env.oracles
            .slow_commits
            .watch(env.now_us, &status.alerts, env.oracles.members.last())?;
        env.oracles.steady.watch(env.now_us, &self.alerts)?;
        // No health reports are sent to a removed node. A joining or empty one does not know the members yet.
        let is_joining = status.role == NodeRole::Learner
            && status.members.iter().all(|one| one.node != status.node);
        let is_empty = !env.oracles.members.has_begun_at(status.applied);
        let gets_reports = !is_empty && status.role != NodeRole::Outside && !is_joining;
        let known = status
            .nodes
            .iter()
            .filter(|_| gets_reports)
            .map(|member| member.node);
        self.known_us = known
            .map(|id| (id, *self.known_us.get(&id).unwrap_or(&env.now_us)))
            .collect();
        // The node may have been removed and added again between two polls.
        let removed_us = env.nodes[node_index(NodeId(status.node))]
            .process
            .removed_us;
        let silent = self.known_us.iter().filter_map(|(id, known_us)| {
            let since_us = env.nodes[node_index(NodeId(*id))].impaired.silent_us?;
            Some((*id, since_us.max(*known_us).max(removed_us)))
        });
        an_unreachable_node_is_reported(status, env.now_us, silent)
    }
}

fn probe_status(env: &mut Env<'_>, node: usize, status: &Status) {
    let old = env
        .nodes
        .iter()
        .any(|(node, member)| member.reported.leads && !env.is_leader(node));
    let furthest = env
        .nodes
        .values()
        .map(|member| member.reported.applied)
        .max();
    let behind = furthest.unwrap_or(0).saturating_sub(status.applied);
    let probes = &mut env.probes;
    for alert in &status.alerts {
        probes.hit_if(
            alert.name == Kind::NodeUnreachable.name(),
            "silent_node_found",
        );
        let name = Kind::ALL
            .into_iter()
            .map(Kind::name)
            .find(|name| *name == alert.name);
        name.into_iter().for_each(|name| probes.hit(name));
    }
    let is_lone = env.oracles.members.last().voters().count() == 1;
    probes.hit_if(
        is_lone && env.oracles.members.is_learner(node),
        "lone_voter_has_a_learner",
    );
    probes.hit_if(old, "deposed_leader_does_not_know");
    probes.hit_if(behind >= FAR_BEHIND, "node_far_behind");
    probes.hit_if(env.oracles.history.files.replaced > 0, "file_replaced");
}

fn pending_answer(env: &Env<'_>) -> Option<String> {
    let mut members = env.nodes.indexes().filter(|node| env.takes_part(*node));
    members.find_map(|node| {
        let request = env.nodes[node].process.requests.open()?;
        Some(format!("node {} does not answer {request:?}", node + 1))
    })
}
