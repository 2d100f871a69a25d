//! Lets a node whose disk was replaced rejoin under a new node ID, because the old ID has lost its
//! Raft state. Node 2 becomes 1002, and 2002 the next time, so its configuration does not need to
//! change.
//!
//! ```text
//! leader ──MemberUnreachable(2, its disk ID)──> node 2   which has an empty log and may rejoin
//! leader <─DiskReplaced(2)───────────────────── node 2   one change removes 2 and adds learner 1002
//! leader ──MemberUnreachable(1002)────────────> node 2   the shell restarts as node 1002
//! ```
//!
//! The same change records whether the learner is to become a voter, so a crash cannot cost the
//! cluster a voter.

use std::collections::BTreeSet;

use kingbus_api::refusal::ErrorCode;
use kingbus_base::types::{DiskId, Index, NodeId};
use kingbus_log::members::{MemberChange, Role};
pub use kingbus_log::members::{REJOIN_STEP, configured};

use super::MembershipHandler;
use crate::io::{AdminEffect, Effect};
use crate::peers::control_message::ControlMessage;

impl MembershipHandler<'_> {
    /// Handles an admin request for this node to rejoin its cluster.
    pub(crate) fn request_rejoin(&mut self, token: u64) {
        if self.node.applied.catalog.placement.version > 0 {
            let text = "Use `kingbus streams rebuild` to replace a copy of a stream.";
            return self
                .request_handler()
                .refuse(token, ErrorCode::Rejected, text);
        }
        if self.node.applied.index > Index(0) {
            let text = "only a node with an empty data directory can rejoin. If this node's disk is \
                        corrupt and the other nodes have quorum, stop it, move its data directory aside, \
                        and start it again first. With several streams, move only log/ and index/, and keep \
                        streams/";
            return self
                .request_handler()
                .refuse(token, ErrorCode::Rejected, text);
        }
        self.membership.may_rejoin = true;
        self.request_handler().answer_done(token);
    }

    /// On the leader, sends `ControlMessage::MemberUnreachable` to each unreachable member.
    pub(crate) fn notify_unreachable(&mut self) {
        if !self.consensus.is_ready_leader(self.node) {
            return;
        }
        let unreachable = self
            .node
            .members()
            .iter()
            .filter(|member| self.is_unreachable(member.id));
        for member in unreachable.map(|member| member.id).collect::<Vec<_>>() {
            let disk = self.peers.disk_id(self.node, self.consensus, member);
            let message = ControlMessage::MemberUnreachable { member, disk };
            self.peers.send_control(
                self.node,
                self.consensus,
                self.out,
                &message,
                self.possible_ids(member),
            );
        }
    }

    /// Returns the IDs under which a member's process may be running: its current ID, the
    /// configured one, or the previous one.
    fn possible_ids(&self, member: NodeId) -> BTreeSet<NodeId> {
        let before = member.0.checked_sub(self.node.config.options.rejoin_step);
        let former = [self.configured_id(member)]
            .into_iter()
            .chain(before.map(NodeId));
        let former = former.filter(|id| self.node.members().get(*id).is_none());
        former.chain([member]).collect()
    }

    fn is_unreachable(&self, id: NodeId) -> bool {
        !self.health.is_reachable(self.node, id)
            && !self.consensus.is_active(id)
            && self.configured_id(id) != NodeId(0)
    }

    fn configured_id(&self, id: NodeId) -> NodeId {
        NodeId(id.0 % self.node.config.options.rejoin_step)
    }

    pub(crate) fn handle_member_unreachable(
        &mut self,
        leader: NodeId,
        member: NodeId,
        disk: Option<DiskId>,
    ) {
        let may = self.membership.may_rejoin || self.node.config.options.rejoins;
        let is_meant = self.configured_id(member) == self.configured_id(self.node.config.id);
        if !may || !is_meant || self.node.applied.index > Index(0) {
            return;
        }
        // The log does not record a learner's disk ID, so a new leader may not know it.
        let knows_itself = member == self.node.config.id && self.peers.is_own_disk_wiped();
        if knows_itself || disk.is_some() && disk != self.node.disk.id {
            self.peers.send_control(
                self.node,
                self.consensus,
                self.out,
                &ControlMessage::DiskReplaced(member),
                [leader],
            );
        } else if disk.is_none() && member > self.node.config.id {
            self.out
                .push_back(Effect::Admin(AdminEffect::Renumber { node: member }));
        }
    }

    pub(crate) fn handle_disk_replaced(&mut self, from: NodeId, old: NodeId) {
        let is_its =
            self.configured_id(from) == self.configured_id(old) && self.is_unreachable(old);
        if let Some(member) = self.node.members().get(old).filter(|_| is_its) {
            let id = NodeId(old.0.saturating_add(self.node.config.options.rejoin_step));
            let address = member.address.clone();
            let votes = member.role == Role::Voter || member.becomes_voter;
            let comes = match votes {
                true => MemberChange::AddVoter { id, address },
                false => MemberChange::Add { id, address },
            };
            // If the change cannot be proposed now, the node repeats its message.
            let _ = self.propose_change(&[MemberChange::Remove(old), comes]);
        }
    }
}
