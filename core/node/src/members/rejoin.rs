//! A node whose disk was replaced comes back under a new number: the old one has promised what is gone
//! (`wiped.rs`). Node 2 becomes 1002, and the next time 2002, so its configuration can stay as it is.
//!
//! ```text
//! leader ──Missed(2, its disk)──> node 2, which has an empty log, and may rejoin
//! leader <─Emptied(2)──────────── node 2        one change removes 2, and adds the learner 1002
//! leader ──Missed(1002)─────────> node 2        the shell starts again, as node 1002
//! ```
//!
//! That change also says whether the learner becomes a voter, so no crash makes the cluster forget a vote.

use std::collections::BTreeSet;

use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{DiskId, Index, NodeId};
use kingbus_log::members::{MemberChange, Role};

use crate::Node;
use crate::port::{AdminEffect, Effect};
use crate::words::Word;

/// What a node's number grows by.
pub const REJOIN_STEP: u64 = 1_000;

/// The number that a node has in its configuration.
pub fn configured(id: NodeId) -> NodeId {
    NodeId(id.0 % REJOIN_STEP)
}

impl Node {
    /// An operator wants this node back in its cluster.
    pub(crate) fn rejoin_asked(&mut self, token: u64) {
        if self.applied.index > Index(0) {
            let text = "this node has a log. If its disk cannot be trusted and the other nodes are a \
                        majority, stop it, move its data folder aside, and start it again first";
            return self.refuse_request(token, text);
        }
        self.is_asked_to_rejoin = true;
        self.answer_done(token);
    }

    /// The leader calls for each silent member.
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
            let word = Word::Missed { member, disk };
            self.say(&word, self.may_run_as(member));
        }
    }

    /// The numbers that a member's node may have now: its own, that of its configuration, or the one before.
    fn may_run_as(&self, member: NodeId) -> BTreeSet<NodeId> {
        let before = member.0.checked_sub(self.config.conduct.rejoin_step);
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
        NodeId(id.0 % self.config.conduct.rejoin_step)
    }

    pub(crate) fn hear_missed(&mut self, leader: NodeId, member: NodeId, disk: Option<DiskId>) {
        let may = self.is_asked_to_rejoin || self.config.conduct.rejoins;
        let is_meant = self.configured(member) == self.configured(self.config.id);
        if !may || !is_meant || self.applied.index > Index(0) {
            return;
        }
        // The log names no disk of a learner, so a new leader may know of none.
        let knows_itself = member == self.config.id && self.disks.is_emptied;
        if knows_itself || disk.is_some() && disk != self.writer.disk() {
            self.say(&Word::Emptied(member), [leader]);
        } else if disk.is_none() && member > self.config.id {
            self.out
                .push_back(Effect::Admin(AdminEffect::Renumber { node: member }));
        }
    }

    pub(crate) fn hear_emptied(&mut self, from: NodeId, old: NodeId) {
        let is_its = self.configured(from) == self.configured(old) && self.is_missed(old);
        if let Some(member) = self.members().get(old).filter(|_| is_its) {
            let id = NodeId(old.0.saturating_add(self.config.conduct.rejoin_step));
            let address = member.address.clone();
            let votes = member.role == Role::Voter || member.becomes_voter;
            let comes = match votes && !planted(Bug::RejoinLosesVote) {
                true => MemberChange::AddVoter { id, address },
                false => MemberChange::Add { id, address },
            };
            // If it cannot be done now, the node says it again.
            let _ = self.propose_change(&[MemberChange::Remove(old), comes]);
        }
    }
}
