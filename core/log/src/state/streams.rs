//! Defines the registry of streams, which the default stream's log holds, and the placement that each
//! other stream copies from it into its own log.
//!
//! A node's copy of a stream is a member of that stream's Raft group. A member ID is never given to a
//! second copy: node 2's first copy of a stream is member 2, and its next one member 1002.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::streams::{DEFAULT, STREAMS_MAX};
use kingbus_base::types::{NodeId, StreamId};
use serde::{Deserialize, Serialize};

use super::catalog::SourceDefinition;
use super::former_streams::StreamAddress;
use super::stored;
use crate::members::{MEMBERS_MAX, REJOIN_STEP, configured};

/// Bounds the sources that wait for their streams, since the registry must fit into a purge entry.
const PENDING_SOURCES_BYTES_MAX: usize = 128 << 10;

/// The key in `Stream::issued` of the member from which a stream is being recovered, since version 5. No
/// node has this ID, and the stored format has no room for another field.
const RECOVERING: NodeId = NodeId(0);

/// Peer addresses, by node ID or by member ID.
pub type Addresses = BTreeMap<NodeId, String>;

/// All streams besides the default one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registry {
    /// Increases with every change.
    pub version: u64,
    pub last_id: StreamId,
    pub streams: BTreeMap<StreamId, Stream>,
    pub zones: BTreeMap<NodeId, String>,
    pub drained: BTreeSet<NodeId>,
    /// Why the last change had no effect.
    pub rejection: Option<Rejection>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    pub name: String,
    pub port: Option<u16>,
    /// The number of copies that it gets once the cluster has enough nodes.
    pub copies: usize,
    pub placement: Placement,
    /// The initial members. All of them must vote for the first leader.
    pub founders: Addresses,
    /// Whether the first leader has been elected. [`Stream::recover_from`] resets it.
    pub is_founded: bool,
    /// The initial source, until the stream's own log has it.
    pub source: Option<Box<SourceDefinition>>,
    /// The last placement that was reached.
    pub reached_version: u64,
    /// Members that the Raft group may still have, with the version of the placement that dropped them.
    pub leaving: BTreeMap<NodeId, u64>,
    /// Each node's latest member ID.
    pub issued: BTreeMap<NodeId, NodeId>,
}

/// The voters that a stream is meant to have. The default stream has version 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub version: u64,
    pub voters: Addresses,
    pub quota_bytes: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistryChange {
    Create(Stream),
    /// Changes the stream with this ID. The name is for the timeline.
    Stream(StreamId, String, StreamChange),
    Zone(NodeId, Option<String>),
    Drain(NodeId, bool),
    /// Replaces a registry that was lost with the default stream's log by a node's own record of it.
    Restore(Registry),
    /// Sets the registry that a recovery or an import has planned on a stopped node. Since version 5.
    Replace(Registry),
    /// Takes over the IDs that are newer than this registry, and their streams. Since version 5.
    Merge(Registry),
    /// Precedes a change that takes this address from a stream. Since version 7.
    GiveUp(StreamAddress),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamChange {
    Delete,
    /// Places it on these nodes, unless its placement has changed since `version`.
    Move {
        version: u64,
        nodes: Addresses,
        copies: usize,
    },
    /// Changes the settings that are given.
    Set {
        port: Option<Option<u16>>,
        quota_bytes: Option<Option<u64>>,
    },
    /// Replaces this member by an empty copy on the same node.
    Rebuild(NodeId),
    /// The Raft group has adopted this placement version, and has these members.
    Progress {
        version: u64,
        members: Vec<NodeId>,
        voters: Vec<NodeId>,
    },
    /// The Raft group no longer needs all of its founders, and may be given its source. Since version 5.
    Founded,
    /// Replaces a stream that was never founded by one with a new ID and these founders. Since version 5.
    Recreate(Addresses),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    NameTaken,
    PortTaken,
    LimitReached,
    TooManyPending,
    NoSuchStream,
    NotFounded,
    Superseded,
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Refusal {
        let in_progress = |text| Refusal::new(ErrorCode::InProgress, text);
        match rejection {
            Rejection::NameTaken => Refusal::rejected(
                "A stream with this name already exists. See `kingbus streams list`.",
            ),
            Rejection::PortTaken => Refusal::rejected("Another stream already has this port."),
            Rejection::LimitReached => Refusal::rejected(format!(
                "The limit of {STREAMS_MAX} streams is reached. Delete one, or use another cluster."
            )),
            Rejection::TooManyPending => {
                in_progress("Too many earlier changes are unfinished. See `kingbus streams list`.")
            }
            Rejection::NoSuchStream => {
                Refusal::new(ErrorCode::NotFound, "The stream has been deleted.")
            }
            Rejection::NotFounded => in_progress(
                "The stream is still being created or recovered. Start its nodes, and try again.",
            ),
            Rejection::Superseded => in_progress("The stream has just been changed. Try again."),
        }
    }
}

impl Registry {
    pub fn named(&self, name: &str) -> Option<(StreamId, &Stream)> {
        self.streams
            .iter()
            .find_map(|(id, stream)| (stream.name == name).then_some((*id, stream)))
    }

    /// Whether no Raft group will ever need this copy again. One that is newer than the registry is not.
    pub fn is_released(&self, id: StreamId, member: NodeId) -> bool {
        self.streams.get(&id).map_or(id <= self.last_id, |stream| {
            let was_issued = stream.issued.get(&configured(member)) >= Some(&member);
            was_issued && stream.members().all(|other| other != member)
        })
    }

    pub fn apply(&mut self, change: &RegistryChange) {
        self.rejection = self.try_apply(change).err();
        self.version += u64::from(self.rejection.is_none());
    }

    fn try_apply(&mut self, change: &RegistryChange) -> Result<(), Rejection> {
        match change {
            RegistryChange::Create(stream) => return self.create(stream),
            RegistryChange::Stream(id, _, change) => return self.change(*id, change),
            RegistryChange::Zone(node, Some(zone)) => drop(self.zones.insert(*node, zone.clone())),
            RegistryChange::Zone(node, None) => drop(self.zones.remove(node)),
            RegistryChange::Drain(node, true) => drop(self.drained.insert(*node)),
            RegistryChange::Drain(node, false) => drop(self.drained.remove(node)),
            RegistryChange::Restore(_) if self.last_id != StreamId::DEFAULT => {
                return Err(Rejection::Superseded);
            }
            RegistryChange::GiveUp(_) => {}
            RegistryChange::Merge(other) => return self.merge(other),
            RegistryChange::Restore(registry) | RegistryChange::Replace(registry) => {
                *self = Registry {
                    version: self.version.max(registry.version),
                    ..registry.clone()
                }
            }
        }
        Ok(())
    }

    fn merge(&mut self, other: &Registry) -> Result<(), Rejection> {
        let mut newer = other.streams.clone();
        newer.retain(|id, _| *id > self.last_id);
        if newer.values().any(|new| self.named(&new.name).is_some()) {
            return Err(Rejection::NameTaken);
        }
        self.streams.append(&mut newer);
        self.last_id = self.last_id.max(other.last_id);
        Ok(())
    }

    fn create(&mut self, new: &Stream) -> Result<(), Rejection> {
        if new.name == DEFAULT || self.named(&new.name).is_some() {
            return Err(Rejection::NameTaken);
        }
        if self.streams.len() >= STREAMS_MAX {
            return Err(Rejection::LimitReached);
        }
        let pending: Vec<_> = self
            .streams
            .values()
            .flat_map(|stream| &stream.source)
            .collect();
        if stored::encode(&[], &pending).len() > PENDING_SOURCES_BYTES_MAX {
            return Err(Rejection::TooManyPending);
        }
        let id = StreamId(self.last_id.0 + 1);
        self.check_port(id, new.port)?;
        self.streams.insert(id, new.clone());
        self.last_id = id;
        Ok(())
    }

    fn change(&mut self, id: StreamId, change: &StreamChange) -> Result<(), Rejection> {
        let mut stream = self
            .streams
            .get(&id)
            .ok_or(Rejection::NoSuchStream)?
            .clone();
        stream.apply(change)?;
        self.check_port(id, stream.port)?;
        self.streams.remove(&id);
        if let StreamChange::Recreate(_) = change {
            self.last_id.0 += 1;
            self.streams.insert(self.last_id, stream);
        } else if *change != StreamChange::Delete {
            self.streams.insert(id, stream);
        }
        Ok(())
    }

    fn check_port(&self, id: StreamId, port: Option<u16>) -> Result<(), Rejection> {
        let mut others = self.streams.iter().filter(|(other, _)| **other != id);
        match port.is_some() && others.any(|(_, other)| other.port == port) {
            true => Err(Rejection::PortTaken),
            false => Ok(()),
        }
    }
}

impl Stream {
    /// Returns the member IDs of all copies that may be needed.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.leaving
            .keys()
            .chain(self.placement.voters.keys())
            .copied()
    }

    /// Returns the nodes that it is placed on.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.placement
            .voters
            .keys()
            .copied()
            .map(configured)
            .collect()
    }

    pub fn has_copy_on(&self, node: NodeId) -> bool {
        self.members().any(|member| configured(member) == node)
    }

    pub fn is_in_place(&self) -> bool {
        self.reached_version == self.placement.version
    }

    /// Whether it still waits for its first leader.
    pub fn is_new(&self) -> bool {
        !self.is_founded && self.recovering_member().is_none()
    }

    /// Makes one member found the stream again, with the log that it has. That has happened once its log
    /// has a placement after `reached_version`, so the current one must be new to all copies.
    pub fn recover_from(&mut self, member: NodeId) {
        self.issued.insert(RECOVERING, member);
        self.is_founded = false;
        self.reached_version = self.placement.version - 1;
    }

    /// Returns the member from which it is being recovered.
    pub fn recovering_member(&self) -> Option<NodeId> {
        self.issued.get(&RECOVERING).copied()
    }

    /// Ends its creation or recovery.
    pub fn set_founded(&mut self) {
        self.is_founded = true;
        self.issued.remove(&RECOVERING);
    }

    /// Starts a new placement. A node that has a copy keeps it, even if that was about to leave.
    pub fn place(&mut self, nodes: &Addresses) {
        let mut voters = Addresses::new();
        for (node, address) in nodes {
            let kept = self
                .members()
                .filter(|member| configured(*member) == *node)
                .last();
            voters.insert(kept.unwrap_or_else(|| self.issue(*node)), address.clone());
        }
        self.set_voters(voters);
    }

    pub fn apply(&mut self, change: &StreamChange) -> Result<(), Rejection> {
        match change {
            StreamChange::Delete => {}
            StreamChange::Founded | StreamChange::Recreate(_) if !self.is_new() => {
                return Err(Rejection::Superseded);
            }
            StreamChange::Founded => self.set_founded(),
            StreamChange::Recreate(founders) => self.founders.clone_from(founders),
            // It comes from a leader of the Raft group that the recovery replaces.
            StreamChange::Progress { version, .. }
                if self.recovering_member().is_some() && *version <= self.reached_version =>
            {
                return Err(Rejection::Superseded);
            }
            StreamChange::Move { .. } | StreamChange::Rebuild(_) if !self.is_founded => {
                return Err(Rejection::NotFounded);
            }
            StreamChange::Move { .. } | StreamChange::Rebuild(_)
                if self.leaving.len() >= MEMBERS_MAX =>
            {
                return Err(Rejection::TooManyPending);
            }
            StreamChange::Move { version, .. } if *version != self.placement.version => {
                return Err(Rejection::Superseded);
            }
            StreamChange::Move { nodes, copies, .. } => {
                self.copies = *copies;
                self.place(nodes);
            }
            StreamChange::Set { port, quota_bytes } => {
                self.port = port.unwrap_or(self.port);
                if let Some(quota_bytes) = quota_bytes {
                    self.placement.quota_bytes = *quota_bytes;
                    self.placement.version += 1;
                }
            }
            StreamChange::Rebuild(member) => {
                let mut voters = self.placement.voters.clone();
                let address = voters.remove(member).ok_or(Rejection::Superseded)?;
                voters.insert(self.issue(configured(*member)), address);
                self.set_voters(voters);
            }
            StreamChange::Progress {
                version,
                members,
                voters,
            } => {
                self.set_founded();
                self.source = None;
                self.leaving
                    .retain(|member, since| *since > *version || members.contains(member));
                let is_reached = members == voters && self.placement.voters.keys().eq(voters);
                if *version == self.placement.version && is_reached {
                    self.reached_version = *version;
                }
            }
        }
        Ok(())
    }

    fn issue(&mut self, node: NodeId) -> NodeId {
        *self
            .issued
            .entry(node)
            .and_modify(|last| last.0 += REJOIN_STEP)
            .or_insert(node)
    }

    fn set_voters(&mut self, voters: Addresses) {
        self.placement.version += 1;
        let before = std::mem::replace(&mut self.placement.voters, voters);
        self.leaving.extend(
            before
                .into_keys()
                .map(|member| (member, self.placement.version)),
        );
        self.leaving
            .retain(|member, _| !self.placement.voters.contains_key(member));
    }
}
