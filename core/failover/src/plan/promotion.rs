//! Makes the configured source writable. This is the only place where any server becomes writable.

use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Persisted, Promotion, Stage};
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_mysql::{Action, Lock, Observation, Privilege, Threads};

use super::Planner;
use super::replication::unblock_applier;
use crate::hooks::{Hook, HookEvent};
use crate::view::Stream;

/// Another candidate is tried if a stage takes longer than this.
const STAGE_MS_MAX: u64 = 15_000;

/// The same for a new source that cannot be observed before its promotion has begun.
const UNOBSERVED_MS_MAX: u64 = 3_000;

/// The same for one whose commits are locked out, or that accepts a setting without any effect.
const OBSTRUCTED_MS_MAX: u64 = 3_000;

/// Why a promotion is given up.
#[derive(Debug, thiserror::Error)]
enum PromotionError {
    #[error("The attempt to {action} has no effect.")]
    NoEffect { action: String },
    #[error("{origin} is back, with transactions that would be lost.")]
    OriginReturned { origin: String },
    #[error("It is still read-only after the `promote` hook.")]
    StillReadOnly,
    #[error("The `promote` hook failed: {error}.")]
    Hook { error: String },
    #[error("{error}.")]
    Rejected { error: String },
    #[error("It cannot be checked: {error}.")]
    Unobserved { error: String },
    #[error("A lock keeps it from committing.")]
    Locked,
    #[error("It has lost transactions.")]
    LostTransactions,
    #[error("kingbus cannot replicate from it.")]
    NotStreaming,
}

impl Planner<'_> {
    pub(super) fn advance_promotion(&mut self, promotion: &Promotion) {
        let source = self.source();
        if self.end_overdue_stage(promotion, &source) || self.awaits_fence_hook(promotion) {
            return;
        }
        let is_releasing = self.release_test_commit(promotion, &source);
        let settled = if is_releasing {
            None
        } else {
            self.settle(&source)
        };
        let result = match settled {
            Some(seen) if promotion.stage == Stage::Finishing => {
                self.finish(promotion, &source, &seen)
            }
            Some(seen) => self.promote(promotion, &source, &seen),
            None => {
                self.keep_hook_result(&source);
                Ok(())
            }
        };
        if let Err(reason) = result.and_then(|()| self.check_deadline(promotion, &source)) {
            self.fall_back(promotion, &source, &reason.to_string());
        }
    }

    fn promote(
        &mut self,
        promotion: &Promotion,
        source: &Server,
        seen: &Observation,
    ) -> Result<(), PromotionError> {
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
        if let Some(first) = actions.first() {
            let was_tried = self
                .watch(source)
                .is_some_and(|watch| watch.has_tried(&actions));
            let is_futile = was_tried && self.observed_ms(source) > OBSTRUCTED_MS_MAX;
            let futile = is_futile.then(|| PromotionError::NoEffect {
                action: first.to_string(),
            });
            self.change(source, seen, actions);
            return futile.map_or(Ok(()), Err);
        }
        // The stream proves that the source has the cluster's history, and its commits need it.
        // One that has run without a break needs no new proof.
        let is_known = !is_replacement
            && !self.view.is_refused
            && self.view.intents.source.boot == Some(seen.boot);
        let is_streaming =
            self.view.stream != Stream::Down || is_known || injected(Bug::PromotedBehind);
        let rival = if is_replacement {
            self.fence_others(source)
        } else {
            None
        };
        let is_alone = rival.is_none() || promotion.force;
        if let Some(origin) = self.returned_origin(promotion, seen) {
            return Err(PromotionError::OriginReturned {
                origin: origin.to_string(),
            });
        }
        let is_recent = self
            .watch(source)
            .is_some_and(|watch| watch.is_as_of(self.state.progress.since));
        // Without SET PERSIST, a restart has undone what the promotion had lowered.
        let has_forgotten = promotion.persist.is_none() && seen.persisted.is_none();
        let surplus = self
            .surplus_acknowledgements(source, seen)
            .filter(|_| is_replacement || has_forgotten);
        match promotion.stage {
            Stage::Connecting if seen.lock == Some(Lock::Commits) && !promotion.force => {}
            Stage::Connecting if is_streaming && is_alone => {
                self.set_stage(promotion, Stage::Promoting)
            }
            Stage::Connecting | Stage::Finishing => {}
            // Only an observation from this stage on counts kingbus among the semi-sync replicas.
            Stage::Promoting if surplus.is_some() => {
                if is_recent && is_streaming {
                    self.change(source, seen, surplus.into_iter().collect());
                }
            }
            Stage::Promoting if by_hook && is_alone => {
                return self.promote_by_hook(promotion, source, seen);
            }
            Stage::Promoting if seen.is_writable() && is_recent => {
                if self.prove(promotion, source, seen) {
                    self.promoted(promotion, source, seen)
                }
            }
            Stage::Promoting if !seen.is_writable() && is_streaming && is_alone => {
                self.unfence(promotion, source, seen);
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
        let is_hook_over =
            self.state.progress.has_hook_failed || promotion.stage == Stage::Finishing;
        if is_hook_over && self.can_undo_fence(promotion, seen) {
            return false;
        }
        self.view.hooks.promotes && (promotion.origin.is_some() || cannot_repair)
    }

    /// Whether the source is the server that applications last wrote to, so that kingbus only has to undo
    /// its own fence if the hook fails.
    fn can_undo_fence(&self, promotion: &Promotion, seen: &Observation) -> bool {
        promotion.origin == self.view.source() && seen.has(Privilege::SystemVariablesAdmin)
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
        // A restart would start a direct channel again, which could acknowledge the old source's commits.
        if promotion.stage == Stage::Promoting
            && let Some(origin) = &promotion.origin
        {
            let channels = topology.own_channels(source, seen).into_iter();
            let direct = channels.filter(|one| self.chooser().is_from(origin, one));
            actions.extend(direct.map(|one| Action::Remove(one.name.clone())));
        }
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
        // Nobody would acknowledge its commits.
        if self
            .view
            .definition(source)
            .is_some_and(|one| !one.semi_sync.is_on())
            && promotion.origin.is_some()
        {
            actions.extend(unblock_applier(seen));
        }
        actions
    }

    /// Lowers the count of acknowledgements if a stuck test commit waits for a replica that has gone, such
    /// as the previous leader. Returns whether that is needed.
    fn release_test_commit(&mut self, promotion: &Promotion, source: &Server) -> bool {
        if promotion.origin.is_none() {
            return false;
        }
        let Some((session, seen)) = self.stuck_test_commit(source) else {
            return false;
        };
        let surplus = self.surplus_acknowledgements(source, &seen);
        let Some(lower) = surplus.filter(|_| seen.is_writable()) else {
            return false;
        };
        self.start_change(source, &seen, vec![Action::Kill(session), lower], false);
        true
    }

    /// Returns the change without which commits would wait for more replicas than are connected.
    fn surplus_acknowledgements(&self, source: &Server, seen: &Observation) -> Option<Action> {
        let waits = seen
            .semi_sync()
            .or(self.topology().wanted_semi_sync(source))
            .is_some();
        let connected = seen.semi_sync_clients().max(1);
        (waits && seen.acknowledgements() > connected && seen.has(Privilege::SystemVariablesAdmin))
            .then_some(Action::SetAcknowledgements(connected))
    }

    fn promote_by_hook(
        &mut self,
        promotion: &Promotion,
        source: &Server,
        seen: &Observation,
    ) -> Result<(), PromotionError> {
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
            Some(Ok(())) if seen.is_writable() => {
                if self.prove(promotion, source, seen) {
                    self.promoted(promotion, source, seen)
                }
            }
            Some(_) if !is_recent => self.observe_now(source),
            Some(_) if !seen.is_writable() && self.can_undo_fence(promotion, seen) => {
                self.state.progress.has_hook_failed = true;
                let text =
                    format!("The `promote` hook has left {source} read-only. Undoing its fence");
                self.log(true, text);
            }
            Some(Ok(())) => {
                return Err(PromotionError::StillReadOnly);
            }
            Some(Err(error)) if !seen.is_writable() => {
                return Err(PromotionError::Hook {
                    error: error.trim_end_matches('.').to_string(),
                });
            }
            // The server takes writes, so there is no way back. The hook is retried.
            Some(Err(_)) | None => {}
        }
        Ok(())
    }

    /// Keeps the result of the `promote` hook during the test commit, after which it would run again.
    fn keep_hook_result(&mut self, source: &Server) {
        let runs = self.state.hook.as_ref();
        self.wants_hook |= runs.is_some_and(|runs| runs.hook.event == HookEvent::Promote)
            && self
                .topology()
                .current(source)
                .is_some_and(|seen| seen.is_writable());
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
    ) -> Result<(), PromotionError> {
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
        let mut persist = promotion.persist;
        if is_ours
            && promotion.origin.is_some()
            && seen.persisted.is_some()
            && self.leaves_role_to_options()
        {
            if !self.view.safeguards().is_role_unpersisted {
                self.propose_safeguard(SafeguardChange::RoleUnpersisted(true));
                return Ok(());
            }
            persist = Some(Persisted::default());
        }
        // Restoring a persisted ON would make the source read-only again.
        let to_restore = |wanted: Option<bool>, is| wanted != is && wanted != Some(true);
        let differs = |wanted: &Persisted| {
            seen.persisted_read_only().is_some_and(|is| {
                to_restore(wanted.read_only, is.read_only)
                    || to_restore(wanted.super_read_only, is.super_read_only)
            })
        };
        let mut actions: Vec<_> = persist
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
                let role = if self.leaves_role_to_options() {
                    "Reset its persisted read_only and super_read_only"
                } else {
                    "Persist read_only = OFF"
                };
                let intents = self.intents();
                intents.promotion = None;
                intents.set_failure(&format!(
                    "{source} is the source and accepts writes, but {error}. {role}, and remove its \
                     replication channel manually."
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

    /// Returns for how long the source has been observable within this stage.
    fn observed_ms(&self, source: &Server) -> u64 {
        let watch = self.watch(source).filter(|watch| watch.current().is_some());
        watch.map_or(0, |watch| {
            self.view.ms_since(watch.reach_since).min(self.step_ms())
        })
    }

    /// Moves on from a stage that does not end although the source is writable, because the source may have
    /// taken writes and applications have no other. Returns whether it did. Alerts report what is wrong.
    fn end_overdue_stage(&mut self, promotion: &Promotion, source: &Server) -> bool {
        let Some((since, seen)) = self
            .watch(source)
            .and_then(|watch| Some((watch.writable_since?, watch.current()?.clone())))
        else {
            return false;
        };
        if self.observed_ms(source).min(self.view.ms_since(since)) <= STAGE_MS_MAX {
            return false;
        }
        let awaits_hook =
            self.is_by_hook(promotion, &seen) && self.state.progress.unwritten.is_none();
        let text = match promotion.stage {
            Stage::Connecting => return false,
            Stage::Promoting if awaits_hook => return false,
            Stage::Promoting if promotion.origin.is_some() => {
                self.promoted(promotion, source, &seen);
                "no commit on it has reached kingbus. See `kingbus status`"
            }
            Stage::Promoting | Stage::Finishing => {
                let record = self.source_record(source, &seen);
                (self.intents().promotion, self.intents().source) = (None, record);
                "its settings could not be completed. Check its persisted variables and replication channels"
            }
        };
        // The warning comes first, because a long failure is truncated.
        let mut failure = format!("{source} is the source and is writable, but {text}.");
        if let Some(earlier) = &self.view.intents.failure {
            failure = format!("{failure} Earlier: {earlier}");
        }
        self.intents().set_failure(&failure);
        true
    }

    /// Fails if the new source cannot be promoted.
    fn check_deadline(&self, promotion: &Promotion, source: &Server) -> Result<(), PromotionError> {
        let Some(watch) = self
            .watch(source)
            .filter(|_| promotion.stage != Stage::Finishing)
        else {
            return Ok(());
        };
        let is_gone = self.view.ms_since(watch.reach_since) > UNOBSERVED_MS_MAX;
        let is_locked = watch.locked_since.is_some()
            && self.observed_ms(source) > OBSTRUCTED_MS_MAX
            && !promotion.force;
        match (&watch.rejected, watch.error()) {
            (Some((_, error)), _) => Err(PromotionError::Rejected {
                error: error.to_string(),
            }),
            (None, Some(error)) if is_gone => Err(PromotionError::Unobserved {
                error: error.to_string(),
            }),
            _ if is_locked => Err(PromotionError::Locked),
            _ if self.view.is_refused => Err(PromotionError::LostTransactions),
            _ if self.step_ms() > STAGE_MS_MAX && self.view.stream == Stream::Down => {
                Err(PromotionError::NotStreaming)
            }
            _ => Ok(()),
        }
    }
}
