//! Runs the first phase of an operation, in which a live source still takes writes.

use kingbus_api::failover::Fence;
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Cause, Operation, Phase, Stage};
use kingbus_mysql::{Action, Observation};
use tracing::debug;

use super::Planner;
use super::conditions::{TargetNeed, awaits_tables, latest_gtids, target_need};
use super::operation::{Outcome, STALL_MS_MAX, Setback, before_hook};
use crate::hooks::HOOK_TIMEOUT_MS;
use crate::precautions::busy;

/// A switchover is abandoned if its target does not get near the source within this time.
const PREPARE_MS_MAX: u64 = 60_000;

/// A switchover waits this long for a long write to end.
const LONG_WRITE_MS_MAX: u64 = 2_000;

/// It waits this long for the comparison of the tables, which constant DDL keeps from ending.
const COMPARISON_MS_MAX: u64 = 20_000;

impl Planner<'_> {
    /// Does everything that is possible while the source still takes writes.
    pub(super) fn prepare(&mut self, operation: &Operation) -> Outcome {
        let is_live = operation.cause == Cause::Switchover;
        let has_asked = self
            .state
            .hook
            .as_ref()
            .is_some_and(|runs| runs.hook == before_hook(operation));
        // Writes must not stop for a promotion that cannot follow.
        if is_live
            && operation.promotes
            && !operation.force
            && let Some(rival) = self.fence_predecessors(&operation.to)
        {
            let error = self.fence_error(&rival);
            return match self.step_ms() > STALL_MS_MAX {
                true => Err(Setback::Other(format!(
                    "{rival} may be writable, and cannot be made read-only: {error}"
                ))),
                false => Ok(()),
            };
        }
        let is_ready = if is_live {
            self.prepare_switchover(operation)?
        } else {
            true
        };
        if operation.to != operation.origin && (is_ready || has_asked) {
            match self.hook(before_hook(operation)) {
                None => return Ok(()),
                Some(Ok(())) => {}
                Some(Err(error)) => {
                    // A vetoed switchover must not delay a failover.
                    if !is_live || !operation.promotes {
                        self.state.setbacks.vetoed_at = Some(self.view.now);
                    }
                    return Err(Setback::Other(format!("The `before` hook failed: {error}")));
                }
            }
        }
        if !is_ready {
            return Ok(());
        }
        let source = self.source();
        let mut next = operation.clone();
        if is_live {
            let Some(seen) = self.settle(&source) else {
                return Ok(());
            };
            // A source that is being promoted is as good as writable.
            let is_ours = seen.group.is_none()
                && (seen.is_writable() || self.view.intents.promotion.is_some());
            next.unfence = is_ours.then(|| seen.persisted_read_only().unwrap_or_default());
            next.phase = Phase::Fencing;
        } else {
            (next.phase, next.fence) = (Phase::Detached, self.fence_without_source());
        }
        debug!(
            phase = ?next.phase,
            fence = ?next.fence,
            waited_ms = self.step_ms(),
            "prepared the operation"
        );
        self.intents().operation = Some(next);
        Ok(())
    }

    /// Takes the next step of each preparation, and returns whether writes can stop now.
    fn prepare_switchover(&mut self, operation: &Operation) -> Result<bool, Setback> {
        // An earlier leader's `promote` hook could make the source writable again after its fence.
        let awaits_hook = operation.promotes && self.may_hook_linger();
        if awaits_hook {
            self.log_wait_for_hook();
        }
        self.check_catch_up_deadline(&operation.to)?;
        let is_following = self.catch_up_target(operation);
        let is_source_idle = self.await_long_write(operation)?;

        let step_ms = self.step_ms();
        let is_near = is_following && self.state.progress.pace.is_near(self.view, step_ms)
            || injected(Bug::WritesStoppedEarly);
        let is_comparing = step_ms < COMPARISON_MS_MAX
            && awaits_tables(self.topology(), operation)
            && !injected(Bug::WritesStoppedEarly);
        Ok(is_near && is_source_idle && !awaits_hook && !is_comparing)
    }

    fn log_wait_for_hook(&mut self) {
        if !self.state.progress.has_logged_wait {
            self.state.progress.has_logged_wait = true;
            let text = "Waiting up to 30 s, because a `promote` hook from before this node's election or \
                        restart may still be running";
            self.log(false, text.to_owned());
        }
    }

    /// Returns what fences a source that is left without being made read-only.
    fn fence_without_source(&self) -> Fence {
        let intents = self.view.intents;
        let was_never_promoted = intents.promotion.as_ref().is_some_and(|one| {
            one.stage == Stage::Connecting || injected(Bug::LostReplyTakenForFailure)
        });
        let seen = self
            .topology()
            .source_watch()
            .and_then(|watch| watch.seen.as_ref());
        match intents.source.waits_forever {
            _ if was_never_promoted && seen.is_none_or(|seen| !seen.is_writable()) => {
                Fence::ReadOnly
            }
            true => Fence::SemiSync,
            false => Fence::None,
        }
    }

    fn check_catch_up_deadline(&self, to: &Server) -> Outcome {
        let hook_ms = 2 * HOOK_TIMEOUT_MS * u64::from(self.state.hook.is_some());
        if self.step_ms() > PREPARE_MS_MAX + hook_ms {
            let text = format!("{to} did not catch up in time. {}", self.lag_text(to));
            return Err(Setback::Target(text));
        }
        Ok(())
    }

    /// Gives the target what it needs next. Returns whether it only has to keep applying.
    fn catch_up_target(&mut self, operation: &Operation) -> bool {
        let to = &operation.to;
        let Some(seen) = self.settle(to) else {
            return false;
        };
        let has_rotated = self.state.progress.has_rotated;
        let is_following = match target_need(self.topology(), operation, &seen, has_rotated) {
            TargetNeed::Fence => {
                self.fence(to);
                false
            }
            TargetNeed::Rotation => {
                self.rotate_binlog(to, &seen);
                false
            }
            TargetNeed::Channel => self.replicate(to, &seen),
            TargetNeed::Nothing => true,
        };
        if is_following {
            let latest = latest_gtids(self.topology());
            let step_ms = self.step_ms();
            self.state
                .progress
                .pace
                .record(self.view, &seen.executed, latest, step_ms);
        }
        is_following
    }

    fn rotate_binlog(&mut self, server: &Server, seen: &Observation) {
        // A rotation waits for a blocked applier, and holds the lock that unblocking it needs.
        let may_apply = seen
            .channels
            .as_ref()
            .is_none_or(|all| all.iter().any(|channel| channel.applier));
        // A dead dump thread of kingbus can still count as a semi-sync replica. The promotion enables
        // semi-sync again.
        let is_enabled_later = self.topology().wanted_semi_sync(server).is_some();
        let may_block = seen.blocks_applier()
            || is_enabled_later && seen.blocks_without_replica() && !seen.is_writable();
        let mut actions = Vec::new();
        if may_apply && may_block {
            actions.push(Action::DisableSemiSync { persist: true });
        }
        actions.push(Action::RotateBinlog);
        self.change(server, seen, actions);
        self.state.progress.has_rotated =
            self.watch(server).is_some_and(|watch| watch.is_changing());
    }

    /// Times a long write, and returns whether there is none. The fence is not even tried during one,
    /// because all other writes would queue behind the attempt.
    fn await_long_write(&mut self, operation: &Operation) -> Result<bool, Setback> {
        let watch = self
            .topology()
            .source_watch()
            .filter(|watch| watch.is_as_of(self.state.progress.since));
        let Some(seen) = watch.and_then(|watch| watch.current()).cloned() else {
            return Ok(false);
        };
        let Some(reason) = busy(&seen).filter(|_| !operation.force) else {
            self.state.progress.long_write_since = None;
            return Ok(true);
        };
        let since = *self
            .state
            .progress
            .long_write_since
            .get_or_insert(self.view.now);
        if self.view.ms_since(since) < LONG_WRITE_MS_MAX {
            return Ok(false);
        }
        Err(Setback::Other(format!("It is busy: {reason}")))
    }
}
