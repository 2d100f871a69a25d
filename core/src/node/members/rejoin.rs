//! A node whose disk was replaced comes back under a new number: the old one has promised what is gone
//! (`wiped.rs`). Node 2 becomes 1002, and the next time 2002, so its configuration can stay as it is.
//!
//! ```text
//! leader ──Missed(2, its disk)──> node 2, which has an empty log, and may rejoin
//! leader <─Emptied(2)──────────── node 2        one change removes 2, and adds the learner 1002
//! leader ──Missed(1002)─────────> node 2        the shell starts again, as node 1002
//! ```

use serde::Serialize;

use super::{MemberChange, Role};
use crate::node::Node;
use crate::node::port::{AdminEffect, Effect};
use crate::node::words::Word;
use crate::types::{DiskId, Index, NodeId};

/// What a node's number grows by.
pub const REJOIN_STEP: u64 = 1_000;

/// The number that a node has in its configuration.
pub fn configured(id: NodeId) -> NodeId {
    NodeId(id.0 % REJOIN_STEP)
}

/// The side of the node that comes back.
#[derive(Debug, Default, Serialize)]
pub(in crate::node) struct Rejoin {
    is_asked: bool,
    was_voter: bool,
}

impl Node {
    /// An operator wants this node back in its cluster.
    pub(in crate::node) fn rejoin_asked(&mut self, token: u64) {
        if self.applied.index > Index(0) {
            let text = "this node has a log. If its disk cannot be trusted and the other nodes are a \
                        majority, stop it, move its data folder aside, and start it again first";
            return self.refuse_request(token, text);
        }
        self.rejoin.is_asked = true;
        self.answer_done(token);
    }

    /// The leader calls for each silent member.
    pub(in crate::node) fn call_the_missed(&mut self) {
        if !self.leads_with_all_applied() {
            return;
        }
        let missed = self
            .members()
            .iter()
            .filter(|member| self.is_missed(member.id));
        for (member, role) in missed
            .map(|member| (member.id, member.role))
            .collect::<Vec<_>>()
        {
            let word = Word::Missed {
                member,
                disk: self.disk_of(member),
                is_voter: role == Role::Voter,
            };
            let before = Some(configured(member)).filter(|id| self.members().get(*id).is_none());
            self.say(&word, before.into_iter().chain([member]));
        }
    }

    fn is_missed(&self, id: NodeId) -> bool {
        !self.is_heard(id) && !self.answers(id) && configured(id) != NodeId(0)
    }

    pub(in crate::node) fn hear_missed(
        &mut self,
        leader: NodeId,
        member: NodeId,
        disk: Option<DiskId>,
        is_voter: bool,
    ) {
        let may = self.rejoin.is_asked || self.config.conduct.rejoins;
        if !may || self.applied.index > Index(0) || configured(member) != configured(self.config.id)
        {
            return;
        }
        if disk.is_some() && disk != self.writer.disk() {
            self.rejoin.was_voter |= is_voter;
            self.say(&Word::Emptied(member), [leader]);
        } else if disk.is_none() && member > self.config.id {
            let votes = self.rejoin.was_voter;
            self.out.push_back(Effect::Admin(AdminEffect::Renumber {
                node: member,
                votes,
            }));
        }
    }

    pub(in crate::node) fn hear_emptied(&mut self, from: NodeId, old: NodeId) {
        let is_its = configured(from) == configured(old) && self.is_missed(old);
        if let Some(member) = self.members().get(old).filter(|_| is_its) {
            let (id, address) = (
                NodeId(old.0.saturating_add(REJOIN_STEP)),
                member.address.clone(),
            );
            // If it cannot be done now, the node says it again.
            let _ = self
                .propose_change(&[MemberChange::Remove(old), MemberChange::Add { id, address }]);
        }
    }
}
