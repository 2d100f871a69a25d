//! Keeps a run going after convergence, and checks that the nodes then do no work.

use std::collections::BTreeSet;

use kingbus_api::retention::Limits;
use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_log::state::index::IndexOp;
use kingbus_node::bounds::Bound;
use kingbus_node::io::{DiskEffect, Effect};

use crate::engine::{Env, PerNode, SimulatedNode, Workload};
use crate::oracles::{Verdict, has_settled, holds_nothing, uses_no_disk};

/// Requests and abandoned connections have timed out this long after convergence.
const SETTLED_US: u64 = 12_000_000;
/// How long idle nodes are observed.
const IDLE_US: u64 = 2_000_000;

#[derive(Default)]
pub(super) struct Idle {
    /// Each node's minimum queue usage while idle. The minimum ignores transient heartbeats.
    least: PerNode<Vec<Bound>>,
    /// The nodes that have written a checkpoint after their last entry since becoming idle.
    checkpointed: BTreeSet<usize>,
}

impl Workload for Idle {
    /// A request that is still in flight on a slow link would be mistaken for idle activity.
    fn may_end(&self, env: &Env<'_>) -> bool {
        env.stream.is_deleted || env.network.late_us > env.now_us || idle_us(env) >= IDLE_US
    }

    fn before_poll(&mut self, env: &mut Env<'_>) -> Verdict {
        if idle_us(env) == 0 {
            *self = Idle::default();
        }
        Ok(())
    }

    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        if idle_us(env) == 0 || !env.takes_part(node) {
            return Ok(());
        }
        let SimulatedNode { core, process, .. } = &env.nodes[node];
        // Nothing before a seal can be a torn tail, and a purge may have just been committed.
        let is_due = !process.is_sealed && !has_limits(env);
        has_settled(status, is_due.then_some(process.commit_written))?;
        let mut bounds = core.as_ref().expect("it runs").bounds().to_vec();
        for (bound, least) in bounds.iter_mut().zip(&self.least[node]) {
            bound.used = bound.used.min(least.used);
        }
        self.least[node] = bounds;
        if idle_us(env) < IDLE_US {
            return Ok(());
        }
        env.probes.hit("came_to_rest");
        holds_nothing(node, &self.least[node])
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        let Effect::Disk(effect) = effect else {
            return Ok(());
        };
        let is_checkpoint =
            matches!(effect, DiskEffect::Index(ops) if matches!(ops[..], [IndexOp::Checkpoint(_)]));
        if idle_us(env) == 0 || is_checkpoint && self.checkpointed.insert(node) {
            return Ok(());
        }
        uses_no_disk(node, effect, has_limits(env))
    }
}

/// Returns for how long all timeouts have been expired since convergence.
fn idle_us(env: &Env<'_>) -> u64 {
    env.timeline
        .converged_us
        .filter(|_| !env.stream.is_deleted)
        .map_or(0, |us| env.now_us.saturating_sub(us + SETTLED_US))
}

/// Whether retention limits may cause work on an idle cluster.
fn has_limits(env: &Env<'_>) -> bool {
    let agreed = env.oracles.commands.behind(Index(u64::MAX)).limits;
    let Limits {
        bytes,
        seconds,
        free_bytes,
        ..
    } = agreed.unwrap_or(env.settings.limits());
    bytes.or(seconds).is_some() || free_bytes.is_some() && env.was_short_of_space()
}
