//! Guarantee 7 of docs/internals/failover.md: the `before` hook succeeds before writes stop, and the `after`
//! hook of the same operation names the final source unless the operator has skipped it.

use std::collections::BTreeSet;

use kingbus_failover::{Hook, HookEvent};
use kingbus_log::state::intents::{Operation, Phase};

use crate::engine::Env;
use crate::models::fleet::ServerId;
use crate::oracles::Verdict;

const ORACLE: &str = "hooks_are_steps";

/// Each run is identified by its operation and target.
#[derive(Default)]
pub(crate) struct HookRuns {
    /// The `before` hooks that have succeeded.
    allowed: BTreeSet<(u64, ServerId)>,
    /// The latest `after` hook that has succeeded or was skipped, and the latest that has ended.
    announced: (u64, ServerId),
    attempted: (u64, ServerId),
}

impl HookRuns {
    pub(crate) fn ended(&mut self, hook: &Hook, is_ok: bool) -> Verdict {
        let run = (hook.operation, ServerId::at(&hook.to.host));
        if hook.event == HookEvent::Before && is_ok {
            self.allowed.insert(run);
        } else if hook.event == HookEvent::After && run.0 >= self.announced.0 {
            require!(self.allowed.contains(&run), "{hook:?} had no `before` hook");
            self.attempted = run;
            if is_ok {
                self.announced = run;
            }
        }
        Ok(())
    }

    pub(crate) fn skipped(&mut self, env: &mut Env<'_>) {
        env.probes.hit("excused_skipped_hook");
        self.announced = self.attempted;
    }

    pub(super) fn announced(&self) -> ServerId {
        self.announced.1
    }

    /// Falling back to the server that applications still know needs no hook.
    pub(crate) fn check_step(&self, operation: &Operation) -> Verdict {
        if operation.phase > Phase::Preparing && operation.to != operation.origin {
            let run = (operation.id, ServerId::at(&operation.to.host));
            require!(self.allowed.contains(&run), "{run:?} had no `before` hook");
        }
        Ok(())
    }

    pub(crate) fn check_promotion(&self, server: ServerId) -> Verdict {
        let is_allowed =
            server == ServerId::FIRST || self.allowed.iter().any(|(_, to)| *to == server);
        require!(is_allowed, "{server} is promoted without a `before` hook");
        Ok(())
    }
}
