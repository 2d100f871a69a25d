//! Defines cluster membership: voters, learners, and the outgoing voters during a joint consensus
//! change.
//!
//! Each configuration change carries the complete resulting membership, so applying it is a plain
//! assignment. The configuration that Raft derives from the same entry is checked against it.

mod entry;
mod error;

use std::fmt;

use kingbus_api::states::MemberRole;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{DiskId, NodeId};
use raft_proto::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};
use serde::{Deserialize, Serialize};

pub use self::entry::Reconfiguration;
pub use self::error::MembersError;

/// Maximum number of voters.
pub const VOTERS_MAX: usize = 7;

/// Maximum number of members, including learners and members being removed.
pub const MEMBERS_MAX: usize = 16;

/// Maximum length of a member's address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 255;

/// The amount added to a node ID on each rejoin.
pub const REJOIN_STEP: u64 = 1_000;

/// Returns the node ID as it appears in the node's configuration file.
pub fn configured(id: NodeId) -> NodeId {
    NodeId(id.0 % REJOIN_STEP)
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Node ID.
    pub id: NodeId,
    /// Address at which other nodes reach it. Only the shell interprets it.
    pub address: String,
    /// Its role once any change in progress has completed.
    pub role: Role,
    /// Whether it was a voter before the change in progress. Until the change completes, a quorum
    /// of the outgoing voters is also required.
    pub outgoing: bool,
    /// The only disk ID under which the member is accepted. Every voter has one, except in the
    /// configuration file that bootstraps a cluster. A learner that has never been a voter has
    /// none.
    pub disk: Option<DiskId>,
    /// Whether it is a learner that the leader promotes once it has caught up. Since version 2.
    pub becomes_voter: bool,
    /// Whether an operator has changed its address, which then takes precedence over the nodes'
    /// configuration files. Since version 5.
    pub has_moved: bool,
}

impl Member {
    /// Creates a voter that is not part of a change in progress.
    pub fn voter(id: NodeId, address: impl Into<String>) -> Member {
        Member {
            id,
            address: address.into(),
            role: Role::Voter,
            outgoing: false,
            disk: None,
            becomes_voter: false,
            has_moved: false,
        }
    }
}

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Counts toward quorum.
    Voter,
    /// Receives the log and serves replicas, but does not count toward quorum.
    Learner,
    /// Is removed when the change in progress completes.
    Leaving,
}

impl From<Role> for MemberRole {
    fn from(role: Role) -> MemberRole {
        match role {
            Role::Voter => MemberRole::Voter,
            Role::Learner => MemberRole::Learner,
            Role::Leaving => MemberRole::Leaving,
        }
    }
}

/// The cluster membership. Empty if the log has no membership entry yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Sorted by node ID.
    all: Vec<Member>,
    /// One of the first disk IDs recorded in the log. It identifies the cluster, since no other log
    /// has the same one.
    founder: Option<DiskId>,
}

/// A requested membership change for one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Add the node as a learner.
    Add {
        /// Node ID.
        id: NodeId,
        /// Address at which other nodes reach it.
        address: String,
    },
    /// Promote the learner to voter.
    Promote(NodeId),
    /// Demote the voter to learner, or cancel a learner's pending promotion.
    Demote(NodeId),
    /// Remove the node.
    Remove(NodeId),
    /// Add the node as a learner, which the leader promotes once it has caught up.
    AddVoter {
        /// Node ID.
        id: NodeId,
        /// Address at which other nodes reach it.
        address: String,
    },
    /// Change the member's address. Since version 5.
    Update {
        /// Node ID.
        id: NodeId,
        /// Address at which other nodes reach it.
        address: String,
    },
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberChange::Add { id, address } => write!(f, "add node {id} at {address}"),
            MemberChange::AddVoter { id, address } => {
                write!(f, "add node {id} at {address} as a voter")
            }
            MemberChange::Update { id, address } => {
                write!(f, "change the address of node {id} to {address}")
            }
            MemberChange::Promote(id) => write!(f, "promote node {id}"),
            MemberChange::Demote(id) => write!(f, "demote node {id}"),
            MemberChange::Remove(id) => write!(f, "remove node {id}"),
        }
    }
}

impl MemberChange {
    /// Returns the ID of the affected node.
    pub fn id(&self) -> NodeId {
        match self {
            MemberChange::Add { id, .. }
            | MemberChange::AddVoter { id, .. }
            | MemberChange::Update { id, .. }
            | MemberChange::Promote(id)
            | MemberChange::Demote(id)
            | MemberChange::Remove(id) => *id,
        }
    }

    /// Returns the node's address if the node is being added.
    pub fn new_address(&self) -> Option<&str> {
        match self {
            MemberChange::Add { address, .. } | MemberChange::AddVoter { address, .. } => {
                Some(address)
            }
            MemberChange::Promote(_)
            | MemberChange::Demote(_)
            | MemberChange::Remove(_)
            | MemberChange::Update { .. } => None,
        }
    }

    /// Returns the new address of an existing member.
    pub fn updated_address(&self) -> Option<&str> {
        let MemberChange::Update { address, .. } = self else {
            return None;
        };
        Some(address)
    }
}

impl Members {
    /// Creates a membership from members in any order.
    pub fn new(mut members: Vec<Member>) -> Members {
        members.sort_by_key(|member| member.id);
        Members {
            all: members,
            founder: None,
        }
    }

    /// Creates a membership with the given founder. `all` must be sorted by node ID.
    pub fn with_founder(founder: Option<DiskId>, all: Vec<Member>) -> Members {
        Members { all, founder }
    }

    /// Whether there are no known members.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Iterates over the members in order of node ID.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.all.iter()
    }

    /// Returns the member with this node ID.
    #[inline]
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.all.iter().find(|member| member.id == id)
    }

    /// Whether a joint change is in progress, which requires a quorum of both the old and the new
    /// voters.
    #[inline]
    pub fn is_joint(&self) -> bool {
        self.all.iter().any(|member| member.outgoing)
    }

    /// Whether the node is a voter and remains one after any change in progress.
    #[inline]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.get(id)
            .is_some_and(|member| member.role == Role::Voter)
    }

    /// Returns the voters, excluding those that are only outgoing.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.all.iter().filter(|member| member.role == Role::Voter);
        voters.map(|member| member.id)
    }

    /// Returns the learners that will be promoted once they have caught up.
    pub fn future_voters(&self) -> impl Iterator<Item = NodeId> {
        let future = self.all.iter().filter(|member| member.becomes_voter);
        future.map(|member| member.id)
    }

    /// Marks exactly these learners for promotion once they have caught up.
    pub fn with_future_voters(mut self, ids: &[NodeId]) -> Members {
        for member in &mut self.all {
            member.becomes_voter = member.role == Role::Learner && ids.contains(&member.id);
        }
        self
    }

    /// Returns the members whose address an operator has changed.
    pub fn moved(&self) -> impl Iterator<Item = &Member> {
        self.all.iter().filter(|member| member.has_moved)
    }

    /// Marks exactly these members as moved.
    pub fn set_moved(&mut self, ids: &[NodeId]) {
        for member in &mut self.all {
            member.has_moved = ids.contains(&member.id);
        }
    }

    /// Returns the voters from before the change in progress.
    pub fn outgoing(&self) -> impl Iterator<Item = NodeId> {
        let outgoing = self.all.iter().filter(|member| member.outgoing);
        outgoing.map(|member| member.id)
    }

    /// Whether these nodes form a quorum. During a joint change, they must be a quorum of both the
    /// old and the new voters.
    pub fn is_quorum(&self, nodes: &[NodeId]) -> bool {
        let quorum = |voters: Vec<NodeId>| {
            let among = voters.iter().filter(|id| nodes.contains(id)).count();
            voters.is_empty() || among * 2 > voters.len()
        };
        quorum(self.voters().collect()) && quorum(self.outgoing().collect())
    }

    /// Builds the entry that makes these changes in one step. Any change of voters uses joint
    /// consensus, even for a single voter, so that there is only one code path.
    pub fn change(&self, changes: &[MemberChange]) -> Result<Reconfiguration, MembersError> {
        if self.is_joint() {
            return Err(MembersError::Running);
        }
        if changes.is_empty() {
            return Err(MembersError::Nothing);
        }
        let mut after = self.clone();
        for (number, change) in changes.iter().enumerate() {
            if changes[..number].iter().any(|c| c.id() == change.id()) {
                return Err(MembersError::DuplicateNodeId(change.id()));
            }
            after.make(change)?;
        }
        // A node that rejoins under a new ID is still at the address that it has moved to.
        for member in &mut after.all {
            member.has_moved |= self.moved().any(|old| old.address == member.address);
        }
        let singles: Vec<_> = changes.iter().filter_map(single).collect();
        if singles.is_empty() {
            return Ok(after.found());
        }
        let voters: Vec<NodeId> = after.voters().collect();
        if voters.is_empty() {
            return Err(MembersError::NoVoter);
        }
        let joint = !voters.iter().copied().eq(self.voters()) || singles.len() > 1;
        if joint {
            after.keep_outgoing(self);
        }
        let votes = voters.len() + after.future_voters().count();
        if votes > VOTERS_MAX || after.all.len() > MEMBERS_MAX {
            return Err(MembersError::TooMany);
        }
        let mut change = ConfChangeV2::default();
        if joint {
            change.set_transition(ConfChangeTransition::Explicit);
        }
        change.set_changes(singles.into());
        Ok(Reconfiguration {
            members: after,
            change,
        })
    }

    /// Builds the entry that leaves the joint configuration.
    pub fn leave(&self) -> Reconfiguration {
        let members = self.after_change();
        if injected(Bug::OutgoingIgnored) {
            // Raft never entered a joint configuration.
            return members.found();
        }
        Reconfiguration {
            members,
            change: ConfChangeV2::default(),
        }
    }

    /// Returns the membership after the change in progress has completed.
    pub fn after_change(&self) -> Members {
        let staying = self
            .all
            .iter()
            .filter(|member| member.role != Role::Leaving);
        let staying = staying.map(|member| Member {
            outgoing: false,
            ..member.clone()
        });
        Members {
            all: staying.collect(),
            founder: self.founder,
        }
    }

    /// Returns a copy with the address set for a member that had none.
    pub fn with_address(&self, id: NodeId, address: &str) -> Option<Members> {
        let at = self.all.iter().position(|member| member.id == id)?;
        if address.is_empty() || !self.all[at].address.is_empty() {
            return None;
        }
        let mut members = self.clone();
        address.clone_into(&mut members.all[at].address);
        Some(members)
    }

    /// Builds an entry that records this membership without changing Raft's configuration, as for
    /// the initial members.
    pub fn found(&self) -> Reconfiguration {
        let voter = self.voters().next().expect("a leader is a voter");
        let mut change = ConfChangeV2::default();
        change.set_changes(Vec::from_iter(single(&MemberChange::Promote(voter))).into());
        Reconfiguration {
            members: self.clone(),
            change,
        }
    }

    fn make(&mut self, change: &MemberChange) -> Result<(), MembersError> {
        let id = change.id();
        let at = self.all.iter().position(|member| member.id == id);
        match change {
            MemberChange::Add { address, .. } | MemberChange::AddVoter { address, .. } => {
                if id == NodeId(0) {
                    return Err(MembersError::Zero);
                }
                if at.is_some() {
                    return Err(MembersError::AlreadyMember(id));
                }
                self.check_address(id, address)?;
                let place = self.all.partition_point(|member| member.id < id);
                let member = Member {
                    role: Role::Learner,
                    becomes_voter: matches!(change, MemberChange::AddVoter { .. }),
                    ..Member::voter(id, address)
                };
                self.all.insert(place, member);
            }
            MemberChange::Update { address, .. } => {
                let at = at.ok_or(MembersError::Unknown(id))?;
                self.check_address(id, address)?;
                self.all[at].address.clone_from(address);
                self.all[at].has_moved = true;
            }
            MemberChange::Promote(_) => {
                let member = &mut self.all[at.ok_or(MembersError::Unknown(id))?];
                if member.role == Role::Voter {
                    return Err(MembersError::Voter(id));
                }
                (member.role, member.becomes_voter) = (Role::Voter, false);
            }
            MemberChange::Demote(_) => {
                let member = &mut self.all[at.ok_or(MembersError::Unknown(id))?];
                if member.role == Role::Learner && !member.becomes_voter {
                    return Err(MembersError::Learner(id));
                }
                (member.role, member.becomes_voter) = (Role::Learner, false);
            }
            MemberChange::Remove(_) => {
                self.all.remove(at.ok_or(MembersError::Unknown(id))?);
            }
        }
        Ok(())
    }

    fn check_address(&self, id: NodeId, address: &str) -> Result<(), MembersError> {
        if let Some(owner) = self
            .iter()
            .find(|other| other.id != id && other.address == address)
        {
            return Err(MembersError::AddressInUse(address.to_owned(), owner.id));
        }
        if address.is_empty() || address.len() > ADDRESS_BYTES_MAX {
            return Err(MembersError::Address(address.to_owned()));
        }
        Ok(())
    }

    /// Marks the previous voters as outgoing, and keeps removed ones until the change completes.
    fn keep_outgoing(&mut self, before: &Members) {
        for id in before.voters() {
            let at = self.all.partition_point(|member| member.id < id);
            match self.all.get_mut(at).filter(|member| member.id == id) {
                Some(member) => member.outgoing = true,
                None => {
                    let member = before.get(id).expect("it is one of them").clone();
                    let (role, outgoing) = (Role::Leaving, true);
                    self.all.insert(
                        at,
                        Member {
                            role,
                            outgoing,
                            ..member
                        },
                    );
                }
            }
        }
    }

    /// Returns the disk ID that distinguishes this log from all others, once the log has recorded
    /// one.
    #[inline]
    pub fn founder(&self) -> Option<DiskId> {
        self.founder
    }

    /// Returns a copy with the missing disk IDs of voters filled in, and with a founder.
    pub fn with_disks(&self, disk: impl Fn(NodeId) -> Option<DiskId>) -> Members {
        let members = self.iter().map(|member| Member {
            disk: member.disk.or_else(|| match member.role {
                Role::Voter => disk(member.id),
                Role::Learner | Role::Leaving => None,
            }),
            ..member.clone()
        });
        let all: Vec<Member> = members.collect();
        let founder = self.founder.or(all.iter().find_map(|member| member.disk));
        Members { all, founder }
    }

    /// Converts the membership to Raft's `ConfState`.
    pub fn conf_state(&self) -> ConfState {
        let mut conf = ConfState::default();
        for member in &self.all {
            let id = member.id.0;
            match member.role {
                Role::Voter => conf.voters.push(id),
                Role::Learner if injected(Bug::LearnerCounted) => conf.voters.push(id),
                Role::Learner if member.outgoing && !injected(Bug::OutgoingIgnored) => {
                    conf.learners_next.push(id);
                }
                Role::Learner => conf.learners.push(id),
                Role::Leaving => {}
            }
            if member.outgoing && !injected(Bug::OutgoingIgnored) {
                conf.voters_outgoing.push(id);
            }
        }
        conf
    }
}

/// Returns `None` for a change that does not concern Raft.
fn single(change: &MemberChange) -> Option<ConfChangeSingle> {
    let mut single = ConfChangeSingle {
        node_id: change.id().0,
        ..ConfChangeSingle::default()
    };
    single.set_change_type(match change {
        MemberChange::Promote(_) => ConfChangeType::AddNode,
        MemberChange::Add { .. } | MemberChange::AddVoter { .. } | MemberChange::Demote(_) => {
            match injected(Bug::LearnerCounted) {
                true => ConfChangeType::AddNode,
                false => ConfChangeType::AddLearnerNode,
            }
        }
        MemberChange::Remove(_) => ConfChangeType::RemoveNode,
        MemberChange::Update { .. } => return None,
    });
    Some(single)
}

/// Whether two configurations are equal, ignoring order.
pub fn same_conf(a: &ConfState, b: &ConfState) -> bool {
    let sorted = |list: &[u64]| {
        let mut list = list.to_vec();
        list.sort_unstable();
        list
    };
    let parts = |conf: &ConfState| {
        [
            sorted(&conf.voters),
            sorted(&conf.learners),
            sorted(&conf.voters_outgoing),
            sorted(&conf.learners_next),
        ]
    };
    parts(a) == parts(b) && a.auto_leave == b.auto_leave
}
