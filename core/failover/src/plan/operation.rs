//! Advances a failover or switchover up to the change of the source, or abandons it.

use kingbus_api::failover::{CheckCode, Fence};
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Cause, Operation, Phase, Stage};
use kingbus_mysql::{Action, Privilege};
use tracing::debug;

use super::Planner;
use crate::checks::{self, gtids, matters_when_following};
use crate::hooks::{Hook, HookEvent, HookRuns};
use crate::servers::Reach;

/// The longest time for each of the two phases in which a live source takes no writes.
pub(super) const STALL_MS_MAX: u64 = 5_000;

/// A group waits for running transactions before it changes its primary.
const ELECTION_MS_MAX: u64 = 60_000;

/// A failover tries the next candidate if its target makes no progress for this long.
const NO_PROGRESS_MS_MAX: u64 = 20_000;

/// A server that the operation needs may be unobservable for this long.
const UNOBSERVED_MS_MAX: u64 = 3_000;

/// Why an operation is abandoned.
pub(super) enum Setback {
    /// The target is at fault, so another candidate is tried.
    Target(String),
    /// Any other reason.
    Other(String),
}

pub(super) type Outcome = Result<(), Setback>;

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
        // The reason may end with the text of a hook or a server.
        let reason = reason.trim_end().trim_end_matches('.');
        let text =
            format!("The {kind} to {to} was abandoned, and {source} remains the source. {reason}.");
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
        // Only an observation of the target shows that the election has taken place.
        if is_grouped && self.topology().current(to).is_none() {
            return Ok(());
        }
        let target = self
            .topology()
            .current(to)
            .filter(|seen| seen.group.is_some())
            .cloned();
        if let Some(target) = target.filter(|seen| !seen.is_writable()) {
            if self.settle(to).is_some() {
                self.change(to, &target, vec![Action::ElectPrimary(target.uuid)]);
            }
            return Ok(());
        }
        let is_stopped = match operation.unfence {
            Some(_) => self.fence(&source),
            None => self
                .settle(&source)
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
            let is_incomplete = !is_leaky && self.has_incomplete_fence(operation);
            self.intents().operation = Some(Operation {
                phase: Phase::Detached,
                fence_hook_done: is_incomplete,
                fence: if is_leaky || is_incomplete {
                    Fence::None
                } else {
                    Fence::ReadOnly
                },
                ..operation.clone()
            });
        }
        Ok(())
    }

    /// Whether a DBA has made the source read-only without `super_read_only`, or without persisting it. The
    /// promotion completes that fence, so it needs no hook, and an abandoned switchover has nothing to undo.
    fn has_incomplete_fence(&self, operation: &Operation) -> bool {
        let topology = self.topology();
        let source = topology.current(&self.source());
        let target = topology.current(&operation.to);
        operation.promotes
            && target.is_none_or(|seen| !seen.is_writable())
            && source.is_some_and(|seen| {
                seen.group.is_none()
                    && !seen.is_fenced()
                    && seen.has(Privilege::SystemVariablesAdmin)
            })
    }

    /// Lets the target apply the rest, and configures it as the source.
    fn complete(&mut self, operation: &Operation) -> Outcome {
        let (source, to) = (self.source(), &operation.to);
        let needs_hook =
            operation.promotes && operation.fence != Fence::ReadOnly && self.view.hooks.fences;
        let is_applied = if self.view.is_all_applied {
            self.apply_rest(operation)
        } else {
            false
        };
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
            debug!(
                %to,
                fence = ?operation.fence,
                stored = %self.view.applied.executed,
                "the target has caught up"
            );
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

    /// Makes the target execute everything that it must have, and returns whether it has.
    fn apply_rest(&mut self, operation: &Operation) -> bool {
        let to = &operation.to;
        let is_recent = self
            .watch(to)
            .is_some_and(|watch| watch.is_as_of(self.state.progress.since));
        let Some(seen) = self.settle(to) else {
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

    pub(super) fn lag_text(&self, to: &Server) -> String {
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

pub(super) fn before_hook(operation: &Operation) -> Hook {
    Hook {
        event: HookEvent::Before,
        operation: operation.id,
        from: Some(operation.origin.clone()),
        to: operation.to.clone(),
    }
}
