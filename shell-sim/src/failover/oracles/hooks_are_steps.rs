//! Guarantee 7: the `before` hook succeeds before a promotion, and the `after` hook of the same
//! operation names the final source unless the operator has skipped it.

use std::collections::BTreeSet;

use kingbus_failover::{Hook, HookEvent};

use super::{World, name};

const ORACLE: &str = "hooks_are_steps";

/// The hook runs that have succeeded.
#[derive(Default)]
pub(super) struct Runs {
    /// The operation and the target of each `before` hook.
    allowed: BTreeSet<(u64, usize)>,
    /// Those of the `after` hook of the latest operation.
    announced: (u64, usize),
}

impl World {
    pub(in crate::failover) fn judge_hook(&mut self, hook: &Hook) {
        let run = (hook.operation, self.server_at(&hook.to.host));
        if hook.event == HookEvent::Before {
            self.oracles.servers[self.oracles.primary].operation_started();
        }
        let runs = &mut self.oracles.hooks;
        match hook.event {
            HookEvent::Before => drop(runs.allowed.insert(run)),
            HookEvent::After if !runs.allowed.contains(&run) => {
                self.fail(
                    ORACLE,
                    format!("{hook:?} follows no `before` hook of its operation"),
                );
            }
            HookEvent::After if run.0 >= runs.announced.0 => runs.announced = run,
            HookEvent::After | HookEvent::Fence | HookEvent::Promote => {}
        }
    }

    /// Falling back to the server that applications still know needs no hook.
    pub(super) fn before_hook_has_run(&mut self, promoted: usize) {
        let is_allowed = self
            .oracles
            .hooks
            .allowed
            .iter()
            .any(|(_, to)| *to == promoted);
        if !is_allowed && !self.oracles.servers[promoted].was_primary {
            self.fail(
                ORACLE,
                format!("{} is promoted without a `before` hook", name(promoted)),
            );
        }
    }

    pub(super) fn after_hook_has_run(&self) -> bool {
        self.oracles.hooks.announced.1 == self.oracles.primary || self.oracles.has_skipped_hook
    }
}
