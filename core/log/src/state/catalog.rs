//! Defines the catalog, which is the replicated state other than binlog, and the commands that
//! change it.

use std::fmt;

use kingbus_api::facts::SourceVariables;
use kingbus_api::retention::Limits;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_protocol::accounts::{AccountChange, Accounts};
use kingbus_protocol::compression::CompressionSettings;
use kingbus_protocol::encryption::Encryption;
use serde::{Deserialize, Serialize};

use super::base::Base;
use super::cdc::{Cdc, CdcChange};
use super::consumers::{ConsumerChange, Consumers};
use super::failover_state::{FailoverChange, FailoverState};
use super::intents::Intents;
use super::safeguards::{SafeguardChange, Safeguards};
use super::schemas::NewSchemas;
use super::streams::{Placement, Registry, RegistryChange};

/// Where a cluster that has no transactions yet starts replicating.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// From the oldest binlog that the source still has.
    Earliest,
    /// From the source's next commit.
    Now,
    /// After these GTIDs.
    After(GtidSet),
}

/// The connection settings for a source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceDefinition {
    /// Host name or IP address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// An account with the REPLICATION SLAVE privilege.
    pub user: String,
    /// The account's encrypted password.
    pub password: Sealed,
    /// Where to start replicating. Used only once.
    pub start: Start,
    pub semi_sync: SemiSync,
    /// Compression settings for the connection.
    pub compression: CompressionSettings,
    /// TLS settings for the connection.
    pub encryption: Encryption,
}

/// Whether kingbus acknowledges the commits of a source that supports semi-sync. The first two variants are
/// stored like a Boolean.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SemiSync {
    Off,
    On,
    /// The default for a new source, since version 7. The first connection replaces it with `Off` if the
    /// source has a semi-sync standby, and otherwise with `On`.
    UnlessStandby,
}

impl SemiSync {
    pub fn is_on(self) -> bool {
        self != SemiSync::Off
    }
}

impl From<bool> for SemiSync {
    fn from(is_on: bool) -> SemiSync {
        if is_on { SemiSync::On } else { SemiSync::Off }
    }
}

impl SourceDefinition {
    pub fn defers_to_standby(&self) -> bool {
        self.semi_sync == SemiSync::UnlessStandby
    }
}

/// The source's properties that are presented to replicas. Stored on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The source's version string.
    pub version: String,
    /// `CRC32` or `NONE`.
    pub binlog_checksum: String,
    /// The source's UUID.
    pub server_uuid: Uuid,
    /// The source's binlog settings.
    pub variables: SourceVariables,
}

/// Records that a source has lost its own transactions and will reuse their GTIDs. Replication
/// stays stopped until an operator configures a source again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The source's UUID.
    pub source: Uuid,
    /// GTIDs that the cluster received from the source and that the source is known to have lost.
    pub lost: GtidSet,
}

/// Why a cluster has left its source to another one with the same server UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandDown {
    SourceTaken,
    /// The other cluster was recovered from this member.
    Recovered(NodeId),
}

impl fmt::Display for StandDown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StandDown::SourceTaken => f.write_str(
                "another cluster with the same server UUID is replicating from the source. This one is a \
                 copy of it, a leftover from before a recovery, or a node that was started without `join \
                 = true`",
            ),
            StandDown::Recovered(node) => write!(
                f,
                "`kingbus recover` has replaced this cluster with a new one, started from node {node}"
            ),
        }
    }
}

/// A change of connection settings that leaves pauses, refusals and operations as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceUpdate {
    /// The source's new definition. If another server has become the source, the update is void.
    pub definition: Option<SourceDefinition>,
    /// Encrypted passwords and keys, each with its replacement, wherever they occur.
    pub resealed: Vec<(Sealed, Sealed)>,
}

/// A log entry that changes the catalog. `by` and `number` identify the admin request to answer:
/// the ID of the node that received it, and its number on that node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Replicate from this source, or from none.
    SetSource {
        /// ID of the requesting node.
        by: u64,
        /// Request number on that node.
        number: u64,
        definition: Option<SourceDefinition>,
    },
    /// Set the starting point of the stored binlog. The GTIDs in `purged` will never be stored.
    Begin {
        /// GTIDs before the first stored transaction.
        purged: GtidSet,
    },
    /// Record the source's current version and checksum algorithm.
    Identify(Identity),
    /// Purge everything before this base.
    Purge {
        /// ID of the requesting node, or 0 for an automatic purge.
        by: u64,
        /// Request number on that node.
        number: u64,
        /// The state before the first retained entry.
        base: Box<Base>,
    },
    /// Raise the cluster version.
    SetClusterVersion(Version),
    /// Refuse the source and stop replicating from it.
    Refuse(Refusal),
    /// Skip GTIDs that the source will never send because they were added to its `gtid_purged`.
    Skip(GtidSet),
    /// Change an account.
    Account {
        /// ID of the requesting node.
        by: u64,
        /// Request number on that node.
        number: u64,
        change: AccountChange,
    },
    /// Resume or pause replication from the configured source.
    Follow {
        /// ID of the requesting node.
        by: u64,
        /// Request number on that node.
        number: u64,
        /// True to resume, false to pause.
        follow: bool,
    },
    /// Set the cluster-wide retention limits.
    SetRetention {
        /// ID of the requesting node.
        by: u64,
        /// Request number on that node.
        number: u64,
        /// With `None`, each leader uses its own configuration.
        limits: Option<Limits>,
    },
    /// Change the failover candidates or policy, or advance a switch.
    ChangeFailover {
        /// ID of the requesting node, or 0 for an automatic change.
        by: u64,
        /// Request number on that node.
        number: u64,
        change: FailoverChange,
    },
    /// Record a consumer's position, or remove the consumer.
    Consume {
        /// ID of the requesting node.
        by: u64,
        /// Request number on that node.
        number: u64,
        change: ConsumerChange,
    },
    /// Replace the schema history.
    Schemas {
        /// ID of the requesting node.
        by: u64,
        /// Request number on that node.
        number: u64,
        /// `None` removes the schema history.
        new: Option<NewSchemas>,
    },
    /// Replace the failover reconciler's intents.
    SetIntents(Box<Intents>),
    /// Pause replication until an operator resumes it, and stop failover and serving. `None` lets
    /// those two continue.
    StandDown(Option<StandDown>),
    /// Change connection settings.
    UpdateSource {
        /// ID of the requesting node.
        by: u64,
        /// Request number on that node.
        number: u64,
        update: Box<SourceUpdate>,
    },
    /// Change the query server, a snapshot or a sink.
    Cdc {
        by: u64,
        number: u64,
        change: Box<CdcChange>,
    },
    /// Change the registry of streams.
    Registry {
        by: u64,
        number: u64,
        change: Box<RegistryChange>,
    },
    /// Adopt this placement, unless a later one has been adopted.
    Place(Placement),
    /// Change one of the [`Safeguards`].
    Safeguard {
        by: u64,
        number: u64,
        change: SafeguardChange,
    },
}

/// The catalog after all commands so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The configured source.
    pub source: Option<SourceDefinition>,
    /// The source's properties that are presented to replicas.
    pub identity: Option<Identity>,
    /// Whether `Begin` was applied.
    pub begun: bool,
    /// Why replication is stopped until a source is configured again.
    pub refusal: Option<Refusal>,
    /// Whether replication is paused.
    pub paused: bool,
    /// Why the cluster neither serves nor fails over. It outlasts the pause until the source has been tried.
    pub stood_down: Option<StandDown>,
    /// Accounts in addition to those in the configuration file.
    pub accounts: Accounts,
    /// The cluster-wide retention limits. With `None`, each leader uses its own configuration.
    pub limits: Option<Limits>,
    /// The failover candidates, policy and current switch.
    pub failover_state: FailoverState,
    /// The registered row change consumers.
    pub consumers: Consumers,
    pub cdc: Cdc,
    /// Empty except in the default stream.
    pub registry: Registry,
    pub placement: Placement,
    pub safeguards: Safeguards,
}

impl Catalog {
    /// Returns the flavor of the stored binlog, or MySQL's before there is a source.
    pub fn flavor(&self) -> Flavor {
        self.identity
            .as_ref()
            .map_or(Flavor::MySql, |source| Flavor::of(&source.version))
    }

    /// Returns the definitions of the source, the candidates and the former sources.
    pub fn definitions(&self) -> impl Iterator<Item = &SourceDefinition> {
        let failover = &self.failover_state;
        let candidates = failover.candidates.iter().map(|one| &one.definition);
        let demoted = failover.intents.demoted.iter().map(|one| &one.definition);
        self.source.iter().chain(candidates).chain(demoted)
    }

    /// Whether the update is for the current source.
    pub fn accepts(&self, update: &SourceUpdate) -> bool {
        let source = self.source.as_ref().map(SourceDefinition::server);
        let new = update.definition.as_ref();
        new.is_none_or(|new| Some(new.server()) == source)
    }

    pub(super) fn update_source(&mut self, update: &SourceUpdate) {
        if !self.accepts(update) {
            return;
        }
        let reseal = |sealed: &mut Sealed| {
            if let Some((_, new)) = update.resealed.iter().find(|(old, _)| old == sealed) {
                sealed.clone_from(new);
            }
        };
        self.cdc.sealed_mut().for_each(reseal);
        let failover = &mut self.failover_state;
        let candidates = failover
            .candidates
            .iter_mut()
            .map(|one| &mut one.definition);
        let demoted = failover
            .intents
            .demoted
            .iter_mut()
            .map(|one| &mut one.definition);
        for definition in self.source.iter_mut().chain(candidates).chain(demoted) {
            if let Some(new) = &update.definition
                && new.server() == definition.server()
            {
                definition.clone_from(new);
            }
            let key = definition.encryption.key.as_mut();
            key.into_iter()
                .chain([&mut definition.password])
                .for_each(reseal);
        }
        self.update_semi_sync_expectation();
    }
}

/// The first byte of a command's body.
pub(super) const KIND: u8 = 2;
