//! Checks the rules of order in docs/internals/failover.md when a step is taken, because breaking one does
//! harm only after a second fault.

use kingbus_api::failover::Fence;
use kingbus_failover::{Task, TaskResult};
use kingbus_mysql::Action;

use super::{Facts, PerServer};
use crate::engine::Env;
use crate::models::fleet::{APPLICATION, Host, ServerId};
use crate::oracles::Verdict;
use crate::workloads::failover::FENCE_HOOK;

const ORACLE: &str = "steps_are_in_order";

/// A leader's latest observation of each server.
#[derive(Default)]
pub(crate) struct Observations(PerServer<Seen>);

/// The flags are cleared by a visit that fails.
#[derive(Default)]
struct Seen {
    began_us: u64,
    is_writable: bool,
    /// Whether a session held the lock of a change.
    is_locked: bool,
}

impl Observations {
    pub(crate) fn record(&mut self, server: ServerId, began_us: u64, result: &TaskResult) {
        let latest = &mut self.0[server.0];
        latest.is_writable = false;
        latest.is_locked = false;
        if let TaskResult::Visited(visit) = result
            && let Ok(seen) = &visit.observed
        {
            *latest = Seen {
                began_us,
                is_writable: seen.is_writable(),
                is_locked: seen.lock_holder.is_some(),
            };
        }
    }

    pub(super) fn began_us(&self, server: ServerId) -> u64 {
        self.0[server.0].began_us
    }

    pub(crate) fn check_task(
        &self,
        env: &Env<'_>,
        facts: &Facts,
        node: usize,
        task: &Task,
    ) -> Verdict {
        let Task::Visit(server, visit) = task else {
            return Ok(());
        };
        let Some(change) = visit
            .change
            .as_ref()
            .filter(|_| server.host.starts_with("db"))
        else {
            return Ok(());
        };
        let server = ServerId::at(&server.host);
        let is_early = change.needs_lock && self.0[server.0].is_locked;
        require!(
            !is_early,
            "{server} is changed before an abandoned session has ended"
        );
        if let Some(promotion) = &facts.intents.promotion
            && promotion.origin.is_some()
            && change.actions.contains(&Action::Unfence)
        {
            let is_streaming = env.nodes[node].link.as_ref().is_some_and(|link| link.begun);
            require!(
                is_streaming,
                "{server} is made writable before its stream runs"
            );
            if !promotion.force {
                self.check_others(env, facts, server)?;
            }
        }
        Ok(())
    }

    /// Checks the proposal of `SetSource`.
    pub(crate) fn check_decision(&self, env: &Env<'_>, facts: &Facts) -> Verdict {
        let Some(operation) = facts
            .intents
            .operation
            .as_ref()
            .filter(|operation| operation.promotes)
        else {
            return Ok(());
        };
        let target = ServerId::at(&operation.to.host);
        require!(
            facts.intents.is_detached(),
            "{target} takes over before `Detached`"
        );
        let needs_hook = FENCE_HOOK.get(env.settings) > 0 && operation.fence < Fence::Hook;
        require!(
            !needs_hook || operation.fence_hook_done,
            "{target} takes over before the `fence` hook has run"
        );
        if operation.force {
            return Ok(());
        }
        self.check_others(env, facts, target)
    }

    fn check_others(&self, env: &Env<'_>, facts: &Facts, target: ServerId) -> Verdict {
        for server in env
            .servers
            .ids()
            .filter(|server| ![target, facts.source].contains(server))
        {
            let is_rival = self.0[server.0].is_writable && !facts.claimed_semi_sync[server.0];
            require!(
                !is_rival,
                "{target} takes over although {server} was seen writable"
            );
        }
        Ok(())
    }
}

/// Disabling semi-sync reports success to the clients that wait, so an eviction must come first.
pub(crate) fn check_statement(host: &Host, sql: &str) -> Verdict {
    if sql.ends_with("_enabled = OFF") {
        require!(
            !host.mysql.awaits_commit(APPLICATION),
            "`{sql}` acknowledges a client's commit"
        );
        let admits_writers = host.mysql.is_writable() && !host.mysql.is_on("offline_mode");
        require!(
            !admits_writers,
            "`{sql}` runs while clients can log in and write"
        );
    }
    Ok(())
}
