//! Advances a failover or switchover up to the change of the source, or abandons it.

use kingbus_api::failover::{CheckCode, Fence};
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Cause, Operation, Phase, Stage};

use super::Planner;
use super::replication::unblock_applier;
use crate::checks::{self, gtids, matters_when_following};
use crate::hooks::{Hook, HookEvent, HookRuns};
use crate::mysql::{Action, Privilege};
use crate::precautions::busy;
use crate::servers::Reach;

/// A switchover is abandoned if its target does not get near the source within this time.
const PREPARE_MS_MAX: u64 = 60_000;

/// The longest time for each of the two phases in which a live source takes no writes.
const STALL_MS_MAX: u64 = 5_000;

/// A group waits for running transactions before it changes its primary.
const ELECTION_MS_MAX: u64 = 60_000;

/// A failover tries the next candidate if its target makes no progress for this long.
const NO_PROGRESS_MS_MAX: u64 = 20_000;

/// A server that the operation needs may be unobservable for this long.
const UNOBSERVED_MS_MAX: u64 = 3_000;

/// A target is near if it applies within this time what the source had. The limit grows while the
/// switchover waits, so that a replica with a steady lag is accepted in the end.
const NEAR_MS: u64 = 250;

/// A switchover waits this long for a long write to end.
const LONG_WRITE_MS_MAX: u64 = 2_000;

/// Why an operation is abandoned.
enum Setback {
    /// The target is at fault, so another candidate is tried.
    Target(String),
    /// Any other reason.
    Other(String),
}

type Outcome = Result<(), Setback>;

impl Planner<'_> {
    pub(super) fn advance_operation(&mut self, operation: &Operation) {
        self.note_superseded_promotion();
        let outcome = self
            .check_target(operation)
            .and_then(|()| self.check_source(operation));
        let outcome = outcome.and_then(|()| match operation.phase {
            Phase::Preparing => self.prepare(operation),
            Phase::Fencing => self.drain(operation),
            Phase::Detached => self.complete(operation),
        });
        let reason = match outcome {
            Ok(()) => return,
            Err(Setback::Other(reason)) => reason,
            Err(Setback::Target(reason)) => {
                self.state
                    .setbacks
                    .failed
                    .insert(operation.to.clone(), self.view.now);
                reason
            }
        };
        let kind = if operation.cause == Cause::Switchover {
            "switchover"
        } else {
            "failover"
        };
        let (to, source) = (&operation.to, self.source());
        let text =
            format!("The {kind} to {to} was abandoned, and {source} remains the source. {reason}");
        self.intents().abandon(&text);
    }

    /// An operator may replace a new source before its promotion times out. That counts as a failure too, or
    /// repeated switchovers would alternate between two broken candidates.
    fn note_superseded_promotion(&mut self) {
        let (source, promotion) = (self.source(), self.view.intents.promotion.as_ref());
        let is_unproven =
            promotion.is_some_and(|one| one.origin.is_some() && one.stage == Stage::Connecting);
        if is_unproven && !self.chooser().has_failed(&source) {
            self.state.setbacks.failed.insert(source, self.view.now);
        }
    }

    fn check_target(&self, operation: &Operation) -> Outcome {
        let to = &operation.to;
        let is_candidate = self
            .view
            .applied
            .catalog
            .failover_state
            .candidate(to)
            .is_some();
        let Some(watch) = self.watch(to).filter(|_| is_candidate) else {
            return Err(Setback::Other(format!("{to} is no longer a candidate.")));
        };
        if let Some((_, error)) = &watch.rejected {
            return Err(Setback::Target(format!("On {to}, {error}.")));
        }
        let is_read_only = watch
            .current()
            .is_some_and(|seen| !seen.is_writable() && seen.group.is_none());
        if is_read_only && !operation.promotes {
            return Err(Setback::Other(format!("{to} is no longer writable.")));
        }
        let is_gone = self.view.ms_since(watch.reach_since) > UNOBSERVED_MS_MAX;
        let checks = checks::candidate(self.topology(), to);
        let blocker = checks
            .remaining(operation.force)
            .find(|check| match check.code {
                CheckCode::NotChecked => false,
                CheckCode::Unreachable => is_gone,
                // A switch that an older version began may have promoted its target already.
                _ if operation.channel.is_none() && operation.promotes => !check.forceable,
                _ => operation.promotes || matters_when_following(check),
            });
        blocker.map_or(Ok(()), |check| {
            Err(Setback::Target(format!("{to}: {}", check.text)))
        })
    }

    fn check_source(&self, operation: &Operation) -> Outcome {
        let (source, since) = (self.source(), self.state.progress.since);
        let Some(watch) = self.watch(&source) else {
            return Ok(());
        };
        let is_fencing =
            |runs: &HookRuns| runs.hook.event == HookEvent::Fence && runs.error().is_none();
        let awaits_hook =
            !operation.fence_hook_done && self.state.hook.as_ref().is_some_and(is_fencing);
        let reason = match (operation.cause, operation.phase) {
            (Cause::Unreachable, _) if operation.force || !operation.promotes || awaits_hook => {
                None
            }
            // Nothing undoes what the hook has done to the source, so only a loss stops the failover.
            (Cause::Unreachable, _) if operation.fence_hook_done => {
                let obstacle = self.chooser().obstacle_to_failover(&operation.to);
                obstacle.map(|text| format!("The `fence` hook has run, and is not undone. {text}"))
            }
            (Cause::Unreachable, _)
                if matches!(watch.reach, Reach::Observed | Reach::Answered(_))
                    && watch.stalled_since().is_none() =>
            {
                Some("It is reachable again.".to_owned())
            }
            (Cause::Unreachable, _) if self.view.answered_at > Some(since) => {
                Some("Another node can reach it again.".to_owned())
            }
            (Cause::Unreachable, _) => self.chooser().obstacle_to_failover(&operation.to),
            (Cause::Switchover, Phase::Detached) => {
                let is_writable = watch
                    .current()
                    .is_some_and(|seen| seen.is_writable() && seen.group.is_none());
                let late = self.late_commits(operation);
                match is_writable {
                    true => Some("It has become writable again.".to_owned()),
                    false => {
                        late.map(|late| format!("It has logged {late} in spite of the fence."))
                    }
                }
            }
            (Cause::Switchover, _) if self.view.is_refused || self.view.applied.catalog.paused => {
                Some("Replication from it has stopped.".to_owned())
            }
            (Cause::Switchover, _) if self.view.ms_since(watch.reach_since) > UNOBSERVED_MS_MAX => {
                watch
                    .error()
                    .map(|error| format!("It cannot be checked: {error}."))
            }
            (Cause::Switchover | Cause::Unusable, _) => None,
        };
        reason.map_or(Ok(()), |reason| Err(Setback::Other(reason)))
    }

    /// Returns what the source has logged since it was drained. `FLUSH` statements, for example, pass a
    /// fence.
    fn late_commits(&self, operation: &Operation) -> Option<String> {
        let seen = self.topology().current(&self.source())?;
        let late = seen
            .executed
            .of_uuid(seen.uuid)
            .minus(&self.view.applied.executed);
        (operation.promotes && !operation.force && !late.is_empty()).then(|| gtids(&late))
    }

    /// Does everything that is possible while the source still takes writes.
    fn prepare(&mut self, operation: &Operation) -> Outcome {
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
            && let Some(rival) = self.unfenced_predecessor(&operation.to)
        {
            let error = self.fence_error(&rival);
            return match self.step_ms() > STALL_MS_MAX {
                true => Err(Setback::Other(format!(
                    "{rival} may be writable, and cannot be made read-only: {error}"
                ))),
                false => Ok(()),
            };
        }
        let is_ready = !is_live
            || !(operation.promotes && self.awaits_earlier_hook())
                & (self.is_target_near(operation)? || injected(Bug::WritesStoppedEarly))
                & self.has_no_long_write(operation)?;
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
            let Some(seen) = self.settled(&source) else {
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
        self.intents().operation = Some(next);
        Ok(())
    }

    /// Whether an earlier leader's `promote` hook could make the source writable again after its fence.
    fn awaits_earlier_hook(&mut self) -> bool {
        let waits = self.may_hook_linger();
        if waits && !std::mem::replace(&mut self.state.progress.has_logged_wait, true) {
            let text = "Waiting up to 30 s, because a `promote` hook from before this node's election or \
                        restart may still be running";
            self.log(false, text.to_owned());
        }
        waits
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

    /// Lets the target catch up, and returns whether the rest would take only a moment.
    fn is_target_near(&mut self, operation: &Operation) -> Result<bool, Setback> {
        let (to, now, step_ms) = (&operation.to, self.view.now, self.step_ms());
        if step_ms
            > PREPARE_MS_MAX + 2 * crate::HOOK_TIMEOUT_MS * u64::from(self.state.hook.is_some())
        {
            return Err(Setback::Target(format!(
                "{to} did not catch up in time. {}",
                self.lag_text(to)
            )));
        }
        let Some(seen) = self.settled(to) else {
            return Ok(false);
        };
        // A former source that restarts writable is a second writer, target or not.
        let has_returned = self.view.intents.demoted(to).is_some() && seen.group.is_none();
        if has_returned && seen.is_writable() && !self.topology().was_promoted(to, &seen) {
            self.fence(to);
            return Ok(false);
        }
        let may_rotate = operation.promotes && seen.has(Privilege::Reload);
        if may_rotate && !self.state.progress.has_rotated {
            // A rotation waits for a blocked applier, and holds the lock that unblocking it needs.
            let may_apply = seen
                .channels
                .as_ref()
                .is_none_or(|all| all.iter().any(|one| one.applier));
            let mut actions = if may_apply {
                unblock_applier(&seen)
            } else {
                Vec::new()
            };
            actions.push(Action::RotateBinlog);
            self.change(to, &seen, actions);
            self.state.progress.has_rotated =
                self.watch(to).is_some_and(|watch| watch.is_changing());
            return Ok(false);
        }
        let mut latest = self.view.applied.executed.clone();
        if let Some(source) = self.topology().current(&self.source()) {
            latest.union(&source.executed);
        }
        // A target that has everything needs no channel, but one that takes writes is about to.
        let takes_writes = self
            .topology()
            .current(&self.source())
            .is_some_and(|seen| seen.is_writable());
        let needs_channel =
            operation.promotes && (takes_writes || !seen.executed.contains_set(&latest));
        if needs_channel && !self.topology().was_promoted(to, &seen) && !self.replicate(to, &seen) {
            return Ok(false);
        }
        let near_ms = NEAR_MS + step_ms / 20;
        let progress = &mut self.state.progress;
        let (mark, at) = progress.mark.get_or_insert_with(|| (latest.clone(), now));
        if seen.executed.contains_set(mark) && self.view.applied.executed.contains_set(mark) {
            progress.near_at = (self.view.ms_since(*at) <= near_ms).then_some(now);
            progress.mark = Some((latest, now));
        }
        Ok(progress
            .near_at
            .is_some_and(|at| self.view.ms_since(at) <= near_ms))
    }

    /// Returns whether the source can be fenced at once. It is not even tried behind a long write,
    /// because all other writes would queue behind the attempt.
    fn has_no_long_write(&mut self, operation: &Operation) -> Result<bool, Setback> {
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

    /// Stops the writes on a live source, and stores the rest of its binlog.
    fn drain(&mut self, operation: &Operation) -> Outcome {
        let (source, to) = (self.source(), &operation.to);
        let is_grouped = self.topology().source_group().is_some();
        if self
            .watch(&source)
            .is_some_and(|watch| watch.rejected.is_some())
        {
            return Err(Setback::Other(format!(
                "It cannot be made read-only: {}",
                self.fence_error(&source)
            )));
        }
        if self.step_ms()
            > if is_grouped {
                ELECTION_MS_MAX
            } else {
                STALL_MS_MAX
            }
        {
            let seen = self.topology().current(&source);
            let text = match seen.is_some_and(|seen| !seen.is_writable() && seen.may_commit_xa()) {
                true => {
                    "Transactions stayed open, and XA can commit them after the fence. See XA RECOVER."
                }
                false => "It did not become read-only and deliver its binlog in time.",
            };
            return Err(Setback::Other(text.to_owned()));
        }
        let target = self
            .topology()
            .current(to)
            .filter(|seen| seen.group.is_some())
            .cloned();
        if let Some(target) = target.filter(|seen| !seen.is_writable()) {
            if self.settled(to).is_some() {
                self.change(to, &target, vec![Action::ElectPrimary(target.uuid)]);
            }
            return Ok(());
        }
        let is_stopped = match operation.unfence {
            Some(_) => self.fence(&source),
            None => self
                .settled(&source)
                .is_some_and(|seen| is_grouped || !seen.is_writable()),
        };
        let watch = self
            .watch(&source)
            .filter(|watch| watch.is_as_of(self.state.progress.since));
        let seen = watch.and_then(|watch| watch.current());
        let is_stored =
            seen.is_some_and(|seen| self.view.applied.executed.contains_set(&seen.executed));
        // Waiting helps only if no other server takes writes yet.
        let is_leaky = operation.promotes && seen.is_some_and(|seen| seen.may_commit_xa());
        if is_stopped && is_stored && (!is_leaky || operation.force) {
            self.intents().operation = Some(Operation {
                phase: Phase::Detached,
                fence: if is_leaky {
                    Fence::None
                } else {
                    Fence::ReadOnly
                },
                ..operation.clone()
            });
        }
        Ok(())
    }

    /// Lets the target apply the rest, and configures it as the source.
    fn complete(&mut self, operation: &Operation) -> Outcome {
        let (source, to) = (self.source(), &operation.to);
        let needs_hook =
            operation.promotes && operation.fence != Fence::ReadOnly && self.view.hooks.fences;
        let is_applied = self.view.is_all_applied && self.has_everything(operation);
        let rival = match operation.promotes && !operation.force {
            true => self.fence_others(to),
            false => None,
        };
        if needs_hook && !operation.fence_hook_done {
            return self.run_fence_hook(operation, source);
        }
        // A new leader has not tried to reach the source yet.
        let is_judged = self
            .watch(&source)
            .is_some_and(|watch| watch.reach != Reach::Unknown);
        if let (true, None, Some(definition)) =
            (is_applied && is_judged, &rival, self.view.definition(to))
        {
            self.next_source = Some(definition.clone());
            return Ok(());
        }
        let since = self.state.progress.since;
        let progressed_at = self
            .watch(to)
            .map_or(since, |watch| watch.progressed_at.max(since));
        let is_late = match operation.cause {
            Cause::Switchover => self.step_ms() > STALL_MS_MAX,
            Cause::Unreachable | Cause::Unusable => {
                self.view.ms_since(progressed_at) > NO_PROGRESS_MS_MAX
            }
        };
        match rival {
            Some(rival) if is_late || self.watch(&rival).is_some_and(|watch| watch.is_denied()) => {
                let error = self.fence_error(&rival);
                Err(Setback::Other(format!(
                    "{rival} may be writable, and cannot be made read-only: {error}"
                )))
            }
            None if is_late => Err(Setback::Target(format!(
                "{to} did not catch up. {}",
                self.lag_text(to)
            ))),
            Some(_) | None => Ok(()),
        }
    }

    fn run_fence_hook(&mut self, operation: &Operation, source: Server) -> Outcome {
        let hook = Hook {
            event: HookEvent::Fence,
            from: Some(source),
            ..before_hook(operation)
        };
        if self.hook(hook) == Some(Ok(())) {
            self.intents().operation = Some(Operation {
                fence: operation.fence.max(Fence::Hook),
                fence_hook_done: true,
                ..operation.clone()
            });
        }
        // Waiting for the hook is not the target's fault.
        let now = self.view.now;
        self.state
            .servers
            .entry(operation.to.clone())
            .and_modify(|watch| watch.progressed_at = now);
        Ok(())
    }

    /// Returns whether the target has executed everything that it must have, and helps it if not.
    fn has_everything(&mut self, operation: &Operation) -> bool {
        let to = &operation.to;
        let is_recent = self
            .watch(to)
            .is_some_and(|watch| watch.is_as_of(self.state.progress.since));
        let Some(seen) = self.settled(to) else {
            return false;
        };
        let is_missing =
            !self.topology().missing(&seen).is_empty() && !injected(Bug::PromotedBehind);
        match (operation.promotes, is_missing) {
            (false, _) => is_recent && !is_missing,
            (true, true) => {
                self.replicate(to, &seen);
                false
            }
            (true, false) => self.drain_relay_logs(to, &seen) && is_recent,
        }
    }

    fn lag_text(&self, to: &Server) -> String {
        let topology = self.topology();
        let Some(seen) = topology.current(to) else {
            return "It cannot be checked.".to_owned();
        };
        let unapplied = topology.received(seen).minus(&seen.executed);
        if !unapplied.is_empty() {
            return format!(
                "It has not applied {} from its relay log. Run SHOW PROCESSLIST there to see whether its \
                 applier is waiting for a lock.",
                gtids(&unapplied)
            );
        }
        let missing = topology.missing(seen);
        let error = topology
            .own_channel(to, seen)
            .and_then(|channel| channel.receiver_error.as_ref());
        let error = error.map_or_else(String::new, |error| {
            format!(" Its receiver fails with {error}")
        });
        match missing.is_empty() {
            true => format!("Either it or kingbus is lagging behind the source.{error}"),
            false => format!("It is missing {}.{error}", gtids(&missing)),
        }
    }
}

fn before_hook(operation: &Operation) -> Hook {
    Hook {
        event: HookEvent::Before,
        operation: operation.id,
        from: Some(operation.origin.clone()),
        to: operation.to.clone(),
    }
}
