//! Handles admin requests for a switchover and for changes to the failover candidates.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::Tick;
use kingbus_base::version::Version;
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_log::state::failover_state::{CANDIDATES_MAX, FailoverChange, Server, Switch};

use super::candidates::Readiness;
use super::{FailoverHandler, SourceProblem};

impl FailoverHandler<'_> {
    /// Handles a request for a switchover to `to`, or to the best candidate if `to` is `None`.
    pub(crate) fn request_switchover(&mut self, token: u64, to: Option<Server>) {
        let wanted = match self.check_switchover(to) {
            Ok(to) => to,
            Err(refusal) => return self.request_handler().answer(token, Some(refusal)),
        };
        self.failover.failed = None;
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        let switch = Switch {
            to: wanted,
            promotes: true,
            left: false,
            fences: false,
            stays: false,
        };
        let change = FailoverChange::Switch(Some(switch));
        let command = Command::ChangeFailover { by, number, change };
        self.request_handler().propose(token, number, &command);
    }

    fn check_switchover(&self, to: Option<Server>) -> Result<Server, Refusal> {
        if !self.consensus.leads_with_all_applied() {
            return Err(self.consensus.not_leader_error(self.node));
        }
        let failover_state = &self.node.applied.catalog.failover_state;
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
        let is_gone = matches!(self.failover.problem, Some((SourceProblem::Unreachable, _)));
        if is_gone && !self.ingest.was_caught_up(self.node, self.health) {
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
                .failover
                .best_candidate(self.node, true)
                .ok_or_else(|| Refusal::new(ErrorCode::Rejected, text));
        };
        let source = self.node.applied.catalog.source.as_ref();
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
        match self.failover.readiness(self.node, &to, Tick(0)) {
            Readiness::Unknown(_) | Readiness::Diverged(_) | Readiness::Lost(_) => {
                Err(Refusal::new(
                    ErrorCode::Rejected,
                    format!(
                        "{to} cannot take over: {}",
                        self.failover.readiness_text(self.node, &to)
                    ),
                ))
            }
            Readiness::Missing(set) if set.intersects(&self.node.applied.purged) => {
                Err(Refusal::new(
                    ErrorCode::Rejected,
                    format!(
                        "{to} cannot take over: it lacks {}, which the store has purged",
                        set.minus(&set.minus(&self.node.applied.purged))
                    ),
                ))
            }
            Readiness::Missing(_) | Readiness::ReadOnly | Readiness::Writable => Ok(to),
        }
    }

    /// Handles a request to change the failover candidates or policy.
    pub(crate) fn change_failover(&mut self, token: u64, change: FailoverChange) {
        if self.node.applied.cluster_version < Version::SECOND {
            let text = "a node of the cluster runs an older version, which knows no candidates: upgrade it";
            return self
                .request_handler()
                .refuse(token, ErrorCode::UpgradeRequired, text);
        }
        let failover_state = &self.node.applied.catalog.failover_state;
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
            return self.request_handler().refuse(token, code, &text);
        }
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        let command = Command::ChangeFailover { by, number, change };
        self.request_handler().propose(token, number, &command);
    }
}
