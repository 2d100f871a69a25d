//! Manages cluster membership: configuration changes, rejoining and the cluster version.

pub(crate) mod cluster_version;
pub(crate) mod expected;
mod placement;
mod reconfigure;
pub mod rejoin;
pub mod replacement;
pub mod stop_check;

use kingbus_api::states::NodeRole;
use kingbus_base::types::{Index, NodeId, Tick};
use kingbus_log::members::Role;
use serde::Serialize;

pub use self::placement::check_registry;
use self::reconfigure::PendingChange;
use crate::admin::{RequestHandler, Requests};
use crate::consensus::envelope::Envelope;
use crate::consensus::{Consensus, RaftRole, Replication};
use crate::health::Health;
use crate::io::Effect;
use crate::peers::Peers;
use crate::state::{Effects, NodeState};

/// A node that has not applied its own addition counts as a member for this long after a leader's message.
const JOINING_MS: u64 = 10_000;

/// This node's state for membership changes.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Membership {
    /// Whether the shell still has to be notified of the membership.
    unpublished: bool,
    /// Index of the last applied membership change.
    changed_at: Index,
    /// The version of the stream's placement, and the applied index when this node first led with it.
    placed: (u64, Index),
    /// A leader reported that this node is not a member, and no leader has contacted it since.
    removed: bool,
    /// The last leader that contacted this node, and its commit index.
    leader_commit: (NodeId, Index),
    /// When that was.
    confirmed_at: Option<Tick>,
    /// Whether the applied membership has included this node since it started.
    has_been_member: bool,
    /// The request for the change in progress.
    pending: Option<PendingChange>,
    /// Whether an operator has asked this node to rejoin under a new node ID.
    may_rejoin: bool,
    /// The number of the latest request to finalize the upgrade.
    finalizing: Option<u64>,
}

impl Membership {
    pub(crate) fn new() -> Membership {
        Membership {
            unpublished: true,
            ..Membership::default()
        }
    }

    /// Records that the entry or snapshot at `index` has replaced the membership.
    pub(crate) fn changed_at(&mut self, index: Index) {
        self.unpublished = true;
        self.changed_at = index;
    }

    /// On the leader, whether a quorum of voters knows that the last change is committed.
    pub(crate) fn is_change_known_to_quorum(
        &self,
        node: &NodeState,
        consensus: &Consensus,
    ) -> bool {
        let knows_commit = |id: &NodeId| {
            *id == node.config.id
                || consensus
                    .progress(*id)
                    .is_some_and(|p| p.committed >= self.changed_at)
        };
        let members = &node.applied.members;
        members.is_quorum(&members.voters().filter(knows_commit).collect::<Vec<_>>())
    }

    /// Whether a leader has reported that this node is not a member.
    pub(crate) fn is_removed(&self) -> bool {
        self.removed
    }

    /// Records contact with a leader, which contacts only its members.
    pub(crate) fn confirm(&mut self, node: &NodeState, leader: NodeId, commit: Index) {
        self.leader_commit = (leader, commit);
        self.confirmed_at = Some(node.now);
        self.removed = false;
    }

    /// Whether this node has been added, and is still catching up with the entry that says so.
    pub(crate) fn is_joining(&self, node: &NodeState) -> bool {
        !self.has_been_member
            && !self.removed
            && node.members().get(node.config.id).is_none()
            && self
                .confirmed_at
                .is_some_and(|at| node.ms_since(at) <= JOINING_MS)
    }

    /// Records a leader's notice that this node is not a member, unless that leader is out of date.
    pub(crate) fn record_removal(&mut self, node: &NodeState, envelope: &Envelope) {
        self.removed |= envelope.gone && envelope.leader_commit >= node.applied.index;
    }

    /// Reports the membership to the shell if it has changed, and returns whether it has.
    pub(crate) fn publish_members(&mut self, node: &NodeState, out: &mut Effects) -> bool {
        let has_changed = std::mem::take(&mut self.unpublished);
        if has_changed {
            self.has_been_member |= node.applied.members.get(node.config.id).is_some();
            out.push_back(Effect::Members(node.members().clone()));
        }
        has_changed
    }

    pub(crate) fn role(&self, node: &NodeState, consensus: &Consensus) -> NodeRole {
        match consensus.role() {
            // A corrupt node neither votes nor leads, whatever its Raft role was.
            _ if node.disk.corrupt.is_some() => NodeRole::Corrupt,
            _ if self.removed => NodeRole::Outside,
            RaftRole::Leader => NodeRole::Leader,
            RaftRole::Follower => match node.members().get(node.config.id) {
                None if self.is_joining(node) => NodeRole::Learner,
                None => NodeRole::Outside,
                Some(member) if member.role == Role::Learner && !member.outgoing => {
                    NodeRole::Learner
                }
                Some(_) => NodeRole::Follower,
            },
            RaftRole::Candidate => NodeRole::Candidate,
        }
    }
}

/// Proposes membership changes and cluster version upgrades.
pub(crate) struct MembershipHandler<'a> {
    pub(crate) membership: &'a mut Membership,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) peers: &'a Peers,
    pub(crate) replication: &'a Replication,
    pub(crate) health: &'a Health,
    pub(crate) requests: &'a mut Requests,
    pub(crate) out: &'a mut Effects,
}

impl MembershipHandler<'_> {
    fn request_handler(&mut self) -> RequestHandler<'_> {
        RequestHandler {
            requests: self.requests,
            node: self.node,
            consensus: self.consensus,
            peers: self.peers,
            out: self.out,
        }
    }
}
