//! The catalog: what the cluster agreed on besides binlog.

use kingbus_api::facts::SourceVariables;
use kingbus_api::limits::Limits;
use kingbus_base::sealed::Sealed;
use kingbus_base::version::{Unreadable, Version};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_protocol::accounts::{AccountChange, Accounts};
use kingbus_protocol::compression::Wanted;
use kingbus_protocol::encryption::Encryption;
use serde::{Deserialize, Serialize};

use super::base::Base;
use super::consumers::{ConsumerChange, Consumers};
use super::schemas::NewSchemas;
use super::stored::{self, first, second};
use super::succession::{Succession, SuccessionChange};
use crate::chunk::BODY_BYTES_MAX;

/// Where a store without a single transaction begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// With the oldest binlog the source still has.
    Earliest,
    /// With what the source commits from now on.
    Now,
    /// After these GTIDs.
    After(GtidSet),
}

/// A source to follow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceDefinition {
    /// Name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// Account with REPLICATION SLAVE.
    pub user: String,
    /// Its password.
    pub password: Sealed,
    /// Where to begin, used once.
    pub start: Start,
    /// Whether to be a semi-synchronous replica, where the source allows it.
    pub semi_sync: bool,
    /// What the connection is to be compressed by.
    pub compression: Wanted,
    /// How it is to be encrypted.
    pub encryption: Encryption,
}

impl SourceDefinition {
    /// The first version that has all of it.
    pub fn version(&self) -> Version {
        let is_first =
            self.compression == Wanted::default() && self.encryption == Encryption::of_first();
        match is_first {
            true => Version::FIRST,
            false => Version::SECOND,
        }
    }
}

/// What replicas are told of the source, kept on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The source's version string.
    pub version: String,
    /// `CRC32` or `NONE`.
    pub binlog_checksum: String,
    /// The source's UUID.
    pub server_uuid: Uuid,
    /// How it writes its binlog.
    pub variables: SourceVariables,
}

/// A source that lost transactions of its own, and will give their numbers to others. It is not followed
/// before an operator names a source again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The source's UUID.
    pub source: Uuid,
    /// What the store has from it, and it has no more, as far as is known.
    pub lost: GtidSet,
}

/// An entry of the log that changes the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Follow this source, or none. `by` and `number` name the request for its answer.
    SetSource {
        /// The node that was asked.
        by: u64,
        /// The request on that node.
        number: u64,
        /// The source.
        definition: Option<SourceDefinition>,
    },
    /// The store begins: what `purged` names will never be in it.
    Begin {
        /// GTIDs before the store's first transaction.
        purged: GtidSet,
    },
    /// The source's present version and checksum algorithm.
    Identify(Identity),
    /// Everything before this base is purged.
    Purge {
        /// The node that was asked; 0: it was nobody's request.
        by: u64,
        /// The request on that node.
        number: u64,
        /// The state before the first entry that stays.
        base: Box<Base>,
    },
    /// From now on the cluster speaks this version.
    Speak(Version),
    /// The source is not followed any more.
    Refuse(Refusal),
    /// The source has these GTIDs and will never send them: they were put into its `gtid_purged`.
    Skip(GtidSet),
    /// Change an account.
    Account {
        /// The node that was asked.
        by: u64,
        /// The request on that node.
        number: u64,
        /// The change.
        change: AccountChange,
    },
    /// Follow the source that is named, or pause.
    Follow {
        /// The node that was asked.
        by: u64,
        /// The request on that node.
        number: u64,
        /// Whether to.
        follow: bool,
    },
    /// Keep so much binlog; None: as each leader is configured.
    Keep {
        /// The node that was asked.
        by: u64,
        /// The request on that node.
        number: u64,
        /// What is purged by itself.
        limits: Option<Limits>,
    },
    /// Change who can take the source's place, or have somebody do so.
    Succeed {
        /// The node that was asked; 0: it was nobody's request.
        by: u64,
        /// The request on that node.
        number: u64,
        /// The change.
        change: SuccessionChange,
    },
    /// A program says how far it is, or is gone.
    Consume {
        /// The node that was asked.
        by: u64,
        /// The request on that node.
        number: u64,
        /// The change.
        change: ConsumerChange,
    },
    /// The history of the source's tables is this one.
    Schemas {
        /// The node that was asked.
        by: u64,
        /// Its number for the request.
        number: u64,
        /// None: none is kept.
        new: Option<NewSchemas>,
    },
}

/// The catalog after all commands so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The source that is followed.
    pub source: Option<SourceDefinition>,
    /// What replicas are told of it.
    pub identity: Option<Identity>,
    /// Whether `Begin` was applied.
    pub begun: bool,
    /// Why no source is followed until one is named.
    pub refusal: Option<Refusal>,
    /// Whether an operator paused the following of the source.
    pub paused: bool,
    /// Who may log in besides the accounts of the configuration.
    pub accounts: Accounts,
    /// How much binlog is kept. None: each leader does as it is configured.
    pub limits: Option<Limits>,
    /// Who can take the source's place.
    pub succession: Succession,
    /// Who reads changes of rows.
    pub consumers: Consumers,
}

/// What the body of a command begins with.
pub(super) const KIND: u8 = 2;

impl Command {
    /// The body of an entry: kind 2, the version, then the command (postcard), in the oldest version that has
    /// all of it.
    pub fn encode(&self) -> Vec<u8> {
        let of_first = |command: first::Command| stored::encode(&[KIND, 1], &command);
        let of_second = |command: second::Command| stored::encode(&[KIND, 2], &command);
        match self {
            Command::SetSource {
                by,
                number,
                definition: Some(definition),
            } if definition.version() > Version::FIRST => of_second(second::Command::SetSource {
                by: *by,
                number: *number,
                definition: definition.into(),
                compression: definition.compression.clone(),
                encryption: definition.encryption.clone(),
            }),
            Command::SetSource {
                by,
                number,
                definition,
            } => of_first(first::Command::SetSource {
                by: *by,
                number: *number,
                definition: definition.as_ref().map(Into::into),
            }),
            Command::Begin { purged } => of_first(first::Command::Begin {
                purged: purged.clone(),
            }),
            Command::Identify(identity) if identity.variables.is_empty() => {
                of_first(first::Command::Identify(identity.into()))
            }
            Command::Identify(identity) => of_second(second::Command::Identify(identity.into())),
            Command::Purge { by, number, base } if base.applied.speaks == Version::FIRST => {
                of_first(first::Command::Purge {
                    by: *by,
                    number: *number,
                    base: Box::new((&**base).into()),
                })
            }
            Command::Purge { by, number, base } => of_second(second::Command::Purge {
                by: *by,
                number: *number,
                base: Box::new((&**base).into()),
            }),
            Command::Speak(version) => of_second(second::Command::Speak(*version)),
            Command::Refuse(refusal) => of_second(second::Command::Refuse(refusal.into())),
            Command::Skip(gtids) => of_second(second::Command::Skip(gtids.clone())),
            Command::Account { by, number, change } => of_second(second::Command::Account {
                by: *by,
                number: *number,
                change: change.clone(),
            }),
            Command::Follow { by, number, follow } => of_second(second::Command::Follow {
                by: *by,
                number: *number,
                follow: *follow,
            }),
            Command::Keep { by, number, limits } => of_second(second::Command::Keep {
                by: *by,
                number: *number,
                limits: *limits,
            }),
            Command::Succeed { by, number, change } => of_second(second::Command::Succeed {
                by: *by,
                number: *number,
                change: change.into(),
            }),
            Command::Schemas { by, number, new } => of_second(second::Command::Schemas {
                by: *by,
                number: *number,
                new: new.clone(),
            }),
            Command::Consume { by, number, change } => of_second(second::Command::Consume {
                by: *by,
                number: *number,
                change: change.clone(),
            }),
        }
    }

    /// Whether an entry of the log can hold it: what is longer could be written, and not be read again.
    pub fn fits(&self) -> bool {
        self.encode().len() <= BODY_BYTES_MAX
    }

    /// Reads what [`encode`](Self::encode) made, by a program that knows so many versions.
    pub fn decode(body: &[u8], knows: Version) -> Result<Command, Unreadable> {
        let [KIND, body @ ..] = body else {
            return Err("no command".into());
        };
        match stored::version("a command", body, 1, knows)? {
            (Version::FIRST, body) => stored::decode::<first::Command>(body).map(Command::from),
            (_, body) => stored::decode::<second::Command>(body).map(Command::from),
        }
    }
}
