//! Who belongs to the cluster: voters, learners, and the outgoing voters while a joint change runs.
//!
//! A change of the configuration carries in full what it makes of the membership, so that the fold over
//! the log is an assignment. What Raft makes of the same entry is held against it.

mod entry;

use std::fmt;

use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{DiskId, NodeId};
use raft_proto::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};
use serde::{Deserialize, Serialize};

pub use self::entry::Reconfiguration;

/// Voters at most.
pub const VOTERS_MAX: usize = 7;

/// Members at most, with learners and with those that leave in a running change.
pub const MEMBERS_MAX: usize = 16;

/// Longest address of a member, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 255;

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its number.
    pub id: NodeId,
    /// Where other nodes reach it; the shell's business.
    pub address: String,
    /// What it is when no change runs.
    pub role: Role,
    /// Whether a change runs before which it was a voter: until the end of the change a majority of these
    /// is needed too.
    pub outgoing: bool,
    /// The only disk with which it counts. A voter has one, but in the configuration file that begins a
    /// cluster; a learner that never voted has none.
    pub disk: Option<DiskId>,
    /// Whether it is a learner that the leader promotes when it has caught up. Since version 2.
    pub becomes_voter: bool,
}

impl Member {
    /// A voter, while no change runs.
    pub fn voter(id: NodeId, address: impl Into<String>) -> Member {
        Member {
            id,
            address: address.into(),
            role: Role::Voter,
            outgoing: false,
            disk: None,
            becomes_voter: false,
        }
    }
}

/// What a member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It counts for majorities.
    Voter,
    /// It gets the log and serves replicas, and counts for nothing.
    Learner,
    /// It is no member any more as soon as the running change ends.
    Leaving,
}

impl Role {
    /// For people.
    pub fn name(self) -> &'static str {
        match self {
            Role::Voter => "voter",
            Role::Learner => "learner",
            Role::Leaving => "leaving",
        }
    }
}

/// All members. Empty: the log has said nothing of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// By number, ascending.
    all: Vec<Member>,
    /// A disk that the log named when it first named any: no other log has the same.
    founder: Option<DiskId>,
}

/// What an operator wants of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// It joins as a learner.
    Add {
        /// The node.
        id: NodeId,
        /// Where other nodes reach it.
        address: String,
    },
    /// The learner becomes a voter.
    Promote(NodeId),
    /// The voter becomes a learner, or the learner that was to become a voter stays one.
    Demote(NodeId),
    /// It leaves.
    Remove(NodeId),
    /// It joins as a learner, and the leader promotes it when it has caught up.
    AddVoter {
        /// The node.
        id: NodeId,
        /// Where other nodes reach it.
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
            MemberChange::Promote(id) => write!(f, "promote node {id}"),
            MemberChange::Demote(id) => write!(f, "demote node {id}"),
            MemberChange::Remove(id) => write!(f, "remove node {id}"),
        }
    }
}

impl MemberChange {
    /// The node it is about.
    pub fn id(&self) -> NodeId {
        match self {
            MemberChange::Add { id, .. }
            | MemberChange::AddVoter { id, .. }
            | MemberChange::Promote(id)
            | MemberChange::Demote(id)
            | MemberChange::Remove(id) => *id,
        }
    }

    /// The address of the node, if it joins.
    pub fn new_address(&self) -> Option<&str> {
        match self {
            MemberChange::Add { address, .. } | MemberChange::AddVoter { address, .. } => {
                Some(address)
            }
            MemberChange::Promote(_) | MemberChange::Demote(_) | MemberChange::Remove(_) => None,
        }
    }
}

/// Why a membership cannot be changed like this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersError {
    /// Another change has not ended.
    Running,
    /// No change is named.
    Nothing,
    /// A node is named twice.
    Twice(NodeId),
    /// 0 is no number of a node.
    Zero,
    /// This node is a member already.
    Known(NodeId),
    /// Another member has this address, or it is empty or too long.
    Address(String),
    /// This node is no member.
    Unknown(NodeId),
    /// This node is a voter already.
    Voter(NodeId),
    /// This node is a learner already.
    Learner(NodeId),
    /// No voter would be left.
    NoVoter,
    /// There would be too many voters or members.
    TooMany,
}

impl fmt::Display for MembersError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MembersError::Running => {
                f.write_str("another change of the members is running; try again when it has ended")
            }
            MembersError::Nothing => f.write_str("no change is named"),
            MembersError::Twice(id) => write!(f, "node {id} is named twice; name it once"),
            MembersError::Zero => {
                f.write_str("0 is no number of a node; nodes are numbered from 1")
            }
            MembersError::Known(id) => write!(
                f,
                "node {id} is a member already; take another number, or remove that node first"
            ),
            MembersError::Address(address) => write!(
                f,
                "address `{address}` cannot be: it must be the new node's alone, and 1 to \
                 {ADDRESS_BYTES_MAX} bytes long"
            ),
            MembersError::Unknown(id) => {
                write!(f, "node {id} is no member; look at the list of members")
            }
            MembersError::Voter(id) => write!(f, "node {id} is a voter already"),
            MembersError::Learner(id) => write!(f, "node {id} is a learner already"),
            MembersError::NoVoter => {
                f.write_str("no voter would be left; promote a learner first or in the same step")
            }
            MembersError::TooMany => write!(
                f,
                "at most {VOTERS_MAX} voters and {MEMBERS_MAX} members are possible, with those that \
                 leave in the same step"
            ),
        }
    }
}

impl Members {
    /// These members, in any order.
    pub fn new(mut members: Vec<Member>) -> Members {
        members.sort_by_key(|member| member.id);
        Members {
            all: members,
            founder: None,
        }
    }

    /// These members, by number, in a log with this founder.
    pub fn founded_by(founder: Option<DiskId>, all: Vec<Member>) -> Members {
        Members { all, founder }
    }

    /// Whether nothing is known of any member.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// By number, ascending.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.all.iter()
    }

    /// The member of this number.
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.all.iter().find(|member| member.id == id)
    }

    /// Whether a change of voters runs: majorities of the old and of the new ones are needed.
    pub fn is_joint(&self) -> bool {
        self.all.iter().any(|member| member.outgoing)
    }

    /// Whether it is a voter and remains one.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.get(id)
            .is_some_and(|member| member.role == Role::Voter)
    }

    /// The voters, without those that only the running change keeps.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.all.iter().filter(|member| member.role == Role::Voter);
        voters.map(|member| member.id)
    }

    /// The learners that are promoted when they have caught up.
    pub fn future_voters(&self) -> impl Iterator<Item = NodeId> {
        let future = self.all.iter().filter(|member| member.becomes_voter);
        future.map(|member| member.id)
    }

    /// The same, of which these learners are promoted when they have caught up.
    pub fn with_future_voters(mut self, ids: &[NodeId]) -> Members {
        for member in &mut self.all {
            member.becomes_voter = member.role == Role::Learner && ids.contains(&member.id);
        }
        self
    }

    /// The voters before the running change.
    pub fn outgoing(&self) -> impl Iterator<Item = NodeId> {
        let outgoing = self.all.iter().filter(|member| member.outgoing);
        outgoing.map(|member| member.id)
    }

    /// Whether these nodes are a majority of the voters, in a joint change of the old and of the new
    /// ones.
    pub fn is_quorum(&self, nodes: &[NodeId]) -> bool {
        let majority = |voters: Vec<NodeId>| {
            let among = voters.iter().filter(|id| nodes.contains(id)).count();
            voters.is_empty() || among * 2 > voters.len()
        };
        majority(self.voters().collect()) && majority(self.outgoing().collect())
    }

    /// The entry that makes these changes in one step. Voters change by a joint configuration, also a
    /// single one, so that there is one way.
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
                return Err(MembersError::Twice(change.id()));
            }
            after.make(change)?;
        }
        let voters: Vec<NodeId> = after.voters().collect();
        if voters.is_empty() {
            return Err(MembersError::NoVoter);
        }
        let joint = !voters.iter().copied().eq(self.voters()) || changes.len() > 1;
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
        change.set_changes(changes.iter().map(single).collect::<Vec<_>>().into());
        Ok(Reconfiguration {
            members: after,
            change,
        })
    }

    /// The entry that ends a joint change.
    pub fn leave(&self) -> Reconfiguration {
        let members = self.after_change();
        if planted(Bug::OutgoingIgnored) {
            // For Raft there is nothing to leave.
            return members.found();
        }
        Reconfiguration {
            members,
            change: ConfChangeV2::default(),
        }
    }

    /// What is left when the running change has ended.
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

    /// The same with the address of a member that had none.
    pub fn reached_at(&self, id: NodeId, address: &str) -> Option<Members> {
        let at = self.all.iter().position(|member| member.id == id)?;
        if address.is_empty() || !self.all[at].address.is_empty() {
            return None;
        }
        let mut members = self.clone();
        address.clone_into(&mut members.all[at].address);
        Some(members)
    }

    /// The entry that says for the first time who the members are, changing nothing.
    pub fn found(&self) -> Reconfiguration {
        let voter = self.voters().next().expect("a leader is a voter");
        let mut change = ConfChangeV2::default();
        change.set_changes(vec![single(&MemberChange::Promote(voter))].into());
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
                    return Err(MembersError::Known(id));
                }
                let taken = self.all.iter().any(|member| member.address == *address);
                if taken || address.is_empty() || address.len() > ADDRESS_BYTES_MAX {
                    return Err(MembersError::Address(address.clone()));
                }
                let place = self.all.partition_point(|member| member.id < id);
                let member = Member {
                    role: Role::Learner,
                    becomes_voter: matches!(change, MemberChange::AddVoter { .. }),
                    ..Member::voter(id, address)
                };
                self.all.insert(place, member);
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

    /// Marks who voted before, and keeps those that leave until the change ends.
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

    /// What tells the log from all others, once it has named a disk.
    pub fn founder(&self) -> Option<DiskId> {
        self.founder
    }

    /// The same, with the disks of voters that had none, and with a founder.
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

    /// The same in Raft's words.
    pub fn conf_state(&self) -> ConfState {
        let mut conf = ConfState::default();
        for member in &self.all {
            let id = member.id.0;
            match member.role {
                Role::Voter => conf.voters.push(id),
                Role::Learner if planted(Bug::LearnerCounted) => conf.voters.push(id),
                Role::Learner if member.outgoing && !planted(Bug::OutgoingIgnored) => {
                    conf.learners_next.push(id);
                }
                Role::Learner => conf.learners.push(id),
                Role::Leaving => {}
            }
            if member.outgoing && !planted(Bug::OutgoingIgnored) {
                conf.voters_outgoing.push(id);
            }
        }
        conf
    }
}

fn single(change: &MemberChange) -> ConfChangeSingle {
    let mut single = ConfChangeSingle {
        node_id: change.id().0,
        ..ConfChangeSingle::default()
    };
    single.set_change_type(match change {
        MemberChange::Promote(_) => ConfChangeType::AddNode,
        MemberChange::Add { .. } | MemberChange::AddVoter { .. } | MemberChange::Demote(_) => {
            match planted(Bug::LearnerCounted) {
                true => ConfChangeType::AddNode,
                false => ConfChangeType::AddLearnerNode,
            }
        }
        MemberChange::Remove(_) => ConfChangeType::RemoveNode,
    });
    single
}

/// Whether both say the same, in whatever order.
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
