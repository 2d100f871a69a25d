//! Defines the stored formats of cluster version 2, which appends fields to the state and adds
//! commands.

use std::collections::BTreeMap;

use kingbus_api::limits::Limits;
use kingbus_base::types::{DiskId, Index, NodeId, SegmentId, Term};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use kingbus_protocol::accounts::{AccountChange, Accounts};
use kingbus_protocol::compression::Wanted;
use kingbus_protocol::encryption::Encryption;
use serde::{Deserialize, Serialize};

use super::first;
use crate::members;
use crate::state::consumers::{ConsumerChange, Consumers};
use crate::state::meta::LastTransaction;
use crate::state::schemas::{KeptSchemas, NewSchemas};
use crate::state::succession::{self, Policy, Server, Switch, Targets};
use crate::state::{applied, base, catalog, index};

#[derive(Serialize, Deserialize)]
pub struct Applied {
    first: first::Applied,
    base: Option<Box<Base>>,
    speaks: Version,
    refusal: Option<Refusal>,
    skipped: GtidSet,
    last: Option<(Gtid, u64)>,
    /// The source's setting, if a source is configured.
    compression: Option<Wanted>,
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
    schemas: Option<KeptSchemas>,
    future_voters: Vec<NodeId>,
}

#[derive(Serialize, Deserialize)]
pub struct Members {
    first: Vec<first::Member>,
    future_voters: Vec<NodeId>,
}

#[derive(Serialize, Deserialize)]
pub struct Candidate {
    definition: first::SourceDefinition,
    compression: Wanted,
    encryption: Encryption,
    priority: u32,
    named_by: Option<Server>,
}

#[derive(Serialize, Deserialize)]
pub enum SuccessionChange {
    Add(Box<Candidate>),
    Remove(Server),
    Policy(Policy),
    Switch(Option<Switch>),
    Named(Server, Targets),
}

#[derive(Serialize, Deserialize)]
pub struct Identity {
    first: first::Identity,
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
pub struct Beginning {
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
    Speak(Version),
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
        definition: first::SourceDefinition,
        compression: Wanted,
        encryption: Encryption,
    },
    Account {
        by: u64,
        number: u64,
        change: AccountChange,
    },
    Keep {
        by: u64,
        number: u64,
        limits: Option<Limits>,
    },
    Succeed {
        by: u64,
        number: u64,
        change: SuccessionChange,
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

impl From<&applied::Applied> for Applied {
    fn from(of: &applied::Applied) -> Applied {
        let source = of.catalog.source.as_ref();
        let succession = &of.catalog.succession;
        Applied {
            first: of.into(),
            base: of.base.as_deref().map(|base| Box::new(base.into())),
            speaks: of.speaks,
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
            candidates: succession.candidates.iter().map(Candidate::from).collect(),
            policy: succession.policy,
            switch: succession.switch.clone(),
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
        applied.speaks = is.speaks;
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
        applied.catalog.succession = succession::Succession {
            candidates: is.candidates.into_iter().map(Into::into).collect(),
            policy: is.policy,
            switch: is.switch,
        };
        if let Some(identity) = &mut applied.catalog.identity {
            identity.variables = is.variables.into();
        }
        applied.last = is
            .last
            .map(|(gtid, committed_us)| LastTransaction { gtid, committed_us });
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
            first: first::members(of),
            future_voters: of.future_voters().collect(),
        }
    }
}

impl From<Members> for members::Members {
    fn from(is: Members) -> members::Members {
        members::Members::from(is.first).with_future_voters(&is.future_voters)
    }
}

impl From<&succession::Candidate> for Candidate {
    fn from(of: &succession::Candidate) -> Candidate {
        Candidate {
            definition: (&of.definition).into(),
            compression: of.definition.compression.clone(),
            encryption: of.definition.encryption.clone(),
            priority: of.priority,
            named_by: of.named_by.clone(),
        }
    }
}

impl From<Candidate> for succession::Candidate {
    fn from(is: Candidate) -> succession::Candidate {
        succession::Candidate {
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

impl From<&succession::SuccessionChange> for SuccessionChange {
    fn from(of: &succession::SuccessionChange) -> SuccessionChange {
        match of {
            succession::SuccessionChange::Add(one) => {
                SuccessionChange::Add(Box::new((&**one).into()))
            }
            succession::SuccessionChange::Remove(server) => {
                SuccessionChange::Remove(server.clone())
            }
            succession::SuccessionChange::Policy(policy) => SuccessionChange::Policy(*policy),
            succession::SuccessionChange::Named(service, targets) => {
                SuccessionChange::Named(service.clone(), targets.clone())
            }
            succession::SuccessionChange::Switch(switch) => {
                SuccessionChange::Switch(switch.clone())
            }
        }
    }
}

impl From<SuccessionChange> for succession::SuccessionChange {
    fn from(is: SuccessionChange) -> succession::SuccessionChange {
        match is {
            SuccessionChange::Add(one) => {
                succession::SuccessionChange::Add(Box::new((*one).into()))
            }
            SuccessionChange::Remove(server) => succession::SuccessionChange::Remove(server),
            SuccessionChange::Policy(policy) => succession::SuccessionChange::Policy(policy),
            SuccessionChange::Switch(switch) => succession::SuccessionChange::Switch(switch),
            SuccessionChange::Named(service, targets) => {
                succession::SuccessionChange::Named(service, targets)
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
            Command::Speak(version) => catalog::Command::Speak(version),
            Command::Refuse(refusal) => catalog::Command::Refuse(refusal.into()),
            Command::Skip(gtids) => catalog::Command::Skip(gtids),
            Command::Schemas { by, number, new } => catalog::Command::Schemas { by, number, new },
            Command::Identify(identity) => catalog::Command::Identify(identity.into()),
            Command::Follow { by, number, follow } => {
                catalog::Command::Follow { by, number, follow }
            }
            Command::Account { by, number, change } => {
                catalog::Command::Account { by, number, change }
            }
            Command::Keep { by, number, limits } => catalog::Command::Keep { by, number, limits },
            Command::Succeed { by, number, change } => catalog::Command::Succeed {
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
