//! Makes the configured source writable. This is the only place where any server becomes writable.

use kingbus_api::failover::CheckCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Cause, Operation, Persisted, Promotion, Stage};

use super::Planner;
use crate::checks;
use crate::hooks::{HOOK_TIMEOUT_MS, Hook, HookEvent};
use crate::mysql::{Action, Observation, Privilege, Threads};
use crate::view::Stream;

/// Another candidate is tried if a stage takes longer than this.
const STAGE_MS_MAX: u64 = 15_000;

/// The same for a new source that cannot be observed before its promotion has begun.
const UNOBSERVED_MS_MAX: u64 = 3_000;

impl Planner<'_> {
    pub(super) fn advance_promotion(&mut self, promotion: &Promotion) {
        let source = self.source();
        let result = match self.settled(&source) {
            Some(seen) if promotion.stage == Stage::Finishing => {
                self.finish(promotion, &source, &seen)
            }
            Some(seen) => self.promote(promotion, &source, &seen),
            None => Ok(()),
        };
        if let Err(reason) = result.and_then(|()| self.check_deadline(promotion, &source)) {
            self.fall_back(promotion, &source, &reason);
        }
    }

    fn promote(
        &mut self,
        promotion: &Promotion,
        source: &Server,
        seen: &Observation,
    ) -> Result<(), String> {
        if seen.group.is_some() {
            self.intents().promotion = None;
            return Ok(());
        }
        let is_replacement = promotion.origin.is_some();
        let by_hook = self.is_by_hook(promotion, seen);
        let actions = if by_hook {
            Vec::new()
        } else {
            self.preparations(promotion, source, seen)
        };
        if !actions.is_empty() {
            self.change(source, seen, actions);
            return Ok(());
        }
        // The stream proves that the source has the cluster's history, and its commits need it.
        // One that has run without a break needs no new proof.
        let is_known = !is_replacement
            && !self.view.is_refused
            && self.view.intents.source.boot == Some(seen.boot);
        let is_streaming =
            self.view.stream != Stream::Down || is_known || injected(Bug::PromotedBehind);
        let is_alone = !is_replacement || self.fence_others(source).is_none() || promotion.force;
        if let Some(origin) = self.returned_origin(promotion, seen) {
            return Err(format!(
                "{origin} is back, with transactions that would be lost."
            ));
        }
        let is_recent = self
            .watch(source)
            .is_some_and(|watch| watch.is_as_of(self.state.progress.since));
        match promotion.stage {
            Stage::Connecting if is_streaming && is_alone => {
                self.set_stage(promotion, Stage::Promoting)
            }
            Stage::Connecting | Stage::Finishing => {}
            Stage::Promoting if by_hook && is_alone => {
                return self.promote_by_hook(promotion, source, seen);
            }
            Stage::Promoting if seen.is_writable() && is_recent => {
                self.promoted(promotion, source, seen)
            }
            Stage::Promoting if !seen.is_writable() && is_streaming && is_alone => {
                self.change(source, seen, vec![Action::Unfence]);
            }
            Stage::Promoting => {}
        }
        Ok(())
    }

    /// Whether the `promote` hook makes the source writable. It also does so after a restart, if kingbus
    /// may not.
    fn is_by_hook(&self, promotion: &Promotion, seen: &Observation) -> bool {
        let cannot_repair =
            promotion.persist.is_none() && !seen.has(Privilege::SystemVariablesAdmin);
        self.view.hooks.promotes && (promotion.origin.is_some() || cannot_repair)
    }

    /// Returns the replaced source if it is back and fenced, has transactions that its successor does
    /// not, and can take over again.
    fn returned_origin(&self, promotion: &Promotion, source: &Observation) -> Option<Server> {
        let topology = self.topology();
        let (origin, seen) = topology.intact_origin()?;
        let is_ahead = !seen.is_writable() && !source.executed.contains_set(&seen.executed);
        let is_preferred =
            is_ahead && !promotion.force && !source.is_writable() && self.can_return_to(origin);
        is_preferred.then(|| origin.clone())
    }

    fn can_return_to(&self, origin: &Server) -> bool {
        let blockers = checks::candidate(self.topology(), origin).blockers;
        // Its fence may have been observed, and not be in the log yet.
        let is_read_only = self
            .topology()
            .current(origin)
            .is_some_and(|seen| !seen.is_writable());
        self.view
            .applied
            .catalog
            .failover_state
            .candidate(origin)
            .is_some()
            && !self.chooser().has_failed(origin)
            && blockers.iter().all(|one| {
                is_read_only && matches!(one.code, CheckCode::NotFenced | CheckCode::OfflineMode)
            })
    }

    /// Returns what has to be done before the first write. The channels stop first, because an applier
    /// would wait for semi-sync.
    fn preparations(
        &self,
        promotion: &Promotion,
        source: &Server,
        seen: &Observation,
    ) -> Vec<Action> {
        let topology = self.topology();
        let channels = topology.own_channels(source, seen).into_iter();
        let running = channels.filter(|one| one.is_running() && promotion.origin.is_some());
        let mut actions: Vec<_> = running
            .map(|one| Action::Stop(one.name.clone(), Threads::Both))
            .collect();
        // After an abandoned switchover, semi-sync is as the operator left it, unless the server restarted.
        let is_restored = promotion.origin.is_none()
            && promotion.persist.is_some()
            && self
                .view
                .intents
                .source
                .boot
                .is_none_or(|boot| boot == seen.boot);
        let wanted = topology
            .wanted_semi_sync(source)
            .filter(|_| seen.has_semi_sync_plugin() && !is_restored);
        let is_durable = seen.persisted.is_none() || seen.semi_sync_survives_restart();
        if let Some(wanted) =
            wanted.filter(|wanted| seen.semi_sync() != Some(*wanted) || !is_durable)
        {
            actions.push(Action::EnableSemiSync(wanted));
        }
        actions
    }

    fn promote_by_hook(
        &mut self,
        promotion: &Promotion,
        source: &Server,
        seen: &Observation,
    ) -> Result<(), String> {
        let hook = Hook {
            event: HookEvent::Promote,
            operation: promotion.id,
            from: None,
            to: source.clone(),
        };
        let result = self.hook(hook);
        let ended_at = self
            .state
            .hook
            .as_ref()
            .and_then(|runs| Some(runs.result.as_ref()?.1));
        let is_recent = self
            .watch(source)
            .is_some_and(|watch| watch.asked_at > ended_at);
        match result {
            Some(Ok(())) if seen.is_writable() => self.promoted(promotion, source, seen),
            Some(_) if !is_recent => self.observe_now(source),
            Some(Ok(())) => {
                return Err("It is still read-only after the `promote` hook.".to_owned());
            }
            Some(Err(error)) if !seen.is_writable() => {
                return Err(format!("The `promote` hook failed: {error}"));
            }
            // The server takes writes, so there is no way back. The hook is retried.
            Some(Err(_)) | None => {}
        }
        Ok(())
    }

    fn observe_now(&mut self, server: &Server) {
        if self
            .watch(server)
            .is_some_and(|watch| watch.running.is_none())
        {
            self.visit(server, None);
        }
    }

    fn promoted(&mut self, promotion: &Promotion, source: &Server, seen: &Observation) {
        self.set_stage(promotion, Stage::Finishing);
        let record = self.source_record(source, seen);
        let intents = self.intents();
        intents.source = record;
        if let Some(origin) = &promotion.origin {
            intents.queue_hook(promotion.id, origin.clone(), source.clone());
        }
    }

    /// Does what writes need not wait for.
    fn finish(
        &mut self,
        promotion: &Promotion,
        source: &Server,
        seen: &Observation,
    ) -> Result<(), String> {
        if !seen.is_writable() && Some(seen.boot) != self.view.intents.source.boot {
            // It restarted before its role was persisted. The hook has been queued already.
            let origin = promotion.origin.as_ref().map(|_| source.clone());
            self.set_stage(
                &Promotion {
                    origin,
                    ..promotion.clone()
                },
                Stage::Promoting,
            );
            return Ok(());
        }
        let is_ours = seen.is_writable() && !self.is_by_hook(promotion, seen);
        // Restoring a persisted ON would make the source read-only again.
        let to_restore = |wanted: Option<bool>, is| wanted != is && wanted != Some(true);
        let differs = |wanted: &Persisted| {
            seen.persisted_read_only().is_some_and(|is| {
                to_restore(wanted.read_only, is.read_only)
                    || to_restore(wanted.super_read_only, is.super_read_only)
            })
        };
        let mut actions: Vec<_> = promotion
            .persist
            .filter(differs)
            .map(Action::Persist)
            .into_iter()
            .collect();
        if promotion.origin.is_some() {
            for channel in self.topology().own_channels(source, seen) {
                let name = &channel.name;
                actions.extend([
                    Action::Stop(name.clone(), Threads::Both),
                    Action::Remove(name.clone()),
                ]);
            }
        }
        let rejected = self.watch(source).and_then(|watch| watch.rejected.clone());
        match rejected {
            _ if actions.is_empty() || !is_ours => self.intents().promotion = None,
            Some((_, error)) => {
                let intents = self.intents();
                intents.promotion = None;
                intents.set_failure(&format!(
                    "{source} is the source and accepts writes, but {error}. Persist read_only = OFF and \
                     remove its replication channel manually."
                ));
            }
            None => self.change(source, seen, actions),
        }
        Ok(())
    }

    fn set_stage(&mut self, promotion: &Promotion, stage: Stage) {
        self.intents().promotion = Some(Promotion {
            stage,
            ..promotion.clone()
        });
    }

    /// Fails if the new source cannot be promoted.
    fn check_deadline(&self, promotion: &Promotion, source: &Server) -> Result<(), String> {
        let Some(watch) = self
            .watch(source)
            .filter(|_| promotion.stage != Stage::Finishing)
        else {
            return Ok(());
        };
        let is_gone = self.view.ms_since(watch.reach_since) > UNOBSERVED_MS_MAX;
        match (&watch.rejected, watch.error()) {
            (Some((_, error)), _) => Err(format!("{error}.")),
            (None, Some(error)) if is_gone => Err(format!("It cannot be checked: {error}.")),
            _ if self.view.is_refused => Err("It has lost transactions.".to_owned()),
            _ if self.step_ms() > STAGE_MS_MAX && self.view.stream == Stream::Down => {
                Err("kingbus cannot replicate from it.".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Replaces a new source that has failed by the old one or by another candidate.
    fn fall_back(&mut self, promotion: &Promotion, source: &Server, reason: &str) {
        let Some(origin) = &promotion.origin else {
            // A source that takes writes is left as it is, and alerts report what it is missing.
            let is_denied = self.watch(source).is_some_and(|watch| watch.is_denied());
            if let Some(seen) = self
                .settled(source)
                .filter(|seen| is_denied && seen.is_writable())
            {
                let record = self.source_record(source, &seen);
                let intents = self.intents();
                (intents.promotion, intents.source) = (None, record);
                intents.set_failure(&format!(
                    "{source} could not be repaired after its restart. {reason}"
                ));
            }
            return;
        };
        let cause = match promotion.stage {
            _ if injected(Bug::LostReplyTakenForFailure) => Cause::Unusable,
            Stage::Connecting => Cause::Unusable,
            // It may have taken writes. If it is gone, only the rules of automatic failover apply.
            Stage::Promoting | Stage::Finishing => match self.topology().current(source) {
                Some(seen) if !seen.is_writable() => Cause::Switchover,
                Some(_) | None => return,
            },
        };
        // A hook that the previous leader started may still be running.
        let led_ms = self
            .state
            .progress
            .led_since
            .map_or(0, |since| self.view.ms_since(since));
        let is_inherited = self.state.progress.led_since == Some(self.state.progress.since);
        if self.view.hooks.promotes
            && promotion.stage != Stage::Connecting
            && is_inherited
            && led_ms < HOOK_TIMEOUT_MS
        {
            return;
        }
        let is_usable = origin != source && self.can_return_to(origin);
        // What remains of its fencing ends in a moment.
        if is_usable
            && !checks::candidate(self.topology(), origin)
                .blockers
                .is_empty()
        {
            return;
        }
        let next = is_usable.then(|| (origin.clone(), true));
        let next = next.or_else(|| self.chooser().best(true, false, true));
        let operation = next.map(|(to, promotes)| Operation {
            id: promotion.id,
            attaches: true,
            ..self.chooser().operation(cause, to, promotes)
        });
        self.state
            .setbacks
            .failed
            .insert(source.clone(), self.view.now);
        let intents = self.intents();
        intents.set_failure(&format!("The promotion of {source} failed. {reason}"));
        intents.operation = operation;
    }
}
