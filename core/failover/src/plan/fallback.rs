//! Replaces a new source whose promotion has failed.

use kingbus_api::failover::CheckCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Cause, Operation, Promotion, Stage};
use kingbus_mysql::{Lock, Observation};

use super::Planner;
use crate::checks;

impl Planner<'_> {
    /// Replaces a new source that has failed by the old one or by another candidate.
    pub(super) fn fall_back(&mut self, promotion: &Promotion, source: &Server, reason: &str) {
        let Some(origin) = &promotion.origin else {
            // A source that takes writes is left as it is, and alerts report what it is missing.
            let is_denied = self.watch(source).is_some_and(|watch| watch.is_denied());
            if let Some(seen) = self
                .settle(source)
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
                Some(seen) if !seen.is_writable() || seen.lock == Some(Lock::Commits) => {
                    Cause::Switchover
                }
                Some(_) | None => return,
            },
        };
        let is_inherited = self.state.progress.led_since == Some(self.state.progress.since);
        if promotion.stage != Stage::Connecting && is_inherited && self.may_hook_linger() {
            return;
        }
        let seen = self.topology().current(source);
        let returned = seen.and_then(|seen| self.returned_origin(promotion, seen));
        let origin = returned.as_ref().unwrap_or(origin);
        let is_usable =
            origin != source && self.can_return_to(origin) && !self.is_kept_offline(origin);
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
        if cause == Cause::Unusable
            && let Some((to, _)) = &next
            && let Some(obstacle) =
                self.chooser()
                    .obstacle_to_fall_back(origin, to, promotion.force)
        {
            let text = format!("The promotion of {source} failed. {reason} {obstacle}");
            return self.intents().set_failure(&text);
        }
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

    /// Returns the replaced source if it is back and fenced, has transactions that its successor does
    /// not, and can take over again.
    pub(super) fn returned_origin(
        &self,
        promotion: &Promotion,
        source: &Observation,
    ) -> Option<Server> {
        let topology = self.topology();
        let (origin, seen) = topology.intact_origin()?;
        let is_ahead = !seen.is_writable() && !source.executed.contains_set(&seen.executed);
        let is_preferred =
            is_ahead && !promotion.force && !source.is_writable() && self.can_return_to(origin);
        is_preferred.then(|| origin.clone())
    }

    /// Whether a former source is about to replace its successor.
    pub(super) fn takes_over_again(&self, server: &Server) -> bool {
        let pending = self
            .view
            .intents
            .promotion
            .as_ref()
            .zip(self.topology().current(&self.source()));
        pending
            .and_then(|(promotion, seen)| self.returned_origin(promotion, seen))
            .as_ref()
            == Some(server)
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
}
