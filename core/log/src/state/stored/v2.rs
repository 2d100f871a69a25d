//! Defines the stored formats of cluster version 2, which appends fields to the state and adds
//! commands.

use std::collections::BTreeMap;

use kingbus_api::retention::Limits;
use kingbus_base::types::{DiskId, Index, NodeId, SegmentId, Term};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use kingbus_protocol::accounts::{AccountChange, Accounts};
use kingbus_protocol::compression::CompressionSettings;
use kingbus_protocol::encryption::Encryption;
use serde::{Deserialize, Serialize};

use super::delay::Delay;
use super::v1;
use crate::members;
use crate::state::consumers::{ConsumerChange, Consumers};
use crate::state::failover_state::{self, Server, Switch, Targets};
use crate::state::meta::LastTransaction;
use crate::state::schemas::{self, StoredSchemas};
use crate::state::{applied, base, catalog, index};

#[derive(Serialize, Deserialize)]
pub struct Applied {
    first: v1::Applied,
    base: Option<Box<Base>>,
    cluster_version: Version,
    refusal: Option<Refusal>,
    skipped: GtidSet,
    last: Option<(Gtid, u64)>,
    /// The source's setting, if a source is configured.
    compression: Option<CompressionSettings>,
    encryption: Option<Encryption>,
    variables: BTreeMap<String, String>,
    paused: bool,
    accounts: Accounts,
    limits: Option<Limits>,
    candidates: Vec<Candidate>,
    policy: Policy,
    switch: Option<Switch>,
    ancestors: Vec<DiskId>,
    generations: Vec<u64>,
    consumers: Consumers,
    schemas: Option<StoredSchemas>,
    future_voters: Vec<NodeId>,
}

#[derive(Serialize, Deserialize)]
pub struct Members {
    first: Vec<v1::Member>,
    future_voters: Vec<NodeId>,
}

#[derive(Serialize, Deserialize)]
pub struct Candidate {
    definition: v1::SourceDefinition,
    compression: CompressionSettings,
    encryption: Encryption,
    priority: u32,
    named_by: Option<Server>,
}

#[derive(Serialize, Deserialize)]
pub struct Policy {
    delay: Delay,
    promotes: bool,
}

#[derive(Serialize, Deserialize)]
pub enum FailoverChange {
    Add(Box<Candidate>),
    Remove(Server),
    Policy(Policy),
    Switch(Option<Switch>),
    Resolved(Server, Targets),
}

#[derive(Serialize, Deserialize)]
pub struct Identity {
    first: v1::Identity,
    variables: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize)]
pub struct Refusal {
    source: Uuid,
    lost: GtidSet,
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
    Purge {
        by: u64,
        number: u64,
        base: Box<Base>,
    },
    SetClusterVersion(Version),
    Refuse(Refusal),
    Skip(GtidSet),
    Identify(Identity),
    Follow {
        by: u64,
        number: u64,
        follow: bool,
    },
    SetSource {
        by: u64,
        number: u64,
        definition: v1::SourceDefinition,
        compression: CompressionSettings,
        encryption: Encryption,
    },
    Account {
        by: u64,
        number: u64,
        change: AccountChange,
    },
    SetRetention {
        by: u64,
        number: u64,
        limits: Option<Limits>,
    },
    ChangeFailover {
        by: u64,
        number: u64,
        change: FailoverChange,
    },
    Consume {
        by: u64,
        number: u64,
        change: ConsumerChange,
    },
    Schemas {
        by: u64,
        number: u64,
        new: Option<NewSchemas>,
    },
}

#[derive(Serialize, Deserialize)]
pub struct NewSchemas {
    needs: Index,
    replaces: Option<Index>,
    history: Vec<u8>,
}

impl From<schemas::NewSchemas> for NewSchemas {
    fn from(of: schemas::NewSchemas) -> NewSchemas {
        NewSchemas {
            needs: of.needs,
            replaces: of.replaces,
            history: of.history,
        }
    }
}

impl From<NewSchemas> for schemas::NewSchemas {
    fn from(is: NewSchemas) -> schemas::NewSchemas {
        schemas::NewSchemas {
            needs: is.needs,
            replaces: is.replaces,
            history: is.history,
            part: None,
        }
    }
}

impl From<&applied::Applied> for Applied {
    fn from(of: &applied::Applied) -> Applied {
        let source = of.catalog.source.as_ref();
        let failover_state = &of.catalog.failover_state;
        Applied {
            first: of.into(),
            base: of.base.as_deref().map(|base| Box::new(base.into())),
            cluster_version: of.cluster_version,
            refusal: of.catalog.refusal.as_ref().map(Refusal::from),
            skipped: of.skipped.clone(),
            last: of.last.map(|last| (last.gtid, last.committed_us)),
            variables: of
                .catalog
                .identity
                .as_ref()
                .map_or_else(BTreeMap::new, |identity| (*identity.variables).clone()),
            paused: of.catalog.paused,
            accounts: of.catalog.accounts.clone(),
            limits: of.catalog.limits,
            candidates: failover_state
                .candidates
                .iter()
                .map(Candidate::from)
                .collect(),
            policy: failover_state.policy.into(),
            switch: failover_state.switch.clone(),
            ancestors: of.ancestors.clone(),
            generations: of.generations.clone(),
            consumers: of.catalog.consumers.clone(),
            schemas: of.schemas,
            future_voters: of.members.future_voters().collect(),
            compression: source.map(|source| source.compression.clone()),
            encryption: source.map(|source| source.encryption.clone()),
        }
    }
}

impl From<Applied> for applied::Applied {
    fn from(is: Applied) -> applied::Applied {
        let mut applied = applied::Applied::from(is.first);
        applied.base = is.base.map(|base| Box::new((*base).into()));
        applied.cluster_version = is.cluster_version;
        applied.catalog.refusal = is.refusal.map(catalog::Refusal::from);
        applied.skipped = is.skipped;
        applied.ancestors = is.ancestors;
        applied.generations = is.generations;
        applied.catalog.consumers = is.consumers;
        applied.schemas = is.schemas;
        applied.members = applied.members.with_future_voters(&is.future_voters);
        applied.catalog.paused = is.paused;
        applied.catalog.accounts = is.accounts;
        applied.catalog.limits = is.limits;
        applied.catalog.failover_state = failover_state::FailoverState {
            candidates: is.candidates.into_iter().map(Into::into).collect(),
            policy: is.policy.into(),
            switch: is.switch,
            ..Default::default()
        };
        if let Some(identity) = &mut applied.catalog.identity {
            identity.variables = is.variables.into();
        }
        applied.last = is.last.map(|(gtid, committed_us)| LastTransaction {
            gtid,
            committed_us,
            tail: None,
            is_large: false,
        });
        if let (Some(source), Some(compression)) = (&mut applied.catalog.source, is.compression) {
            source.compression = compression;
        }
        if let (Some(source), Some(encryption)) = (&mut applied.catalog.source, is.encryption) {
            source.encryption = encryption;
        }
        applied
    }
}

impl From<&members::Members> for Members {
    fn from(of: &members::Members) -> Members {
        Members {
            first: v1::members(of),
            future_voters: of.future_voters().collect(),
        }
    }
}

impl From<Members> for members::Members {
    fn from(is: Members) -> members::Members {
        members::Members::from(is.first).with_future_voters(&is.future_voters)
    }
}

impl From<&failover_state::Candidate> for Candidate {
    fn from(of: &failover_state::Candidate) -> Candidate {
        Candidate {
            definition: (&of.definition).into(),
            compression: of.definition.compression.clone(),
            encryption: of.definition.encryption.clone(),
            priority: of.priority,
            named_by: of.named_by.clone(),
        }
    }
}

impl From<Candidate> for failover_state::Candidate {
    fn from(is: Candidate) -> failover_state::Candidate {
        failover_state::Candidate {
            definition: catalog::SourceDefinition {
                compression: is.compression,
                encryption: is.encryption,
                ..is.definition.into()
            },
            priority: is.priority,
            named_by: is.named_by,
        }
    }
}

impl From<failover_state::Policy> for Policy {
    fn from(of: failover_state::Policy) -> Policy {
        Policy {
            delay: Delay::new(of.after_ms, of.allows_data_loss),
            promotes: of.promotes,
        }
    }
}

impl From<Policy> for failover_state::Policy {
    fn from(is: Policy) -> failover_state::Policy {
        failover_state::Policy {
            after_ms: is.delay.after_ms(),
            promotes: is.promotes,
            attaches: false,
            allows_data_loss: is.delay.allows_data_loss(),
        }
    }
}

impl From<&failover_state::FailoverChange> for FailoverChange {
    fn from(of: &failover_state::FailoverChange) -> FailoverChange {
        match of {
            failover_state::FailoverChange::Add(one) => {
                FailoverChange::Add(Box::new((&**one).into()))
            }
            failover_state::FailoverChange::Remove(server) => {
                FailoverChange::Remove(server.clone())
            }
            failover_state::FailoverChange::Policy(policy) => {
                FailoverChange::Policy((*policy).into())
            }
            failover_state::FailoverChange::Resolved(service, targets) => {
                FailoverChange::Resolved(service.clone(), targets.clone())
            }
            failover_state::FailoverChange::Switch(switch) => {
                FailoverChange::Switch(switch.clone())
            }
            failover_state::FailoverChange::UpdatePolicy(_) => {
                unreachable!("it is stored in version 6")
            }
        }
    }
}

impl From<FailoverChange> for failover_state::FailoverChange {
    fn from(is: FailoverChange) -> failover_state::FailoverChange {
        match is {
            FailoverChange::Add(one) => {
                failover_state::FailoverChange::Add(Box::new((*one).into()))
            }
            FailoverChange::Remove(server) => failover_state::FailoverChange::Remove(server),
            FailoverChange::Policy(policy) => failover_state::FailoverChange::Policy(policy.into()),
            FailoverChange::Switch(switch) => failover_state::FailoverChange::Switch(switch),
            FailoverChange::Resolved(service, targets) => {
                failover_state::FailoverChange::Resolved(service, targets)
            }
        }
    }
}

impl From<&catalog::Identity> for Identity {
    fn from(of: &catalog::Identity) -> Identity {
        Identity {
            first: of.into(),
            variables: (*of.variables).clone(),
        }
    }
}

impl From<Identity> for catalog::Identity {
    fn from(is: Identity) -> catalog::Identity {
        catalog::Identity {
            variables: is.variables.into(),
            ..is.first.into()
        }
    }
}

impl From<&catalog::Refusal> for Refusal {
    fn from(of: &catalog::Refusal) -> Refusal {
        Refusal {
            source: of.source,
            lost: of.lost.clone(),
        }
    }
}

impl From<Refusal> for catalog::Refusal {
    fn from(is: Refusal) -> catalog::Refusal {
        catalog::Refusal {
            source: is.source,
            lost: is.lost,
        }
    }
}

impl From<&base::Base> for Base {
    fn from(of: &base::Base) -> Base {
        Base {
            applied: (&of.applied).into(),
            term: of.term,
        }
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

impl From<&index::Checkpoint> for Checkpoint {
    fn from(of: &index::Checkpoint) -> Checkpoint {
        Checkpoint {
            applied: (&of.applied).into(),
            segment: of.segment,
            offset: of.offset,
            terms: of.terms.clone(),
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
            Command::Purge { by, number, base } => catalog::Command::Purge {
                by,
                number,
                base: Box::new((*base).into()),
            },
            Command::SetClusterVersion(version) => catalog::Command::SetClusterVersion(version),
            Command::Refuse(refusal) => catalog::Command::Refuse(refusal.into()),
            Command::Skip(gtids) => catalog::Command::Skip(gtids),
            Command::Schemas { by, number, new } => catalog::Command::Schemas {
                by,
                number,
                new: new.map(Into::into),
            },
            Command::Identify(identity) => catalog::Command::Identify(identity.into()),
            Command::Follow { by, number, follow } => {
                catalog::Command::Follow { by, number, follow }
            }
            Command::Account { by, number, change } => {
                catalog::Command::Account { by, number, change }
            }
            Command::SetRetention { by, number, limits } => {
                catalog::Command::SetRetention { by, number, limits }
            }
            Command::ChangeFailover { by, number, change } => catalog::Command::ChangeFailover {
                by,
                number,
                change: change.into(),
            },
            Command::Consume { by, number, change } => {
                catalog::Command::Consume { by, number, change }
            }
            Command::SetSource {
                by,
                number,
                definition,
                compression,
                encryption,
            } => catalog::Command::SetSource {
                by,
                number,
                definition: Some(catalog::SourceDefinition {
                    compression,
                    encryption,
                    ..definition.into()
                }),
            },
        }
    }
}
