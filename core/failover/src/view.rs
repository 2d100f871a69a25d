//! Defines what the reconciler may read of its node.

use kingbus_base::types::{TICK_MS, Tick};
use kingbus_binlog::gtid::Uuid;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::{Candidate, Policy, Server};
use kingbus_log::state::intents::Intents;
use kingbus_log::state::safeguards::{Quarantine, Safeguards};
use serde::{Deserialize, Serialize};

/// The node's state at one instant.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub now: Tick,
    /// The wall clock, which unlike the ticks reveals that the process was suspended.
    pub unix_s: Option<u64>,
    pub applied: &'a Applied,
    /// The committed intents.
    pub intents: &'a Intents,
    /// Whether no entry that changes the source or the intents is waiting to be applied. Only then
    /// is a decision based on the latest state.
    pub is_settled: bool,
    /// Whether no entry at all is waiting to be applied.
    pub is_all_applied: bool,
    pub stream: Stream,
    /// Since when the stream has been a semi-sync client of the source.
    pub semi_sync_since: Option<Tick>,
    /// Whether the stream shows that the source commits without waiting for it.
    pub skips_acknowledgements: bool,
    /// Whether the source is refused because it has lost transactions.
    pub is_refused: bool,
    /// Whether the source was read-only when ingest last queried it.
    pub is_source_read_only: bool,
    /// Whether ingest's last login got no answer, and the source showed no sign of a lockout.
    pub is_source_unreachable: bool,
    /// When the source last answered this node's replication connection, or another voter.
    pub answered_at: Option<Tick>,
    /// Whether the other voters were asked to reach the source, and none of them did.
    pub voters_cannot_reach: bool,
    /// The server UUID that the cluster presents to its replicas.
    pub store_uuid: Uuid,
    pub store_server_id: u32,
    /// The `server_id` and UUID of the server that this node last replicated from.
    pub source_ids: Option<(u32, Uuid)>,
    pub hooks: HookOptions,
    pub logins: LoginRules,
    /// Why the stream would refuse another source that encrypts its binlog.
    pub encryption_refusal: Option<&'static str>,
}

/// What this node demands of a server that replicates from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginRules {
    /// Whether the replication password is too long for a MySQL replica.
    pub has_long_password: bool,
    /// Whether this stream accepts only its own accounts, whose passwords kingbus does not know.
    pub is_private: bool,
    pub requires_tls: bool,
    pub requires_certificate: bool,
}

/// A replica that is connected to some node.
#[derive(Clone, Debug, Serialize)]
pub struct Replica {
    pub server_id: u32,
    /// A MariaDB replica has none.
    pub uuid: Option<Uuid>,
    /// Its user and address.
    pub client: String,
}

/// The state of replication from the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stream {
    Down,
    /// The source was validated and is sending.
    Sending,
    /// The cluster also has what the source had a moment ago.
    CaughtUp,
}

/// The steps that the operator's hooks take over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookOptions {
    /// Whether a hook makes the new source writable.
    pub promotes: bool,
    /// Whether a hook fences a source that cannot be made read-only.
    pub fences: bool,
}

impl<'a> View<'a> {
    pub(crate) fn source(&self) -> Option<Server> {
        self.applied
            .catalog
            .source
            .as_ref()
            .map(SourceDefinition::server)
    }

    pub(crate) fn is_source(&self, server: &Server) -> bool {
        let source = self.applied.catalog.source.as_ref();
        source.is_some_and(|source| source.host == server.host && source.port == server.port)
    }

    pub(crate) fn safeguards(&self) -> &'a Safeguards {
        &self.applied.catalog.safeguards
    }

    pub(crate) fn is_in_maintenance(&self, server: &Server) -> bool {
        self.safeguards().maintenance.contains(server)
    }

    pub(crate) fn policy(&self) -> Policy {
        self.applied.catalog.failover_state.policy
    }

    pub(crate) fn candidates(&self) -> &'a [Candidate] {
        &self.applied.catalog.failover_state.candidates
    }

    /// Whether the operator has given kingbus any server besides the source to look after, or the source
    /// depends on a visit to take writes after a restart.
    pub(crate) fn manages_servers(&self) -> bool {
        let intents = self.intents;
        !self.candidates().is_empty()
            || !intents.demoted.is_empty()
            || self.safeguards().is_role_unpersisted
            || self
                .safeguards()
                .quarantined
                .values()
                .any(|reason| *reason == Quarantine::AccountLost)
            || intents.operation.is_some()
            || intents.promotion.is_some()
    }

    pub(crate) fn is_changing_source(&self) -> bool {
        self.intents.operation.is_some() || self.intents.promotion.is_some()
    }

    /// Returns the source, the candidates and the former sources. A server can occur repeatedly, and
    /// its first definition counts.
    pub(crate) fn definitions(&self) -> impl Iterator<Item = &'a SourceDefinition> + use<'a> {
        let candidates = self.candidates().iter().map(|one| &one.definition);
        let demoted = self.intents.demoted.iter().map(|one| &one.definition);
        self.applied
            .catalog
            .source
            .iter()
            .chain(candidates)
            .chain(demoted)
    }

    pub(crate) fn definition(&self, server: &Server) -> Option<&'a SourceDefinition> {
        self.definitions()
            .find(|one| one.host == server.host && one.port == server.port)
    }

    pub(crate) fn ms_since(&self, at: Tick) -> u64 {
        self.now.0.saturating_sub(at.0) * TICK_MS
    }
}
