//! Evaluates the failover candidates and chooses the new source.

use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::{Candidate, Server};
use serde::Serialize;

use super::Failover;
use crate::state::NodeState;

/// The last known state of a server.
#[derive(Debug, Default, Serialize)]
pub(super) struct ProbeResult {
    /// Time of the last successful probe.
    pub(super) at: Tick,
    pub(super) facts: Option<Box<SourceFacts>>,
    /// The error, if the last probe failed.
    pub(super) error: Option<String>,
}

/// How ready a server is to become the source.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// It has every transaction that the cluster has, and is writable.
    Writable,
    /// It has every transaction, and is read-only.
    ReadOnly,
    /// It is missing these GTIDs.
    Missing(GtidSet),
    /// It is missing some GTIDs, and has these errant ones that the cluster does not have.
    Diverged(GtidSet),
    /// It is missing these GTIDs of its own. It would not replicate them back, and may reuse them
    /// for other transactions.
    Lost(GtidSet),
    /// It is not responding, for this reason.
    Unknown(String),
}

impl Failover {
    /// Returns a server's readiness, based only on a probe that succeeded at or after `since`.
    pub(super) fn readiness(&self, node: &NodeState, server: &Server, since: Tick) -> Readiness {
        let Some(seen) = self.probes.get(server) else {
            return Readiness::Unknown("it was not asked yet".to_owned());
        };
        match (&seen.facts, &seen.error) {
            (_, Some(error)) => Readiness::Unknown(error.clone()),
            (Some(facts), None) if seen.at >= since => {
                let executed = &node.applied.executed;
                let mut lacks = executed.minus(&facts.executed);
                lacks.subtract(&facts.owned);
                let more = facts.executed.minus(executed);
                let own = lacks.of_uuid(facts.server_uuid);
                match facts.read_only {
                    _ if !lacks.is_empty() && !more.is_empty() => Readiness::Diverged(more),
                    _ if !own.is_empty() => Readiness::Lost(own),
                    _ if !lacks.is_empty() => Readiness::Missing(lacks),
                    true => Readiness::ReadOnly,
                    false => Readiness::Writable,
                }
            }
            (_, None) => Readiness::Unknown("it has not answered yet".to_owned()),
        }
    }

    /// Describes a server's readiness for operators.
    pub(super) fn readiness_text(&self, node: &NodeState, server: &Server) -> String {
        let is_answered = self
            .probes
            .get(server)
            .is_some_and(|seen| seen.error.is_none());
        if server.is_service() && is_answered {
            let all = node.applied.catalog.failover_state.candidates.iter();
            let named = all.filter(|one| one.named_by.as_ref() == Some(server));
            return format!("SRV records, which name {} of these servers", named.count());
        }
        match self.readiness(node, server, Tick(0)) {
            Readiness::Writable => "it has everything and is writable".to_owned(),
            Readiness::ReadOnly => "it has everything and is read-only".to_owned(),
            Readiness::Missing(set) => format!("it lacks {set}"),
            Readiness::Diverged(set) => format!(
                "it has transactions that the store lacks, and lacks others: {set}. Give it a new copy of \
                 the data"
            ),
            Readiness::Lost(set) => format!(
                "it has lost transactions of its own: {set}. Give it a new copy of the data"
            ),
            Readiness::Unknown(text) => text,
        }
    }

    /// Chooses the new source. Prefers a server that has already been made writable, then one that
    /// has every transaction, then the one missing the fewest. The lowest priority value breaks
    /// ties.
    pub(super) fn best_candidate(&self, node: &NodeState, promotes: bool) -> Option<Server> {
        let catalog = &node.applied.catalog;
        let source = catalog.source.as_ref().map(SourceDefinition::server);
        let candidates = catalog.failover_state.candidates.iter();
        let ranked = candidates.filter_map(|candidate| {
            let server = candidate.definition.server();
            let rank = self.rank(node, candidate, &server, promotes)?;
            (Some(&server) != source.as_ref()).then_some((rank, server))
        });
        ranked.min().map(|(_, server)| server)
    }

    fn rank(
        &self,
        node: &NodeState,
        candidate: &Candidate,
        server: &Server,
        promotes: bool,
    ) -> Option<(u8, u64, u32)> {
        let priority = candidate.priority;
        match self.readiness(node, server, Tick(0)) {
            Readiness::Writable => Some((0, 0, priority)),
            Readiness::ReadOnly if promotes => Some((1, 0, priority)),
            Readiness::Missing(set) if promotes && !set.intersects(&node.applied.purged) => {
                Some((2, set.count(), priority))
            }
            Readiness::ReadOnly
            | Readiness::Missing(_)
            | Readiness::Diverged(_)
            | Readiness::Lost(_)
            | Readiness::Unknown(_) => None,
        }
    }
}
