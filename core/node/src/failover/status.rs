//! Reports the status of failover and of the candidates.

use kingbus_api::status::{CandidateStatus, SuccessionStatus};
use kingbus_base::types::Tick;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::succession::Server;

use super::Trouble;
use super::choice::Standing;
use crate::Node;

impl Node {
    /// Returns the failover status as the leader sees it.
    pub(crate) fn succession_status(&self) -> SuccessionStatus {
        let catalog = &self.applied.catalog;
        let succession = &catalog.succession;
        let source = catalog.source.as_ref().map(SourceDefinition::server);
        let candidates = succession.candidates.iter().map(|candidate| {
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
        SuccessionStatus {
            after_ms: succession.policy.after_ms,
            promotes: succession.policy.promotes,
            switching_to: succession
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
            Standing::Writable | Standing::ReadOnly => true,
            Standing::Lacks(_)
            | Standing::Diverged(_)
            | Standing::Lost(_)
            | Standing::Unknown(_) => false,
        }
    }

    /// Explains why a failover that is due is not happening.
    pub(crate) fn lacks_successor(&self) -> Option<String> {
        let (trouble, since) = self.failover.trouble?;
        let succession = &self.applied.catalog.succession;
        let text = match &self.failover.failed {
            Some((text, _)) => text,
            None if since.after_ms(succession.policy.after_ms?) > self.now => return None,
            None if succession.switch.is_some() => return None,
            None if trouble == Trouble::Gone && !self.had_all_of_source() => {
                "the store may lack what the source committed last, which would be lost"
            }
            None if self.best_candidate(succession.policy.promotes).is_some() => return None,
            None => "no candidate is ready",
        };
        Some(format!("no other source takes over: {text}"))
    }

    /// Returns the candidates that have diverged from the cluster, each with its errant GTIDs.
    pub(crate) fn diverged_candidates(&self) -> impl Iterator<Item = (Server, String)> {
        let candidates = self.applied.catalog.succession.candidates.iter();
        candidates.filter_map(|candidate| {
            let server = candidate.definition.server();
            match self.standing(&server, Tick(0)) {
                Standing::Diverged(set) => Some((server, set.to_string())),
                Standing::Writable
                | Standing::ReadOnly
                | Standing::Lacks(_)
                | Standing::Lost(_)
                | Standing::Unknown(_) => None,
            }
        })
    }
}
