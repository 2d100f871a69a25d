//! Decides whether a server that an operator names may be configured. Addresses get mistyped, and scripts
//! are run again after a switchover.

use kingbus_api::facts::ENCRYPTS_BINLOG;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::Observation;
use serde::{Deserialize, Serialize};

use crate::integrity::Mismatch;
use crate::topology::Topology;
use crate::view::Stream;

/// What a server is to be configured as.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    Source,
    Candidate,
    /// A server that is not the current source, and is to become it. This role is only about what kingbus
    /// could expose or weaken there, and only cluster version 7 has it.
    NewSource {
        defers_to_standby: bool,
    },
}

/// Why it must not be. Each text follows the server's address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Objection {
    #[error(
        "is writable, has its own history and does not replicate from this stream, so it looks like the \
         primary of another replica set. Check the address."
    )]
    ForeignPrimary,
    #[error("cannot be checked, and the current source is working. Check the address.")]
    Unchecked,
    #[error("is in maintenance. End that with `kingbus candidates maintenance --end` first.")]
    Maintenance,
    #[error("was emptied or reloaded, and may not have all of the data.")]
    Reloading,
    #[error("is missing tables that the source has. See `kingbus candidates`.")]
    MissingTables,
    #[error("is missing transactions of the current source, which is working. Check the address.")]
    MissingTransactions,
    #[error(
        "is a replica of kingbus, and the current source is writable. To promote it, run `kingbus \
         switchover`."
    )]
    OwnReplica,
    #[error(
        "is read-only and does not replicate, and the current source is writable. To promote it, run \
         `kingbus switchover`."
    )]
    ReadOnly,
    #[error(
        "may have been replaced by a failover that the recovered log does not have. See `kingbus status`."
    )]
    Unconfirmed,
    #[error(
        "has a semi-sync replica. If kingbus acknowledged commits in its place, a failover to that replica \
         could lose them. Add --semi-sync=false, or --semi-sync if kingbus is to replace it. In a file or \
         over HTTP, set semi_sync."
    )]
    Standby,
    #[error("cannot be used: {0}.")]
    Unprotected(String),
    #[error(
        "{0} Consumers and replicas of kingbus can have rows that it does not. To abandon those rows, run \
         `kingbus source accept-loss`."
    )]
    PromotedEarly(String),
    #[error("{0}")]
    HasAbandoned(String),
}

impl Topology<'_> {
    /// `seen` is `None` if the server was not observed.
    pub(crate) fn objection(
        &self,
        role: Role,
        server: &Server,
        seen: Option<&Observation>,
    ) -> Option<Objection> {
        match role {
            Role::Candidate => self
                .objection_to_candidate(server, seen?)
                .or(self.lack_of_protection(server, seen?)),
            Role::NewSource { defers_to_standby } => {
                self.lack_of_protection(server, seen?).or(self
                    .objection_to_acknowledging(seen?)
                    .filter(|_| defers_to_standby))
            }
            Role::Source if let Some(text) = self.early_promotion(server) => {
                Some(Objection::PromotedEarly(text))
            }
            Role::Source if self.view.is_source(server) => self.objection_to_same_source(server),
            Role::Source if self.view.is_in_maintenance(server) => Some(Objection::Maintenance),
            Role::Source if let Some(text) = seen.and_then(|seen| self.abandoned_rows(seen)) => {
                Some(Objection::HasAbandoned(text))
            }
            Role::Source => match seen {
                Some(seen) => self.objection_to_new_source(server, seen),
                None => self.objection_to_unobserved_source(server),
            },
        }
    }

    /// A login or ingest would fail later. A server that is already in use raises an alert instead.
    fn lack_of_protection(&self, server: &Server, seen: &Observation) -> Option<Objection> {
        if self.view.definition(server).is_some() {
            return None;
        }
        let is_encrypted = ENCRYPTS_BINLOG.iter().any(|name| seen.is_on(name));
        let is_other_server = Some(seen.uuid) != self.source_uuid();
        let exposure = (self.view.encryption_refusal).filter(|_| is_encrypted && is_other_server);
        let text = seen.certificate_risk.as_deref().or(exposure)?;
        Some(Objection::Unprotected(text.to_owned()))
    }

    fn objection_to_acknowledging(&self, seen: &Observation) -> Option<Objection> {
        // Another address of the source changes nothing for its standby.
        let acknowledges =
            self.view.semi_sync_since.is_some() && Some(seen.uuid) == self.source_uuid();
        (!acknowledges && seen.has_standby(false)).then_some(Objection::Standby)
    }

    /// A server without GTIDs is accepted, because it may only have to be set up yet.
    fn objection_to_candidate(&self, server: &Server, seen: &Observation) -> Option<Objection> {
        let is_known =
            self.view.definition(server).is_some() || Some(seen.uuid) == self.source_uuid();
        let is_unrelated =
            !seen.executed.is_empty() && self.mismatch(server, seen) == Some(Mismatch::Unrelated);
        (!is_known && is_unrelated && seen.is_writable()).then_some(Objection::ForeignPrimary)
    }

    /// Configuring the source again would vouch for it.
    fn objection_to_same_source(&self, source: &Server) -> Option<Objection> {
        if self.recovery_conflict().is_some() {
            return Some(Objection::Unconfirmed);
        }
        self.view
            .safeguards()
            .was_reset(source)
            .then_some(Objection::Reloading)
    }

    /// Configuring it would erase what is recorded against it.
    fn objection_to_unobserved_source(&self, server: &Server) -> Option<Objection> {
        if self.view.safeguards().was_reset(server) {
            Some(Objection::Reloading)
        } else if !self.missing_tables(server).is_empty() {
            Some(Objection::MissingTables)
        } else {
            self.has_working_writer().then_some(Objection::Unchecked)
        }
    }

    fn objection_to_new_source(&self, server: &Server, seen: &Observation) -> Option<Objection> {
        let view = self.view;
        let mismatch = self.mismatch(server, seen);
        match mismatch {
            Some(Mismatch::Reloading | Mismatch::Replaced) => return Some(Objection::Reloading),
            Some(Mismatch::MissingTables) => return Some(Objection::MissingTables),
            Some(Mismatch::Unrelated) | None => {}
        }
        let is_alias = Some(seen.uuid) == self.source_uuid();
        if is_alias {
            return None;
        }
        if !self.is_source_working() {
            let is_mistake = self.is_own_replica(seen) && self.is_source_waiting();
            return is_mistake.then_some(Objection::OwnReplica);
        }
        if self.is_own_replica(seen) {
            return Some(Objection::OwnReplica);
        }
        // A replica of the source, or a member of its group, can relay its binlog.
        let may_relay = seen.group.is_some()
            || seen
                .channels
                .as_ref()
                .is_none_or(|all| all.iter().any(|channel| channel.receiver));
        if may_relay && mismatch.is_none() {
            return None;
        }
        if !seen.is_writable() && mismatch.is_none() {
            return Some(Objection::ReadOnly);
        }
        // Ingest would refuse it too, but only after leaving a source whose clients depend on kingbus.
        let is_in_commit_path = view.manages_servers() || view.semi_sync_since.is_some();
        (is_in_commit_path && !self.missing(seen).is_empty())
            .then_some(Objection::MissingTransactions)
    }

    /// Whether leaving the source would send applications away from a working server.
    fn has_working_writer(&self) -> bool {
        self.view.manages_servers()
            && !self.view.applied.executed.is_empty()
            && self.is_source_working()
    }

    /// Whether the source takes writes although ingest is down, as during a lockout or after `source unset`.
    fn is_source_waiting(&self) -> bool {
        let view = self.view;
        if view.source().is_none() {
            let mut observed = self.servers.values().filter_map(|watch| watch.current());
            return observed.any(|seen| seen.is_writable() && self.missing(seen).is_empty());
        }
        if view.intents.blocks_writes() || view.applied.catalog.distrusts_source() {
            return false;
        }
        match self.source_watch().filter(|_| view.manages_servers()) {
            Some(watch) => {
                // A leader that was locked out from the start has only the record.
                let is_writable = watch.seen.as_ref().map(|seen| seen.is_writable());
                !watch.is_silent() && is_writable.unwrap_or(view.intents.source.writable)
            }
            None => !view.is_source_unreachable && !view.is_source_read_only,
        }
    }

    fn is_source_working(&self) -> bool {
        let view = self.view;
        let is_writable = match self.source_seen().filter(|_| view.manages_servers()) {
            Some(seen) => seen.is_writable(),
            None => !view.is_source_read_only,
        };
        let answers_during_pause = view.applied.catalog.paused
            && !view.applied.catalog.distrusts_source()
            && view.manages_servers()
            && self
                .source_watch()
                .is_some_and(|watch| watch.current().is_some());
        let is_alive = view.stream != Stream::Down || answers_during_pause;
        is_writable && is_alive && !view.intents.blocks_writes()
    }
}
