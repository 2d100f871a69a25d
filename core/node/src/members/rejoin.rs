//! Lets a node whose disk was replaced rejoin under a new node ID, because the old ID has lost its
//! Raft state. Node 2 becomes 1002, and 2002 the next time, so its configuration does not need to
//! change.
//!
//! ```text
//! leader ──Missed(2, its disk ID)──> node 2, which has an empty log and may rejoin
//! leader <─Emptied(2)─────────────── node 2     one change removes 2 and adds learner 1002
//! leader ──Missed(1002)────────────> node 2     the shell restarts as node 1002
//! ```
//!
//! The same change records whether the learner is to become a voter, so a crash cannot cost the
//! cluster a voter.

use std::collections::BTreeSet;

use kingbus_api::refusal::ErrorCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{DiskId, Index, NodeId};
use kingbus_log::members::{MemberChange, Role};

use crate::Node;
use crate::port::{AdminEffect, Effect};
use crate::words::ControlMessage;

/// The amount added to a node ID on each rejoin.
pub const REJOIN_STEP: u64 = 1_000;

/// Returns the node ID as it appears in the node's configuration file.
pub fn configured(id: NodeId) -> NodeId {
    NodeId(id.0 % REJOIN_STEP)
}

impl Node {
    /// Handles an admin request for this node to rejoin its cluster.
    pub(crate) fn rejoin_asked(&mut self, token: u64) {
        if self.applied.index > Index(0) {
            let text = "this node has a log. If its disk cannot be trusted and the other nodes are a \
                        majority, stop it, move its data folder aside, and start it again first";
            return self.refuse_request(token, ErrorCode::Rejected, text);
        }
        self.is_asked_to_rejoin = true;
        self.answer_done(token);
    }

    /// On the leader, sends `ControlMessage::MemberUnreachable` to each unreachable member.
    pub(crate) fn call_the_missed(&mut self) {
        if !self.leads_with_all_applied() {
            return;
        }
        let missed = self
            .members()
            .iter()
            .filter(|member| self.is_missed(member.id));
        for member in missed.map(|member| member.id).collect::<Vec<_>>() {
            let disk = self.disk_of(member);
            let word = ControlMessage::MemberUnreachable { member, disk };
            self.say(&word, self.may_run_as(member));
        }
    }

    /// Returns the IDs under which a member's process may be running: its current ID, the
    /// configured one, or the previous one.
    fn may_run_as(&self, member: NodeId) -> BTreeSet<NodeId> {
        let before = member.0.checked_sub(self.config.options.rejoin_step);
        let former = [self.configured(member)]
            .into_iter()
            .chain(before.map(NodeId));
        let former = former.filter(|id| self.members().get(*id).is_none());
        former.chain([member]).collect()
    }

    fn is_missed(&self, id: NodeId) -> bool {
        !self.is_heard(id) && !self.answers(id) && self.configured(id) != NodeId(0)
    }

    fn configured(&self, id: NodeId) -> NodeId {
        NodeId(id.0 % self.config.options.rejoin_step)
    }

    pub(crate) fn hear_missed(&mut self, leader: NodeId, member: NodeId, disk: Option<DiskId>) {
        let may = self.is_asked_to_rejoin || self.config.options.rejoins;
        let is_meant = self.configured(member) == self.configured(self.config.id);
        if !may || !is_meant || self.applied.index > Index(0) {
            return;
        }
        // The log does not record a learner's disk ID, so a new leader may not know it.
        let knows_itself = member == self.config.id && self.disks.is_wiped;
        if knows_itself || disk.is_some() && disk != self.writer.disk() {
            self.say(&ControlMessage::DiskReplaced(member), [leader]);
        } else if disk.is_none() && member > self.config.id {
            self.out
                .push_back(Effect::Admin(AdminEffect::Renumber { node: member }));
        }
    }

    pub(crate) fn hear_emptied(&mut self, from: NodeId, old: NodeId) {
        let is_its = self.configured(from) == self.configured(old) && self.is_missed(old);
        if let Some(member) = self.members().get(old).filter(|_| is_its) {
            let id = NodeId(old.0.saturating_add(self.config.options.rejoin_step));
            let address = member.address.clone();
            let votes = member.role == Role::Voter || member.becomes_voter;
            let comes = match votes && !injected(Bug::RejoinLosesVote) {
                true => MemberChange::AddVoter { id, address },
                false => MemberChange::Add { id, address },
            };
            // If the change cannot be proposed now, the node repeats its message.
            let _ = self.propose_change(&[MemberChange::Remove(old), comes]);
        }
    }
}
