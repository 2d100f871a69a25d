//! Checks quiet periods: an undisturbed quorum during the fault phase, and the idle cluster after
//! convergence.

use kingbus_api::retention::Limits;
use kingbus_base::types::{Index, NodeId};
use kingbus_base::version::Version;
use kingbus_log::members::Role;
use kingbus_log::state::index::IndexOp;
use kingbus_node::bounds::Bound;
use kingbus_node::io::DiskEffect;

use super::World;
use super::corruption::LOSS_PPM_MAX;
use crate::oracles::{Violation, holds_nothing, uses_no_disk};

/// Requests and abandoned connections have timed out this long after convergence.
const SETTLED_US: u64 = 12_000_000;

/// How long idle nodes are observed.
const IDLE_US: u64 = 2_000_000;

/// If reading an index row takes longer than this, a lagging voter can stall the quorum for many
/// seconds.
const ROW_US_MAX: u64 = 100_000;

/// The state of the idle phase after convergence.
pub(super) struct IdlePhase {
    since_us: u64,
    /// Each node's minimum queue usage while idle. The minimum ignores transient heartbeats.
    least: Vec<Vec<Bound>>,
    /// The nodes that have written a checkpoint after their last entry since becoming idle.
    checkpointed: Vec<usize>,
}

impl World {
    pub(super) fn watch_quorum(&mut self) -> Result<(), Violation> {
        let well = self.well_quorum().unwrap_or_default();
        self.probes.hit_if(
            !well.is_empty() && well.len() < self.hosts.len(),
            "majority_goes_on_without_the_rest",
        );
        let (hosts, oracles) = (&self.hosts, &self.oracles);
        let refuses = |node: usize| {
            let member = oracles.members.last().get(NodeId(node as u64 + 1));
            // At a learner's rate, a few long entries take many seconds.
            let is_learner = member.is_some_and(|member| member.role == Role::Learner);
            let slack = if is_learner { 0 } else { 20 };
            let is_current = oracles
                .state
                .last()
                .is_some_and(|(last, _)| last.0 <= hosts[node].applied + slack);
            member.is_some()
                && is_current
                && !oracles.history.files.is_empty()
                && !hosts[node].serves
                // On a slow link, a node may rightly lag too much to serve.
                && self.schedule.settings.link_kib_s == 0
                && !oracles
                    .commands
                    .behind(Index(hosts[node].applied))
                    .has_stood_down
        };
        let well = well
            .into_iter()
            .map(|node| (node, hosts[node].life))
            .collect();
        self.calm
            .watch(self.now_us, well, |node| hosts[node].leads, refuses)
    }

    /// Returns the participating nodes if all are healthy and they form a quorum in every
    /// configuration that they know.
    fn well_quorum(&self) -> Option<Vec<usize>> {
        let (all, members) = (0..self.hosts.len(), &self.oracles.members);
        let takes_part = |node: &usize| {
            let host = &self.hosts[*node];
            let is_heard = all
                .clone()
                .any(|to| to != *node && !self.network.is_cut((*node, to)));
            host.node.is_some()
                && host.paused == 0
                && !host.corrupt
                && !host.wiped
                && (is_heard || all.len() == 1)
        };
        let nodes: Vec<usize> = all.clone().filter(takes_part).collect();
        let ids: Vec<NodeId> = nodes.iter().map(|node| NodeId(*node as u64 + 1)).collect();
        let is_healthy = |node: &usize| {
            let (host, known) = (&self.hosts[*node], members.of(*node));
            let is_reached = nodes.iter().all(|to| !self.network.is_cut((*node, *to)));
            let reads =
                host.supported_version == Version::LAST || self.oracles.history.is_first_version();
            host.is_healthy()
                && host.low_disk.is_none()
                && is_reached
                && reads
                && (known.is_empty() || known.is_quorum(&ids))
        };
        let settings = &self.schedule.settings;
        let carries = settings.loss_ppm <= LOSS_PPM_MAX && settings.tail_ppm == 0;
        let has_quorum = members.have_begun() && members.last().is_quorum(&ids);
        let catches_up = settings.read_us_max / settings.read_rows_max.max(1) <= ROW_US_MAX;
        (carries && catches_up && has_quorum && nodes.iter().all(is_healthy)).then_some(nodes)
    }

    /// Runs the idle checks after convergence. Returns whether the run may end.
    pub(super) fn check_idle(&mut self) -> Result<bool, Violation> {
        // A request still in flight on a slow link would be mistaken for idle activity when it
        // arrives.
        if self.schedule.settings.rests == 0 || self.network.late_us > self.now_us {
            return Ok(true);
        }
        let (since_us, least) = (self.now_us, vec![Vec::new(); self.hosts.len()]);
        let rest = self.rest.get_or_insert(IdlePhase {
            since_us,
            least,
            checkpointed: Vec::new(),
        });
        let Some(idle_us) = self.now_us.checked_sub(rest.since_us + SETTLED_US) else {
            return Ok(false);
        };
        for (node, (host, least)) in self.hosts.iter().zip(&mut rest.least).enumerate() {
            let is_member = self
                .oracles
                .members
                .last()
                .get(NodeId(node as u64 + 1))
                .is_some();
            let Some(running) = host.node.as_ref().filter(|_| is_member && !host.given_up) else {
                continue;
            };
            let mut now = running.bounds().to_vec();
            now.iter_mut()
                .zip(&*least)
                .for_each(|(now, least)| now.used = now.used.min(least.used));
            *least = now;
            if idle_us >= IDLE_US {
                self.probes.hit("came_to_rest");
                holds_nothing(node, least)?;
            }
        }
        Ok(idle_us >= IDLE_US)
    }

    /// Whether the cluster has converged and all timeouts have since expired.
    pub(super) fn is_idle(&self) -> bool {
        let rest = self.rest.as_ref();
        rest.is_some_and(|rest| rest.since_us + SETTLED_US < self.now_us)
    }

    /// Whether retention limits may cause work on an idle cluster.
    pub(super) fn has_limits(&self) -> bool {
        let agreed = self.oracles.commands.behind(Index(u64::MAX)).limits;
        let Limits {
            bytes,
            seconds,
            free_bytes,
            ..
        } = agreed.unwrap_or(self.schedule.limits());
        bytes.or(seconds).is_some() || free_bytes.is_some() && self.was_short_of_space()
    }

    pub(super) fn check_idle_disk_use(
        &mut self,
        node: usize,
        effect: &DiskEffect,
    ) -> Result<(), Violation> {
        let is_idle = self.is_idle();
        match &mut self.rest {
            Some(rest) if is_idle => {
                let is_checkpoint = matches!(effect, DiskEffect::Index(ops)
                    if matches!(ops[..], [IndexOp::Checkpoint(_)]));
                if is_checkpoint && !rest.checkpointed.contains(&node) {
                    rest.checkpointed.push(node);
                    return Ok(());
                }
                uses_no_disk(node, effect, self.has_limits())
            }
            Some(_) | None => Ok(()),
        }
    }
}
