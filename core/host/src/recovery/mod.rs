//! Plans the recovery of all streams after nodes are permanently lost. See docs/internals/streams.md.
//!
//! The plan is one write to the default stream's log: a new cluster with the survivors, and a registry
//! that names the copy from which each stream without a quorum continues. That copy's host does the rest.

mod log_summary;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::NewCluster;
use kingbus_log::members::{Member, Role, configured};
use kingbus_log::state::catalog::Command;
use kingbus_log::state::streams::{Registry, RegistryChange, Stream};

pub use self::log_summary::LogSummary;
pub use self::stream::{CopyCondition, Outcome, StreamPlan, recover_copy};
use crate::{CopyId, Saved};

/// The lost nodes may have had later versions of the registry and its placements. The gap supersedes them.
const VERSION_GAP: u64 = 1 << 20;

/// What a stopped node's data directory contains.
#[derive(Clone, Debug, Default)]
pub struct DataDirectory {
    /// The node's ID in the default stream.
    pub member: NodeId,
    pub default: LogSummary,
    pub saved: Saved,
    /// `None` for a copy that is corrupt.
    pub copies: BTreeMap<CopyId, Option<LogSummary>>,
}

/// The nodes that will run again. All others are lost.
#[derive(Clone, Debug)]
pub struct Survivors {
    /// The recovering node, which has the most complete log of the default stream.
    pub own: DataDirectory,
    pub others: Vec<DataDirectory>,
    /// Survivors that are known by their `cluster.id`. Unless their directories are among the others,
    /// they are assumed to have the copies that the registry assigns to them.
    pub named: BTreeSet<NodeId>,
}

#[derive(Debug)]
pub struct RecoveryPlan {
    pub streams: Vec<StreamPlan>,
    pub lost_nodes: BTreeSet<NodeId>,
    /// `None` if the other survivors are a quorum of the default stream. They would continue the old
    /// cluster beside a new one.
    pub cluster: Option<NewCluster>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum RecoveryError {
    DuplicateNode(NodeId),
    UnknownNode(NodeId),
}

impl fmt::Display for RecoveryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoveryError::DuplicateNode(node) => write!(
                f,
                "Two of the data directories belong to node {node}. Give only the one that it will run with."
            ),
            RecoveryError::UnknownNode(node) => write!(
                f,
                "Node {node} is not a member of this cluster. Check its cluster.id."
            ),
        }
    }
}

impl std::error::Error for RecoveryError {}

impl Survivors {
    /// Whether any of the directories knows of a stream besides the default one.
    pub fn has_streams(&self) -> bool {
        !self.registry().streams.is_empty()
    }

    pub fn plan(&self) -> Result<RecoveryPlan, RecoveryError> {
        let learners = self.learners()?;
        let mut registry = self.registry();
        let mut lost_nodes = BTreeSet::new();
        let mut streams = Vec::new();
        for (id, stream) in &mut registry.streams {
            lost_nodes.extend(stream.members().map(configured));
            streams.push(self.plan_stream(*id, stream));
        }
        registry.version += VERSION_GAP;
        let members = self.own.default.state.members.iter();
        lost_nodes.extend(members.map(|member| configured(member.id)));
        lost_nodes.retain(|node| self.directory(*node).is_none() && !self.named.contains(node));
        let others = Vec::from_iter(learners.iter().map(|member| member.id));
        let mut memberships = self.own.default.memberships.iter();
        let has_quorum = memberships.any(|members| members.is_quorum(&others));
        let replace = Command::Registry {
            by: 0,
            number: 0,
            change: Box::new(RegistryChange::Replace(registry)),
        };
        Ok(RecoveryPlan {
            streams,
            lost_nodes,
            cluster: (!has_quorum).then(|| NewCluster {
                commands: vec![replace],
                learners,
            }),
        })
    }

    fn directories(&self) -> impl Iterator<Item = &DataDirectory> {
        std::iter::once(&self.own).chain(&self.others)
    }

    fn directory(&self, node: NodeId) -> Option<&DataDirectory> {
        self.directories()
            .find(|directory| configured(directory.member) == node)
    }

    fn learners(&self) -> Result<Vec<Member>, RecoveryError> {
        let mut nodes = BTreeSet::new();
        for directory in self.directories() {
            let node = configured(directory.member);
            if !nodes.insert(node) {
                return Err(RecoveryError::DuplicateNode(node));
            }
        }
        nodes.extend(&self.named);
        nodes.remove(&configured(self.own.member));
        let learner = |node| self.learner(node).ok_or(RecoveryError::UnknownNode(node));
        nodes.into_iter().map(learner).collect()
    }

    /// A former voter is promoted again once it has caught up.
    fn learner(&self, node: NodeId) -> Option<Member> {
        let logs = self.directories().map(|directory| &directory.default);
        let logged = logs.flat_map(|log| log.memberships.iter().rev());
        let logged = logged.flat_map(|members| members.iter().cloned());
        // After an earlier run that did not name this node, only the registry file still lists it.
        let saved = self.own.saved.members.iter().map(|(id, address)| Member {
            role: Role::Learner,
            ..Member::voter(*id, address)
        });
        let known = logged
            .chain(saved)
            .find(|member| configured(member.id) == node && member.role != Role::Leaving)?;
        Some(Member {
            id: self.directory(node).map_or(known.id, |found| found.member),
            role: Role::Learner,
            becomes_voter: known.role == Role::Voter || known.becomes_voter,
            outgoing: false,
            disk: None,
            ..known
        })
    }

    /// Returns the newest registry, with the streams of any copies that are newer still.
    fn registry(&self) -> Registry {
        let mut registry = self.own.default.state.catalog.registry.clone();
        for saved in self.directories().map(|found| &found.saved.registry) {
            if (saved.last_id, saved.version) > (registry.last_id, registry.version) {
                registry.clone_from(saved);
            }
        }
        let known = registry.last_id;
        let copies = BTreeMap::from_iter(self.directories().flat_map(|found| &found.copies));
        for (copy, log) in copies.into_iter().filter(|(copy, _)| copy.stream > known) {
            // A name is free only once its earlier stream has been deleted.
            let is_current =
                |id: &StreamId, other: &mut Stream| *id == copy.stream || other.name != copy.name;
            registry.streams.retain(is_current);
            registry.last_id = copy.stream;
            let stream = registry.streams.entry(copy.stream).or_default();
            stream.name.clone_from(&copy.name);
            stream.is_founded = true;
            if let Some(placement) = log.as_ref().map(|log| &log.state.catalog.placement)
                && placement.version > stream.placement.version
            {
                stream.placement.clone_from(placement);
            }
            stream.copies = stream.placement.voters.len() | 1;
        }
        registry
    }
}
