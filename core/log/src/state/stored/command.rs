//! Chooses the stored format of each command. Every match is exhaustive, so a new command or change does
//! not compile until it has a version.

use kingbus_base::version::{Unreadable, Version};
use kingbus_protocol::compression::CompressionSettings;
use kingbus_protocol::encryption::Encryption;

use super::delay::Delay;
use super::{CAS_VERSION, v1, v2, v3, v4, v5, v6};
use crate::chunk::BODY_BYTES_MAX;
use crate::state::base::Base;
use crate::state::catalog::{Command, KIND, SourceDefinition};
use crate::state::cdc::{CdcChange, SinkChange};
use crate::state::delivery::DeliveryChange;
use crate::state::failover_state::FailoverChange;
use crate::state::safeguards::SafeguardChange;
use crate::state::streams::{RegistryChange, StreamChange};

impl Command {
    /// Encodes the body of an entry: kind 2, the version, then the command (postcard). Uses the
    /// oldest format that can represent the command.
    pub fn encode(&self) -> Vec<u8> {
        match self.clone() {
            Command::SetSource {
                by,
                number,
                definition,
            } => set_source(by, number, definition),
            Command::Begin { purged } => first(v1::Command::Begin { purged }),
            Command::Identify(identity) => {
                if identity.variables.is_empty() {
                    first(v1::Command::Identify((&identity).into()))
                } else {
                    second(v2::Command::Identify((&identity).into()))
                }
            }
            Command::Purge { by, number, base } => purge(by, number, &base),
            // A binary that does not support the version must be unable to read this entry.
            Command::SetClusterVersion(version) => {
                tagged(version, v6::Command::SetClusterVersion(version))
            }
            Command::Refuse(refusal) => second(v2::Command::Refuse((&refusal).into())),
            Command::Skip(gtids) => second(v2::Command::Skip(gtids)),
            Command::Account { by, number, change } if change.what.grants_clone() => {
                seventh(v6::Command::Account { by, number, change })
            }
            Command::Account { by, number, change } => {
                second(v2::Command::Account { by, number, change })
            }
            Command::Follow { by, number, follow } => {
                second(v2::Command::Follow { by, number, follow })
            }
            Command::SetRetention { by, number, limits } => {
                second(v2::Command::SetRetention { by, number, limits })
            }
            Command::Consume { by, number, change } => {
                second(v2::Command::Consume { by, number, change })
            }
            Command::Schemas {
                by,
                number,
                new: Some(new),
            } if new.part.is_some() => seventh(v6::Command::Schemas { by, number, new }),
            Command::Schemas { by, number, new } => {
                let new = new.map(Into::into);
                second(v2::Command::Schemas { by, number, new })
            }
            Command::ChangeFailover { by, number, change } => change_failover(by, number, &change),
            Command::SetIntents(intents) => third(v3::Command::SetIntents(intents)),
            Command::StandDown(reason) => third(v3::Command::StandDown(reason)),
            Command::UpdateSource { by, number, update }
                if update
                    .definition
                    .iter()
                    .any(SourceDefinition::defers_to_standby) =>
            {
                seventh(v6::Command::UpdateSource { by, number, update })
            }
            Command::UpdateSource { by, number, update } => {
                third(v3::Command::UpdateSource { by, number, update })
            }
            Command::Cdc { by, number, change } => cdc(by, number, change),
            Command::Registry { by, number, change } => registry(by, number, change),
            Command::Place(placement) => fourth(v4::Command::Place(placement)),
            Command::Safeguard { by, number, change } => match change {
                SafeguardChange::ExpectVoters(_)
                | SafeguardChange::Maintenance(..)
                | SafeguardChange::Quarantine(..)
                | SafeguardChange::MissingTables(..)
                | SafeguardChange::Unchecked(..)
                | SafeguardChange::Compared(..)
                | SafeguardChange::Released(_)
                | SafeguardChange::ConfirmSource
                | SafeguardChange::ExpectSemiSync
                | SafeguardChange::RoleUnpersisted(_) => {
                    sixth(v6::Command::Safeguard { by, number, change })
                }
                SafeguardChange::RecordCa(..)
                | SafeguardChange::AcceptCa(..)
                | SafeguardChange::ChannelCa(..) => {
                    tagged(CAS_VERSION, v6::Command::Safeguard { by, number, change })
                }
                SafeguardChange::ArchiveGap(_)
                | SafeguardChange::Identified(..)
                | SafeguardChange::PromotedWithout(..)
                | SafeguardChange::SourceEvents(_)
                | SafeguardChange::ComparedAny(..)
                | SafeguardChange::Doubt(..)
                | SafeguardChange::Abandon(_) => {
                    seventh(v6::Command::Safeguard { by, number, change })
                }
            },
        }
    }

    /// Returns the lowest cluster version at which it may be proposed.
    pub fn version(&self) -> Version {
        Version(self.encode()[1])
    }

    /// Whether the command fits in a log entry. A larger one could be written but not read back.
    pub fn fits(&self) -> bool {
        self.encode().len() <= BODY_BYTES_MAX
    }

    /// Decodes the output of [`encode`](Self::encode).
    pub fn decode(body: &[u8], supported_version: Version) -> Result<Command, Unreadable> {
        let [KIND, body @ ..] = body else {
            return Err("the entry is not a command".into());
        };
        let (version, body) = super::version("a command", body, 1, supported_version)?;
        match version.0 {
            1 => super::decode::<v1::Command>(body).map(Command::from),
            2 => super::decode::<v2::Command>(body).map(Command::from),
            3 => super::decode::<v3::Command>(body).map(Command::from),
            4 => super::decode::<v4::Command>(body).map(Command::from),
            5 => super::decode::<v5::Command>(body).map(Command::from),
            _ => super::decode::<v6::Command>(body).map(Command::from),
        }
    }
}

fn set_source(by: u64, number: u64, definition: Option<SourceDefinition>) -> Vec<u8> {
    let has_options = |definition: &SourceDefinition| {
        definition.compression != CompressionSettings::default()
            || definition.encryption != Encryption::v1_default()
    };
    match definition {
        Some(ref source) if source.defers_to_standby() => seventh(v6::Command::SetSource {
            by,
            number,
            definition,
        }),
        Some(definition) if has_options(&definition) => second(v2::Command::SetSource {
            by,
            number,
            definition: (&definition).into(),
            compression: definition.compression,
            encryption: definition.encryption,
        }),
        Some(_) | None => first(v1::Command::SetSource {
            by,
            number,
            definition: definition.as_ref().map(Into::into),
        }),
    }
}

fn purge(by: u64, number: u64, base: &Base) -> Vec<u8> {
    let command = v6::Command::Purge {
        by,
        number,
        base: Box::new(base.into()),
        extensions: v6::Extensions::of(&base.applied),
    };
    tagged(base.applied.cluster_version, command)
}

fn cdc(by: u64, number: u64, change: Box<CdcChange>) -> Vec<u8> {
    match &*change {
        CdcChange::SetQueryServer(_)
        | CdcChange::SetIndexedTables(_)
        | CdcChange::SavePosition(..)
        | CdcChange::RequestSnapshot(..)
        | CdcChange::AddSink(..)
        | CdcChange::Sink(
            _,
            SinkChange::Configure(..)
            | SinkChange::Pause
            | SinkChange::Resume
            | SinkChange::Reset(..)
            | SinkChange::Remove
            | SinkChange::Claim { .. }
            | SinkChange::Renew { .. }
            | SinkChange::Release { .. }
            | SinkChange::Rewind { .. },
        ) => fourth(v4::Command::Cdc { by, number, change }),
        CdcChange::UpdateSink(_, update) => {
            match update.delivery.iter().map(DeliveryChange::version).max() {
                Some(version @ Version(6..)) => {
                    tagged(version, v6::Command::Cdc { by, number, change })
                }
                Some(_) | None => fifth(v5::Command::Cdc { by, number, change }),
            }
        }
        CdcChange::SetSnapshotTables(..) => seventh(v6::Command::Cdc { by, number, change }),
    }
}

fn registry(by: u64, number: u64, change: Box<RegistryChange>) -> Vec<u8> {
    match &*change {
        RegistryChange::Create(stream)
            if stream
                .source
                .iter()
                .any(|source| source.defers_to_standby()) =>
        {
            seventh(v6::Command::Registry { by, number, change })
        }
        RegistryChange::Create(_)
        | RegistryChange::Zone(..)
        | RegistryChange::Drain(..)
        | RegistryChange::Restore(_)
        | RegistryChange::Stream(
            _,
            _,
            StreamChange::Delete
            | StreamChange::Move { .. }
            | StreamChange::Set { .. }
            | StreamChange::Rebuild(_)
            | StreamChange::Progress { .. },
        ) => fourth(v4::Command::Registry { by, number, change }),
        RegistryChange::GiveUp(_) => seventh(v6::Command::Registry { by, number, change }),
        RegistryChange::Replace(_)
        | RegistryChange::Merge(_)
        | RegistryChange::Stream(_, _, StreamChange::Founded | StreamChange::Recreate(_)) => {
            fifth(v5::Command::Registry { by, number, change })
        }
    }
}

fn change_failover(by: u64, number: u64, change: &FailoverChange) -> Vec<u8> {
    match *change {
        FailoverChange::Policy(policy) if policy.attaches => third(v3::Command::SetPolicy {
            by,
            number,
            policy: policy.into(),
            attaches: true,
        }),
        FailoverChange::UpdatePolicy(update) => sixth(v6::Command::UpdatePolicy {
            by,
            number,
            delay: Delay::new(update.after_ms, update.allows_data_loss),
            promotes: update.promotes,
            attaches: update.attaches,
        }),
        FailoverChange::Add(_)
        | FailoverChange::Remove(_)
        | FailoverChange::Policy(_)
        | FailoverChange::Switch(_)
        | FailoverChange::Resolved(..) => {
            let change = change.into();
            second(v2::Command::ChangeFailover { by, number, change })
        }
    }
}

fn first(command: v1::Command) -> Vec<u8> {
    super::encode(&[KIND, 1], &command)
}

fn second(command: v2::Command) -> Vec<u8> {
    super::encode(&[KIND, 2], &command)
}

fn third(command: v3::Command) -> Vec<u8> {
    super::encode(&[KIND, 3], &command)
}

fn fourth(command: v4::Command) -> Vec<u8> {
    super::encode(&[KIND, 4], &command)
}

fn fifth(command: v5::Command) -> Vec<u8> {
    super::encode(&[KIND, 5], &command)
}

fn sixth(command: v6::Command) -> Vec<u8> {
    super::encode(&[KIND, 6], &command)
}

fn seventh(command: v6::Command) -> Vec<u8> {
    tagged(Version(7), command)
}

/// Later versions keep the format of version 6, under their own number.
fn tagged(version: Version, command: v6::Command) -> Vec<u8> {
    super::encode(&[KIND, version.0.max(6)], &command)
}
