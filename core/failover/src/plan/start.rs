//! Starts an operation, on an operator's request or by the failover policy.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_log::state::intents::Operation;
use tracing::debug;

use super::Planner;
use super::conditions::awaits_tables;
use crate::checks;
use crate::choice::Verdict;
use crate::precautions::busy;
use crate::reconciler::Output;
use crate::view::{Stream, View};

/// A request waits this long for new observations of the servers, or for a step to finish.
const CHECK_MS_MAX: u64 = 6_000;

/// It is answered after this time at the latest, which is before a forwarding node gives up.
const REQUEST_MS_MAX: u64 = 9_000;

impl Planner<'_> {
    /// Proposes an operation if one is requested or due, and returns whether it did.
    pub(super) fn start_operation(&mut self) -> bool {
        let operation = match self.decide_request() {
            Some(operation) => operation,
            None => match self.chooser().automatic() {
                Verdict::Start(operation) => *operation,
                Verdict::NotDue | Verdict::Blocked(_) => return false,
            },
        };
        self.log_choice(&operation);
        let intents = self.intents();
        intents
            .channels
            .retain(|(server, _)| *server != operation.to);
        (intents.last_id, intents.failure) = (operation.id, None);
        intents.operation = Some(operation);
        true
    }

    fn log_choice(&self, operation: &Operation) {
        let topology = self.topology();
        debug!(
            id = operation.id,
            to = %operation.to,
            cause = ?operation.cause,
            problem = ?self.chooser().problem(),
            is_current = self.state.liveness.is_current(),
            promotes = operation.promotes,
            force = operation.force,
            "starting an operation"
        );
        for candidate in self.view.candidates() {
            let server = candidate.definition.server();
            let seen = topology.current(&server);
            debug!(
                %server,
                blockers = ?checks::candidate(topology, &server).blockers,
                has_failed = self.chooser().has_failed(&server),
                ahead = seen.map(|seen| topology.ahead(seen).count()),
                missing = seen.map(|seen| topology.missing(seen).count()),
                priority = candidate.priority,
                version = seen.map(|seen| seen.version.as_str()),
                "considered a candidate"
            );
        }
    }

    fn decide_request(&mut self) -> Option<Operation> {
        let request = self.state.request.as_ref()?;
        let (topology, source) = (self.topology(), self.source());
        let mut involved = topology.servers.iter().filter(|(server, _)| {
            **server == source
                || request
                    .switchover
                    .to
                    .as_ref()
                    .is_none_or(|to| to == *server)
        });
        let is_checked = involved.all(|(_, watch)| watch.is_as_of(request.at));
        // A source that is reconnecting or has just vanished is about to show which of the two it is.
        let is_clear = self.view.stream != Stream::Down && self.view.intents.promotion.is_none()
            || self
                .chooser()
                .problem()
                .is_some_and(|_| self.view.stream == Stream::Down)
            || self.view.applied.catalog.paused;
        let may_wait = self.view.ms_since(request.at) < CHECK_MS_MAX;
        if !(is_checked && is_clear) && may_wait {
            return None;
        }
        match self.chooser().requested(&request.switchover) {
            Ok(operation) if request.switchover.is_dry_run => {
                if may_wait && awaits_tables(topology, &operation) {
                    return None;
                }
                let seen = topology.current(&source).filter(|_| !operation.force);
                let text = seen.and_then(|seen| busy(seen));
                let text = text.map(|text| format!("The source is busy: {text}"));
                self.answer(text.map(Refusal::rejected));
                None
            }
            Ok(operation) => {
                self.state.request.as_mut()?.operation = Some(operation.id);
                Some(operation)
            }
            Err(refusal) => {
                self.answer(Some(refusal));
                None
            }
        }
    }

    /// Abandons the operation if an operator has asked for that, and returns whether it did.
    pub(super) fn cancel_operation(&mut self) -> bool {
        let Some(token) = self.state.cancel else {
            return false;
        };
        if let Some(operation) = &self.view.intents.operation {
            let text = format!("The switchover to {} was canceled.", operation.to);
            self.intents().abandon(&text);
            return true;
        }
        self.state.cancel = None;
        self.state
            .out
            .push_back(Output::Answer(token, too_late_to_cancel(self.view)));
        false
    }

    /// Answers a request whose operation is in the log, or that has waited too long.
    pub(super) fn expire_request(&mut self) {
        let Some(request) = &self.state.request else {
            return;
        };
        if request
            .operation
            .is_some_and(|id| id <= self.view.intents.last_id)
        {
            self.answer(None);
        } else if self.view.ms_since(request.at) > REQUEST_MS_MAX {
            let text = "The switchover was not confirmed in time, and may still start. See `kingbus \
                        candidates`.";
            self.answer(Some(Refusal::new(ErrorCode::Timeout, text)));
        }
    }

    /// Refuses a request that cannot be considered at all.
    pub(super) fn refuse_request(&mut self) {
        let refusal = match &self.view.intents.operation {
            _ if self.state.request.is_none() => return,
            _ if let Some(text) = self.topology().recovery_conflict() => Refusal::rejected(text),
            Some(operation) => {
                let text = format!(
                    "Operation {} is already switching to {}.",
                    operation.id, operation.to
                );
                Refusal::new(ErrorCode::InProgress, text)
            }
            None if self.view.source().is_none() => Refusal::rejected(
                "No source is configured. Configure one with `kingbus source set`.",
            ),
            None if !self.view.manages_servers() => {
                Refusal::rejected("There is no candidate. Add one with `kingbus candidates add`.")
            }
            None => return,
        };
        self.answer(Some(refusal));
    }

    fn answer(&mut self, refusal: Option<Refusal>) {
        if let Some(request) = self.state.request.take() {
            self.state
                .out
                .push_back(Output::Answer(request.token, refusal));
        }
    }
}

/// A promotion is never undone.
pub(crate) fn too_late_to_cancel(view: &View<'_>) -> Option<Refusal> {
    let origin = view.intents.promotion.as_ref()?.origin.as_ref()?;
    let text = format!(
        "The new source is already being promoted. To go back, run `kingbus switchover {origin}`."
    );
    Some(Refusal::rejected(text))
}
