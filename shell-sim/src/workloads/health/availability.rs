//! Checks that a healthy quorum has a leader and serves, and that stale nodes do not.

use kingbus_base::types::{Index, NodeId};
use kingbus_log::members::Role;

use crate::engine::{Env, PerNode, WATCH_US, Workload, node_id, node_index};
use crate::oracles::{
    Backlog, Lag, QuorumAvailability, Verdict, check_serves_while_fresh,
    check_stuck_leader_transfers,
};

/// If reading an index row takes longer than this, a lagging voter can stall the quorum for many
/// seconds.
const ROW_US_MAX: u64 = 100_000;

#[derive(Default)]
pub(super) struct Availability {
    quorum: QuorumAvailability,
    lags: PerNode<Lag>,
    /// The entries that other nodes need before they can take over from a leader's hung disk.
    backlogs: PerNode<Backlog>,
}

impl Workload for Availability {
    fn on_stop(&mut self, _: &mut Env<'_>, node: usize) {
        self.lags[node] = Lag::default();
        self.backlogs[node] = Backlog::default();
    }

    fn before_status(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        self.check_freshness(env, node)?;
        self.check_stuck_leader(env, node)
    }

    fn after_poll(&mut self, env: &mut Env<'_>) -> Verdict {
        if env.timeline.struck_us + WATCH_US > env.now_us {
            self.quorum = QuorumAvailability::default();
        }
        let healthy = healthy_quorum(env).unwrap_or_default();
        env.probes.hit_if(
            !healthy.is_empty() && healthy.len() < env.machines.len(),
            "majority_goes_on_without_the_rest",
        );
        let Env { nodes, oracles, .. } = &*env;
        let refuses = |node: usize| {
            let member = oracles.members.last().get(node_id(node));
            // At a learner's rate, a few long entries take many seconds.
            let is_learner = member.is_some_and(|member| member.role == Role::Learner);
            let slack = if is_learner { 0 } else { 20 };
            let is_current = oracles
                .state
                .last()
                .is_some_and(|(last, _)| last.0 <= nodes[node].reported.applied + slack);
            member.is_some()
                && is_current
                && !oracles.history.files.is_empty()
                && !nodes[node].process.serves
                // On a slow link, a node may rightly lag too much to serve.
                && env.settings.link_kib_s == 0
                && !oracles
                    .commands
                    .behind(Index(nodes[node].reported.applied))
                    .has_stood_down
        };
        let healthy = healthy
            .into_iter()
            .map(|node| (node, nodes[node].life))
            .collect();
        self.quorum.watch(
            env.now_us,
            healthy,
            |node| nodes[node].reported.leads,
            refuses,
        )
    }
}

impl Availability {
    fn check_freshness(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        let alone = env.oracles.members.is_alone(node);
        let has_clock = env.machine(node).stopped == 0;
        let member = &mut env.nodes[node];
        if alone {
            // A node that has just stopped being the sole voter has not heard from the others yet.
            member.process.heard_us = env.now_us;
        }
        let settings = env.settings;
        let serves = member.process.serves && has_clock && !alone && settings.serves_alone == 0;
        // Over a slow link, a node keeps serving while it has every stored transaction.
        let is_complete =
            settings.link_kib_s > 0 && member.reported.executed == *env.oracles.history.executed();
        // After a long delay, the leader's commit index is itself out of date when it arrives.
        let must_be_current = serves
            && !is_complete
            && !member.reported.leads
            && member.process.heard_late_us + WATCH_US < env.now_us;
        let indexes = (
            Index(member.reported.applied),
            env.oracles.state.last().unwrap_or_default().0,
        );
        self.lags[node].check(node, member.process.ticks, indexes, must_be_current)?;
        if serves {
            check_serves_while_fresh(node, env.now_us, member.process.heard_us)
        } else {
            Ok(())
        }
    }

    /// Checks that a leader with a hung disk transfers leadership, provided that the other nodes
    /// are healthy and undisturbed.
    fn check_stuck_leader(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        let member = &env.nodes[node];
        let stuck = member.disk.stuck > 0 && member.disk.is_syncing() && member.reported.leads;
        if !stuck
            || !env.machine(node).is_prompt()
            || !env.oracles.members.can_do_without(node)
            || env.oracles.elections.leader() != Some(node)
        {
            return Ok(());
        }
        let is_fit = |other: usize| env.is_healthy(other) && env.nodes[other].low_disk.is_none();
        let mut others = env
            .oracles
            .members
            .of(node)
            .iter()
            .map(|other| node_index(other.id))
            .filter(|other| *other != node);
        if env.is_lossy() || !env.is_fully_connected() || !others.all(is_fit) {
            return Ok(());
        }
        let mut since_us = member.process.syncing_us.max(env.timeline.disturbed_us);
        if env.settings.link_kib_s > 0 {
            let members = env.oracles.members.of(node);
            let voters = members.voters().map(|id| id.0 as usize - 1);
            let others = voters.filter(|other| *other != node);
            let furthest = others.map(|other| env.nodes[other].reported.last).max();

            since_us = self.backlogs[node].deadline_start(
                env.now_us,
                since_us,
                member.reported.last,
                furthest.unwrap_or(0),
            );
        }
        check_stuck_leader_transfers(node, env.now_us, since_us)
    }
}

/// Returns the participating nodes if all are healthy and they form a quorum in every
/// configuration that they know.
fn healthy_quorum(env: &Env<'_>) -> Option<Vec<usize>> {
    let all = env
        .nodes
        .indexes()
        .filter(|node| !env.nodes[*node].is_absent);
    let members = &env.oracles.members;
    let takes_part = |node: &usize| {
        let member = &env.nodes[*node];
        let is_heard = all.clone().any(|to| to != *node && !env.is_cut(*node, to));
        env.is_awake(*node)
            && !member.corrupt
            && !member.wiped
            && (is_heard || all.clone().count() == 1)
    };
    let nodes: Vec<usize> = all.clone().filter(takes_part).collect();
    let ids: Vec<NodeId> = nodes.iter().map(|node| node_id(*node)).collect();
    let is_healthy = |node: &usize| {
        let member = &env.nodes[*node];
        let known = members.of(*node);
        let is_reached = nodes.iter().all(|to| !env.is_cut(*node, *to));
        let reads = member.supported_version >= env.oracles.history.version();
        env.is_healthy(*node)
            && member.low_disk.is_none()
            && is_reached
            && reads
            && (known.is_empty() || known.is_quorum(&ids))
    };
    let settings = env.settings;
    let carries = !env.is_lossy()
        && (settings.tail_ppm == 0 || env.timeline.unreliable_us + WATCH_US < env.now_us);
    let has_quorum = members.have_begun() && members.last().is_quorum(&ids);
    let catches_up = settings.read_us_max / settings.read_rows_max.max(1) <= ROW_US_MAX;
    (carries && catches_up && has_quorum && nodes.iter().all(is_healthy)).then_some(nodes)
}
