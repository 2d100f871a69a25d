//! Asserts that the committed intents allow each change, hook and new source, whichever rule has chosen it.

use kingbus_api::failover::Fence;
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Phase, Stage};
use kingbus_mysql::{Action, Change, Observation};

use super::Planner;
use crate::hooks::{Hook, HookEvent};

impl Planner<'_> {
    pub(super) fn assert_change(&self, server: &Server, seen: &Observation, change: &Change) {
        assert!(
            self.view.is_settled,
            "no server is changed while an intent is unapplied"
        );
        assert!(
            change.needs_lock
                || change.actions.first() == seen.lock_holder.map(Action::Kill).as_ref(),
            "only a change that kills the lock's holder runs without the lock"
        );
        for action in &change.actions {
            self.assert_action(server, seen, action);
        }
    }

    fn assert_action(&self, server: &Server, seen: &Observation, action: &Action) {
        let intents = self.view.intents;
        match action {
            Action::Unfence | Action::Commit(_) => assert!(
                self.stage_of(server) == Some(Stage::Promoting),
                "only the source that is being promoted is made writable or written to: {server}"
            ),
            Action::EnableSemiSync(_) | Action::SetAcknowledgements(_) => assert!(
                self.stage_of(server).is_some(),
                "only a promotion configures semi-sync: {server}"
            ),
            Action::Fence | Action::Connect(_) | Action::Attach(_) | Action::Redirect { .. } => {
                assert!(
                    *server != self.source() || intents.operation.is_some(),
                    "the source is not demoted without an operation: {server}"
                )
            }
            Action::SetOffline(_) => assert!(
                intents
                    .demoted(server)
                    .is_some_and(|demoted| demoted.offline),
                "offline_mode changes only under a committed intent: {server}"
            ),
            Action::DisableSemiSync { persist: false } => assert!(
                intents.demoted(server).is_some()
                    && (seen.is_fenced() || seen.is_on("offline_mode")),
                "waiting commits are released only on a former source that is fenced or offline: {server}"
            ),
            Action::EnableEvent(_) => assert!(
                *server == self.source() && !self.view.is_changing_source(),
                "events are enabled only on the source, after its promotion: {server}"
            ),
            Action::ElectPrimary(_) => assert!(
                self.phase_towards(server) == Some(Phase::Fencing),
                "only the target of a switchover is elected: {server}"
            ),
            Action::DisableSemiSync { persist: true }
            | Action::Persist(_)
            | Action::Repersist(_)
            | Action::Unpersist(_)
            | Action::Kill(_)
            | Action::Start(..)
            | Action::Stop(..)
            | Action::ClearTls { .. }
            | Action::Verify(..)
            | Action::Remove(_)
            | Action::RotateBinlog => {}
        }
    }

    pub(super) fn assert_hook(&self, hook: &Hook) {
        let is_due = match hook.event {
            HookEvent::Before => self.phase_towards(&hook.to) == Some(Phase::Preparing),
            HookEvent::Fence => {
                self.phase_towards(&hook.to) == Some(Phase::Detached)
                    || self.stage_of(&hook.to) == Some(Stage::Connecting)
            }
            HookEvent::Promote => self.stage_of(&hook.to) == Some(Stage::Promoting),
            HookEvent::After => {
                let mut queued = self.view.intents.hooks.iter();
                queued.any(|queued| queued.operation == hook.operation)
            }
        };
        assert!(is_due, "a hook runs only in its committed step: {hook:?}");
    }

    pub(super) fn assert_new_source(&self, server: &Server) {
        assert!(
            self.phase_towards(server) == Some(Phase::Detached),
            "only the target of a detached operation becomes the source: {server}"
        );
        assert!(
            self.view.is_all_applied,
            "the source changes only once all of its binlog is applied"
        );
        let seen = self.topology().current(server);
        let has_everything =
            seen.is_some_and(|seen| seen.executed.contains_set(&self.view.applied.executed));
        assert!(
            has_everything || injected(Bug::PromotedBehind),
            "a new source was observed with every stored transaction: {server}"
        );
        let operation = self.view.intents.operation.as_ref();
        let is_unfenced = operation.is_some_and(|operation| {
            operation.promotes && operation.fence != Fence::ReadOnly && !operation.fence_hook_done
        });
        assert!(
            !is_unfenced || !self.view.hooks.fences,
            "the fence hook precedes the replacement of a source that may be writable"
        );
    }

    /// Returns the phase of the operation, if this server is its target.
    fn phase_towards(&self, server: &Server) -> Option<Phase> {
        let operation = self.view.intents.operation.as_ref()?;
        (operation.to == *server).then_some(operation.phase)
    }

    /// Returns the stage of this server's promotion, unless an operation is replacing it.
    fn stage_of(&self, server: &Server) -> Option<Stage> {
        let intents = self.view.intents;
        let promotion = intents.promotion.as_ref()?;
        (*server == self.source() && intents.operation.is_none()).then_some(promotion.stage)
    }
}
