//! Reports the status of failover and of the candidates.

use kingbus_api::status::{CandidateStatus, FailoverStatus};
use kingbus_base::types::Tick;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Server;

use super::candidates::Readiness;
use super::{Failover, SourceProblem};
use crate::health::Health;
use crate::ingest::Ingest;
use crate::state::NodeState;

impl Failover {
    /// Returns the failover status as the leader sees it.
    pub(crate) fn status(
        &self,
        node: &NodeState,
        ingest: &Ingest,
        health: &Health,
    ) -> FailoverStatus {
        let catalog = &node.applied.catalog;
        let failover_state = &catalog.failover_state;
        let source = catalog.source.as_ref().map(SourceDefinition::server);
        let candidates = failover_state.candidates.iter().map(|candidate| {
            let server = candidate.definition.server();
            let is_source = Some(&server) == source.as_ref();
            let seen = self.probes.get(&server);
            let facts = seen.and_then(|seen| seen.facts.as_ref());
            CandidateStatus {
                host: server.host.clone(),
                port: server.port,
                user: candidate.definition.user.clone(),
                priority: candidate.priority,
                is_source,
                read_only: facts.map(|facts| facts.read_only),
                ready: self.is_ready(node, &server),
                text: match is_source {
                    true => "it is the source".to_owned(),
                    false => self.readiness_text(node, &server),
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
            failed: self.failed.as_ref().map(|(text, _)| text.clone()),
            had_all: ingest.was_caught_up(node, health),
            had_semi_sync: ingest.had_semi_sync_source(health),
            next: self
                .best_candidate(node, true)
                .map(|server| server.to_string()),
            candidates: candidates.collect(),
        }
    }

    fn is_ready(&self, node: &NodeState, server: &Server) -> bool {
        match self.readiness(node, server, Tick(0)) {
            Readiness::Writable | Readiness::ReadOnly => true,
            Readiness::Missing(_)
            | Readiness::Diverged(_)
            | Readiness::Lost(_)
            | Readiness::Unknown(_) => false,
        }
    }

    /// Explains why a failover that is due is not happening.
    pub(crate) fn blocked_reason(
        &self,
        node: &NodeState,
        ingest: &Ingest,
        health: &Health,
    ) -> Option<String> {
        let (problem, since) = self.problem?;
        let failover_state = &node.applied.catalog.failover_state;
        let text = match &self.failed {
            Some((text, _)) => text,
            None if since.after_ms(failover_state.policy.after_ms?) > node.now => return None,
            None if failover_state.switch.is_some() => return None,
            None if problem == SourceProblem::Unreachable
                && !ingest.was_caught_up(node, health) =>
            {
                "the store may lack what the source committed last, which would be lost"
            }
            None if self
                .best_candidate(node, failover_state.policy.promotes)
                .is_some() =>
            {
                return None;
            }
            None => "no candidate is ready",
        };
        Some(format!("no other source takes over: {text}"))
    }

    /// Returns the candidates that have diverged from the cluster, each with its errant GTIDs.
    pub(crate) fn diverged_candidates(
        &self,
        node: &NodeState,
    ) -> impl Iterator<Item = (Server, String)> {
        let candidates = node.applied.catalog.failover_state.candidates.iter();
        candidates.filter_map(move |candidate| {
            let server = candidate.definition.server();
            match self.readiness(node, &server, Tick(0)) {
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
