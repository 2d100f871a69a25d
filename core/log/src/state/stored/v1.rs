//! Defines the stored formats of cluster version 1.

use kingbus_base::sealed::Sealed;
use kingbus_base::types::{DiskId, Epoch, Index, NodeId, SegmentId, Term};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_protocol::compression::CompressionSettings;
use kingbus_protocol::encryption::Encryption;
use serde::{Deserialize, Serialize};

use crate::members::{self, Members, Role};
use crate::state::catalog::{self, Start};
use crate::state::index::{self, BinlogFile};
use crate::state::{applied, base};

#[derive(Serialize, Deserialize)]
pub struct Applied {
    index: Index,
    executed: GtidSet,
    purged: GtidSet,
    epoch: Epoch,
    refused: Epoch,
    open: Option<Open>,
    file: Option<BinlogFile>,
    file_source: Option<Uuid>,
    position: u64,
    catalog: Catalog,
    members: Vec<Member>,
    since_checkpoint: u64,
    log_bytes: u64,
    base: Option<Box<Base>>,
    first_file: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Open {
    epoch: Epoch,
    first: Index,
    gtids: GtidSet,
    start: u64,
    position: u64,
}

#[derive(Serialize, Deserialize)]
struct Catalog {
    source: Option<SourceDefinition>,
    identity: Option<Identity>,
    begun: bool,
}

#[derive(Serialize, Deserialize)]
pub struct SourceDefinition {
    host: String,
    port: u16,
    user: String,
    password: Sealed,
    start: Start,
    semi_sync: bool,
}

#[derive(Serialize, Deserialize)]
pub struct Identity {
    version: String,
    binlog_checksum: String,
    server_uuid: Uuid,
}

/// A stored member. The founder's disk ID is stored as a leading member with ID 0, which no node
/// can have.
#[derive(Serialize, Deserialize)]
pub struct Member {
    id: NodeId,
    address: String,
    role: Role,
    outgoing: bool,
    disk: Option<DiskId>,
}

#[derive(Serialize, Deserialize)]
pub struct Base {
    applied: Applied,
    term: Term,
}

#[derive(Serialize, Deserialize)]
pub struct Checkpoint {
    applied: Applied,
    segment: SegmentId,
    offset: u64,
    terms: Vec<(Index, Term)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogStart {
    pub first: SegmentId,
    pub base: Option<Base>,
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    SetSource {
        by: u64,
        number: u64,
        definition: Option<SourceDefinition>,
    },
    Begin {
        purged: GtidSet,
    },
    Identify(Identity),
    Purge {
        by: u64,
        number: u64,
        base: Box<Base>,
    },
}

impl From<&applied::Applied> for Applied {
    /// Omits the base, which the later formats store themselves.
    fn from(of: &applied::Applied) -> Applied {
        Applied {
            index: of.index,
            executed: of.executed.clone(),
            purged: of.purged.clone(),
            epoch: of.epoch,
            refused: of.refused,
            open: of.open.as_ref().map(Open::from),
            file: of.file.clone(),
            file_source: of.file_source,
            position: of.position,
            catalog: Catalog {
                source: of.catalog.source.as_ref().map(SourceDefinition::from),
                identity: of.catalog.identity.as_ref().map(Identity::from),
                begun: of.catalog.begun,
            },
            members: members(&of.members),
            since_checkpoint: of.since_checkpoint,
            log_bytes: of.log_bytes,
            base: None,
            first_file: of.first_file.clone(),
        }
    }
}

impl From<Applied> for applied::Applied {
    fn from(is: Applied) -> applied::Applied {
        applied::Applied {
            index: is.index,
            executed: is.executed,
            purged: is.purged,
            epoch: is.epoch,
            refused: is.refused,
            open: is.open.map(applied::Open::from),
            file: is.file,
            file_source: is.file_source,
            position: is.position,
            commit_times: None,
            last: None,
            catalog: catalog::Catalog {
                stood_down: None,
                cdc: Default::default(),
                registry: Default::default(),
                placement: Default::default(),
                safeguards: Default::default(),
                source: is.catalog.source.map(catalog::SourceDefinition::from),
                identity: is.catalog.identity.map(catalog::Identity::from),
                begun: is.catalog.begun,
                refusal: None,
                paused: false,
                limits: None,
                failover_state: Default::default(),
                consumers: Default::default(),
                accounts: Default::default(),
            },
            members: is.members.into(),
            since_checkpoint: is.since_checkpoint,
            log_bytes: is.log_bytes,
            base: is.base.map(|base| Box::new((*base).into())),
            first_file: is.first_file,
            cluster_version: Version(1),
            skipped: GtidSet::new(),
            ancestors: Vec::new(),
            schemas: None,
            last_nonempty: None,
            schema_parts: Default::default(),
            schema_tracking: Default::default(),
            generations: Vec::new(),
        }
    }
}

impl From<&applied::Open> for Open {
    fn from(of: &applied::Open) -> Open {
        Open {
            epoch: of.epoch,
            first: of.first,
            gtids: of.gtids.clone(),
            start: of.start,
            position: of.position,
        }
    }
}

impl From<Open> for applied::Open {
    fn from(is: Open) -> applied::Open {
        applied::Open {
            epoch: is.epoch,
            first: is.first,
            gtids: is.gtids,
            start: is.start,
            position: is.position,
        }
    }
}

impl From<&catalog::SourceDefinition> for SourceDefinition {
    fn from(of: &catalog::SourceDefinition) -> SourceDefinition {
        SourceDefinition {
            host: of.host.clone(),
            port: of.port,
            user: of.user.clone(),
            password: of.password.clone(),
            start: of.start.clone(),
            semi_sync: of.semi_sync.is_on(),
        }
    }
}

impl From<SourceDefinition> for catalog::SourceDefinition {
    fn from(is: SourceDefinition) -> catalog::SourceDefinition {
        catalog::SourceDefinition {
            host: is.host,
            port: is.port,
            user: is.user,
            password: is.password,
            start: is.start,
            semi_sync: is.semi_sync.into(),
            compression: CompressionSettings::default(),
            encryption: Encryption::v1_default(),
        }
    }
}

impl From<&catalog::Identity> for Identity {
    fn from(of: &catalog::Identity) -> Identity {
        Identity {
            version: of.version.clone(),
            binlog_checksum: of.binlog_checksum.clone(),
            server_uuid: of.server_uuid,
        }
    }
}

impl From<Identity> for catalog::Identity {
    fn from(is: Identity) -> catalog::Identity {
        catalog::Identity {
            version: is.version,
            binlog_checksum: is.binlog_checksum,
            server_uuid: is.server_uuid,
            variables: Default::default(),
        }
    }
}

/// Converts a membership to its stored format.
pub(crate) fn members(of: &Members) -> Vec<Member> {
    let founder = of.founder().map(|disk| Member {
        id: NodeId(0),
        address: String::new(),
        role: Role::Learner,
        outgoing: false,
        disk: Some(disk),
    });
    let all = of.iter().map(|member| Member {
        id: member.id,
        address: member.address.clone(),
        role: member.role,
        outgoing: member.outgoing,
        disk: member.disk,
    });
    founder.into_iter().chain(all).collect()
}

impl From<Vec<Member>> for Members {
    fn from(mut all: Vec<Member>) -> Members {
        let founder = all.extract_if(.., |member| member.id == NodeId(0)).last();
        let all = all.into_iter().map(|member| members::Member {
            id: member.id,
            address: member.address,
            role: member.role,
            outgoing: member.outgoing,
            disk: member.disk,
            becomes_voter: false,
            has_moved: false,
        });
        Members::with_founder(founder.and_then(|member| member.disk), all.collect())
    }
}

impl From<Base> for base::Base {
    fn from(is: Base) -> base::Base {
        base::Base {
            applied: is.applied.into(),
            term: is.term,
        }
    }
}

impl From<LogStart> for crate::LogStart {
    fn from(is: LogStart) -> crate::LogStart {
        crate::LogStart {
            first: is.first,
            base: is.base.map(Into::into),
        }
    }
}

impl From<Checkpoint> for index::Checkpoint {
    fn from(is: Checkpoint) -> index::Checkpoint {
        index::Checkpoint {
            applied: is.applied.into(),
            segment: is.segment,
            offset: is.offset,
            terms: is.terms,
        }
    }
}

impl From<Command> for catalog::Command {
    fn from(is: Command) -> catalog::Command {
        match is {
            Command::SetSource {
                by,
                number,
                definition,
            } => catalog::Command::SetSource {
                by,
                number,
                definition: definition.map(catalog::SourceDefinition::from),
            },
            Command::Begin { purged } => catalog::Command::Begin { purged },
            Command::Identify(identity) => catalog::Command::Identify(identity.into()),
            Command::Purge { by, number, base } => catalog::Command::Purge {
                by,
                number,
                base: Box::new((*base).into()),
            },
        }
    }
}
