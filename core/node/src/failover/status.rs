//! Reports the status of failover and of the candidates.

use kingbus_api::status::{CandidateStatus, FailoverStatus};
use kingbus_base::types::Tick;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Server;

use super::SourceProblem;
use super::choice::Readiness;
use crate::Node;

impl Node {
    /// Returns the failover status as the leader sees it.
    pub(crate) fn failover_status(&self) -> FailoverStatus {
        let catalog = &self.applied.catalog;
        let failover_state = &catalog.failover_state;
        let source = catalog.source.as_ref().map(SourceDefinition::server);
        let candidates = failover_state.candidates.iter().map(|candidate| {
            let server = candidate.definition.server();
            let is_source = Some(&server) == source.as_ref();
            let seen = self.failover.seen.get(&server);
            let facts = seen.and_then(|seen| seen.facts.as_ref());
            CandidateStatus {
                host: server.host.clone(),
                port: server.port,
                user: candidate.definition.user.clone(),
                priority: candidate.priority,
                is_source,
                read_only: facts.map(|facts| facts.read_only),
                ready: self.is_ready(&server),
                text: match is_source {
                    true => "it is the source".to_owned(),
                    false => self.standing_text(&server),
                },
            }
        });
        FailoverStatus {
            after_ms: failover_state.policy.after_ms,
            promotes: failover_state.policy.promotes,
            switching_to: failover_state
                .switch
                .as_ref()
                .filter(|switch| !switch.stays)
                .map(|switch| switch.to.to_string()),
            failed: self.failover.failed.as_ref().map(|(text, _)| text.clone()),
            had_all: self.had_all_of_source(),
            had_semi_sync: self.had_semi_sync_source(),
            next: self.best_candidate(true).map(|server| server.to_string()),
            candidates: candidates.collect(),
        }
    }

    fn is_ready(&self, server: &Server) -> bool {
        match self.standing(server, Tick(0)) {
            Readiness::Writable | Readiness::ReadOnly => true,
            Readiness::Missing(_)
            | Readiness::Diverged(_)
            | Readiness::Lost(_)
            | Readiness::Unknown(_) => false,
        }
    }

    /// Explains why a failover that is due is not happening.
    pub(crate) fn lacks_successor(&self) -> Option<String> {
        let (trouble, since) = self.failover.trouble?;
        let failover_state = &self.applied.catalog.failover_state;
        let text = match &self.failover.failed {
            Some((text, _)) => text,
            None if since.after_ms(failover_state.policy.after_ms?) > self.now => return None,
            None if failover_state.switch.is_some() => return None,
            None if trouble == SourceProblem::Unreachable && !self.had_all_of_source() => {
                "the store may lack what the source committed last, which would be lost"
            }
            None if self
                .best_candidate(failover_state.policy.promotes)
                .is_some() =>
            {
                return None;
            }
            None => "no candidate is ready",
        };
        Some(format!("no other source takes over: {text}"))
    }

    /// Returns the candidates that have diverged from the cluster, each with its errant GTIDs.
    pub(crate) fn diverged_candidates(&self) -> impl Iterator<Item = (Server, String)> {
        let candidates = self.applied.catalog.failover_state.candidates.iter();
        candidates.filter_map(|candidate| {
            let server = candidate.definition.server();
            match self.standing(&server, Tick(0)) {
                Readiness::Diverged(set) => Some((server, set.to_string())),
                Readiness::Writable
                | Readiness::ReadOnly
                | Readiness::Missing(_)
                | Readiness::Lost(_)
                | Readiness::Unknown(_) => None,
            }
        })
    }
}
