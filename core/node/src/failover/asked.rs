//! Handles admin requests for a switchover and for changes to the failover candidates.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::Tick;
use kingbus_base::version::Version;
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_log::state::failover_state::{CANDIDATES_MAX, FailoverChange, Server, Switch};

use super::SourceProblem;
use super::choice::Readiness;
use crate::Node;

impl Node {
    /// Handles a request for a switchover to `to`, or to the best candidate if `to` is `None`.
    pub(crate) fn switch_asked(&mut self, token: u64, to: Option<Server>) {
        let wanted = match self.may_switch(to) {
            Ok(to) => to,
            Err(refusal) => return self.answer(token, Some(refusal)),
        };
        self.failover.failed = None;
        let (by, number) = (self.config.id.0, self.next_request());
        let switch = Switch {
            to: wanted,
            promotes: true,
            left: false,
            fences: false,
            stays: false,
        };
        let change = FailoverChange::Switch(Some(switch));
        let command = Command::ChangeFailover { by, number, change };
        self.request_command(token, number, &command);
    }

    fn may_switch(&self, to: Option<Server>) -> Result<Server, Refusal> {
        if !self.leads_with_all_applied() {
            return Err(self.who_leads());
        }
        let failover_state = &self.applied.catalog.failover_state;
        if failover_state
            .switch
            .as_ref()
            .is_some_and(|switch| switch.stays)
        {
            return Err(Refusal::new(
                ErrorCode::InProgress,
                "the source is being made writable again; try again",
            ));
        }
        if let Some(switch) = &failover_state.switch {
            return Err(Refusal::new(
                ErrorCode::InProgress,
                format!("the store is going over to {} just now", switch.to),
            ));
        }
        let is_gone = matches!(self.failover.trouble, Some((SourceProblem::Unreachable, _)));
        if is_gone && !self.had_all_of_source() {
            let text = "the source is gone, and the store may lack what it committed last. If that is lost, \
                        name the next one with `kingbus source set`";
            return Err(Refusal::new(ErrorCode::Rejected, text));
        }
        if failover_state.candidates.is_empty() {
            return Err(Refusal::new(
                ErrorCode::Rejected,
                "there is no candidate: kingbus source add names one",
            ));
        }
        let Some(to) = to else {
            let text = "no candidate can take over now: kingbus source candidates says why";
            return self
                .best_candidate(true)
                .ok_or_else(|| Refusal::new(ErrorCode::Rejected, text));
        };
        let source = self.applied.catalog.source.as_ref();
        if source.map(SourceDefinition::server).as_ref() == Some(&to) {
            return Err(Refusal::new(
                ErrorCode::Rejected,
                format!("{to} is the source already"),
            ));
        }
        if failover_state.candidate(&to).is_none() || to.is_service() {
            return Err(Refusal::new(
                ErrorCode::NotFound,
                format!("{to} is no candidate: kingbus source candidates lists them"),
            ));
        }
        match self.standing(&to, Tick(0)) {
            Readiness::Unknown(_) | Readiness::Diverged(_) | Readiness::Lost(_) => {
                Err(Refusal::new(
                    ErrorCode::Rejected,
                    format!("{to} cannot take over: {}", self.standing_text(&to)),
                ))
            }
            Readiness::Missing(set) if set.intersects(&self.applied.purged) => Err(Refusal::new(
                ErrorCode::Rejected,
                format!(
                    "{to} cannot take over: it lacks {}, which the store has purged",
                    set.minus(&set.minus(&self.applied.purged))
                ),
            )),
            Readiness::Missing(_) | Readiness::ReadOnly | Readiness::Writable => Ok(to),
        }
    }

    /// Handles a request to change the failover candidates or policy.
    pub(crate) fn change_failover(&mut self, token: u64, change: FailoverChange) {
        if self.applied.cluster_version < Version::SECOND {
            let text = "a node of the cluster runs an older version, which knows no candidates: upgrade it";
            return self.refuse_request(token, ErrorCode::UpgradeRequired, text);
        }
        let failover_state = &self.applied.catalog.failover_state;
        let refused = match &change {
            FailoverChange::Add(one) => {
                let is_new = failover_state.candidate(&one.definition.server()).is_none();
                let is_full = failover_state.candidates.len() >= CANDIDATES_MAX;
                let text = format!("there are {CANDIDATES_MAX} candidates, and no more can be");
                (is_new && is_full).then_some((ErrorCode::Rejected, text))
            }
            FailoverChange::Remove(server) => match failover_state.candidate(server) {
                None => Some((ErrorCode::NotFound, format!("{server} is no candidate"))),
                Some(one) => one.named_by.as_ref().map(|service| {
                    let text = format!(
                        "{service} names {server}: delete its SRV record, or remove {service}"
                    );
                    (ErrorCode::Rejected, text)
                }),
            },
            FailoverChange::Policy(_)
            | FailoverChange::Switch(_)
            | FailoverChange::Resolved(..) => None,
        };
        if let Some((code, text)) = refused {
            return self.refuse_request(token, code, &text);
        }
        let (by, number) = (self.config.id.0, self.next_request());
        let command = Command::ChangeFailover { by, number, change };
        self.request_command(token, number, &command);
    }
}
