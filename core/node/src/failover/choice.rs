//! Which candidate takes over.

use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::succession::{Candidate, Server};
use serde::Serialize;

use crate::Node;

/// What a server said of itself.
#[derive(Debug, Default, Serialize)]
pub(super) struct Seen {
    /// When it was asked last with success.
    pub(super) at: Tick,
    pub(super) facts: Option<Box<SourceFacts>>,
    /// Why it did not answer the last time.
    pub(super) error: Option<String>,
}

/// How far a server is from being the source.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It has all that the store has, and takes writes.
    Writable,
    /// It has all, and takes none.
    ReadOnly,
    /// It lacks these.
    Lacks(GtidSet),
    /// It lacks some, and has these that the store lacks: it went another way.
    Diverged(GtidSet),
    /// It lacks these of its own. It would not take them back, and may give their GTIDs to others.
    Lost(GtidSet),
    /// It does not answer: why.
    Unknown(String),
}

impl Node {
    /// How a server stands, if it has said so since then.
    pub(super) fn standing(&self, server: &Server, since: Tick) -> Standing {
        let Some(seen) = self.failover.seen.get(server) else {
            return Standing::Unknown("it was not asked yet".to_owned());
        };
        match (&seen.facts, &seen.error) {
            (_, Some(error)) => Standing::Unknown(error.clone()),
            (Some(facts), None) if seen.at >= since => {
                let executed = &self.applied.executed;
                let mut lacks = executed.minus(&facts.executed);
                lacks.subtract(&facts.owned);
                let more = facts.executed.minus(executed);
                let own = lacks.of_uuid(facts.server_uuid);
                match facts.read_only {
                    _ if !lacks.is_empty() && !more.is_empty() => Standing::Diverged(more),
                    _ if !own.is_empty() => Standing::Lost(own),
                    _ if !lacks.is_empty() => Standing::Lacks(lacks),
                    true => Standing::ReadOnly,
                    false => Standing::Writable,
                }
            }
            (_, None) => Standing::Unknown("it has not answered yet".to_owned()),
        }
    }

    /// The same for people.
    pub(super) fn standing_text(&self, server: &Server) -> String {
        let is_answered = self
            .failover
            .seen
            .get(server)
            .is_some_and(|seen| seen.error.is_none());
        if server.is_service() && is_answered {
            let all = self.applied.catalog.succession.candidates.iter();
            let named = all.filter(|one| one.named_by.as_ref() == Some(server));
            return format!("SRV records, which name {} of these servers", named.count());
        }
        match self.standing(server, Tick(0)) {
            Standing::Writable => "it has everything and is writable".to_owned(),
            Standing::ReadOnly => "it has everything and is read-only".to_owned(),
            Standing::Lacks(set) => format!("it lacks {set}"),
            Standing::Diverged(set) => format!(
                "it has transactions that the store lacks, and lacks others: {set}. Give it a new copy of \
                 the data"
            ),
            Standing::Lost(set) => format!(
                "it has lost transactions of its own: {set}. Give it a new copy of the data"
            ),
            Standing::Unknown(text) => text,
        }
    }

    /// Who can take over: first whoever somebody has made writable, then whoever has everything, then whoever
    /// lacks least; of those, the one with the lowest priority.
    pub(super) fn best_candidate(&self, promotes: bool) -> Option<Server> {
        let catalog = &self.applied.catalog;
        let source = catalog.source.as_ref().map(SourceDefinition::server);
        let candidates = catalog.succession.candidates.iter();
        let ranked = candidates.filter_map(|candidate| {
            let server = candidate.definition.server();
            let rank = self.rank(candidate, &server, promotes)?;
            (Some(&server) != source.as_ref()).then_some((rank, server))
        });
        ranked.min().map(|(_, server)| server)
    }

    fn rank(
        &self,
        candidate: &Candidate,
        server: &Server,
        promotes: bool,
    ) -> Option<(u8, u64, u32)> {
        let priority = candidate.priority;
        match self.standing(server, Tick(0)) {
            Standing::Writable => Some((0, 0, priority)),
            Standing::ReadOnly if promotes => Some((1, 0, priority)),
            Standing::Lacks(set) if promotes && !set.intersects(&self.applied.purged) => {
                Some((2, set.count(), priority))
            }
            Standing::ReadOnly
            | Standing::Lacks(_)
            | Standing::Diverged(_)
            | Standing::Lost(_)
            | Standing::Unknown(_) => None,
        }
    }
}
