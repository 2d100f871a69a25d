//! Guarantee 5: once the faults are over, exactly one server is writable, it is the source, and
//! semi-sync is as it was. If no server can be the source, a critical alert is raised.

use kingbus_api::alert::Severity;
use kingbus_api::states::SourceState;
use kingbus_api::status::Status;

use super::{World, name};
use crate::failover::plan::{Restart, What};

const ORACLE: &str = "failover_converges";

const CHECK_MS: u64 = 500;

/// Each candidate can take more than 20 s to fail, and is tried again after 30 s.
const DEADLINE_MS: u64 = 150_000;

/// The run ends when the outcome has not changed for this long.
const CONVERGED_MS: u64 = 2_500;
const IMPOSSIBLE_MS: u64 = 8_000;

/// When the servers were last found neither converged nor beyond help.
#[derive(Default)]
pub(super) struct Convergence {
    unsettled_ms: u64,
}

impl World {
    pub(super) fn watch_convergence(&mut self) {
        let (now_ms, healed_ms) = (self.now_ms, self.plan.faults_ms.max(self.faults.until_ms));
        if now_ms <= healed_ms {
            self.oracles.convergence.unsettled_ms = now_ms;
        }
        if now_ms <= healed_ms || !now_ms.is_multiple_of(CHECK_MS) {
            return;
        }
        let status = self.leader().and_then(|leader| self.status(leader));
        let problem = status.as_ref().map_or_else(
            || Some("there is no leader".to_owned()),
            |status| self.problem(status),
        );
        let settled_ms = now_ms - self.oracles.convergence.unsettled_ms;
        match problem {
            None => self.is_over = settled_ms >= CONVERGED_MS,
            Some(_) if status.is_some_and(|status| self.is_impossible(&status)) => {
                self.is_over = settled_ms >= IMPOSSIBLE_MS;
                self.oracles.counts.impossible = self.is_over.into();
            }
            Some(problem) if now_ms > healed_ms + DEADLINE_MS => self.fail(ORACLE, problem),
            Some(_) => self.oracles.convergence.unsettled_ms = now_ms,
        }
    }

    fn problem(&self, status: &Status) -> Option<String> {
        let primary = self.oracles.primary;
        let (model, failover) = (
            &self.machines[primary].server,
            status.source.failover_state.as_ref()?,
        );
        let others = || {
            (0..self.machines.len())
                .filter(|server| *server != primary && self.machines[*server].server.is_up())
        };
        let timeout_ms = model.variable("rpl_semi_sync_source_timeout").parse().ok();
        let semi_sync_ms = timeout_ms.filter(|_| model.is_on("rpl_semi_sync_source_enabled"));
        let is_after_commit = model.variable("rpl_semi_sync_source_wait_point") == "AFTER_COMMIT";
        let is_followed = status.source.host == Some(name(primary))
            && status.source.state == SourceState::Streaming;
        let problems = [
            (!model.is_writable(), "is not writable"),
            (!is_followed, "is not the source"),
            (
                failover.operation.is_some(),
                "has an operation that never finishes",
            ),
            (
                status
                    .writer
                    .as_ref()
                    .is_none_or(|writer| self.server_at(writer) != primary),
                "is not advertised as the writer",
            ),
            (
                self.now_ms - self.oracles.writes.latest_ms > CONVERGED_MS,
                "acknowledges no write",
            ),
            (
                semi_sync_ms != self.plan.semi_sync_ms,
                "has different semi-sync settings",
            ),
            (
                semi_sync_ms.is_some() && is_after_commit != self.plan.is_after_commit,
                "has a different wait point",
            ),
            (
                others().any(|server| !self.is_fenced(server)),
                "has a rival that is not fenced",
            ),
            (
                self.machines
                    .iter()
                    .any(|one| one.server.is_up() && one.server.is_on("offline_mode")),
                "has a peer in offline_mode",
            ),
            (
                !self.has_role_after_restart(),
                "would have a different role after a restart",
            ),
            (
                !self.after_hook_has_run(),
                "was not announced by the after hook",
            ),
        ];
        let (_, problem) = problems.into_iter().find(|(is_there, _)| *is_there)?;
        Some(format!("the primary {} {problem}", name(primary)))
    }

    /// A promoted server starts writable, and an abandoned switchover leaves the source as it was. A
    /// revoked privilege can prevent either, which kingbus reports.
    fn has_role_after_restart(&self) -> bool {
        let (primary, plan) = (self.oracles.primary, &self.plan);
        let starts_read_only = self.machines[primary].server.starts_read_only();
        let was_revoked = plan
            .faults
            .iter()
            .any(|fault| matches!(fault.what, What::Revoke(_)));
        let may_be_read_only =
            self.oracles.counts.promotions == 0 && plan.servers[0].restart != Restart::Writable;
        !starts_read_only
            || may_be_read_only
            || was_revoked
            || plan.is_group
            || plan.hooks.fences
            || !self.can_persist(primary)
    }

    /// Whether no server is writable or fit to be the source, and an operator is being called.
    fn is_impossible(&self, status: &Status) -> bool {
        let is_fit = |server: usize| {
            let model = &self.machines[server].server;
            let is_sound = self.stored.contains_set(model.logged())
                && !model.channels.iter().any(|one| one.has_conflict);
            model.is_writable()
                || model.is_up() && is_sound && self.plan.servers[server].quirk.is_promotable()
        };
        !(0..self.machines.len()).any(is_fit)
            && status
                .alerts
                .iter()
                .any(|alert| alert.severity == Severity::Critical)
    }
}
