//! Lets a follower determine for itself that an entry is committed.
//!
//! ```text
//! leader    entry ------------------> durable ------.
//!              \                                     \  "durable on my disk"
//! follower      `----> entry ----> durable            `----> durable on both: committed
//! ```
//!
//! An entry of the current term that is durable on a quorum is committed (Raft, section 5.4.2), no
//! matter which node counts the copies. If the leader and one follower form a quorum, the leader
//! announces its durable index and each follower combines it with its own. The usual path through
//! the leader takes an extra round trip, which the follower's replicas would have to wait for. A
//! follower without replicas is notified at the next tick, since nothing is waiting there.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, NodeId};
use kingbus_log::state::meta::Change;
use raft::StateRole;
use raft::eraftpb::Message;
use serde::Serialize;

use super::peer::ENVELOPE_ONLY;
use crate::Node;

/// The durable index that the leader announced.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Quorum {
    /// The term of the announcement.
    term: u64,
    /// The last entry on the leader's disk. On the leader itself, the commit index if that is
    /// higher.
    has: Index,
    /// Followers that the leader has not notified yet.
    untold: Vec<NodeId>,
}

impl Node {
    /// Returns this node's last durable entry if it is the leader, and 0 otherwise.
    pub(crate) fn leader_has(&self) -> Index {
        match self.is_leader() {
            true => Index(self.raft.raft.raft_log.persisted),
            false => Index(0),
        }
    }

    /// Records the durable index announced by the leader of the current term.
    pub(crate) fn hear_leader_has(&mut self, has: Index) {
        let term = self.term();
        if self.quorum.term != term || self.quorum.has < has {
            (self.quorum.term, self.quorum.has) = (term, has);
        }
    }

    /// On the leader, notifies the followers of progress. On a follower, advances the commit index
    /// if possible.
    pub(crate) fn count_quorum(&mut self) {
        match self.raft.raft.state {
            StateRole::Leader => self.tell_followers(),
            StateRole::Follower => self.count_with_leader(),
            StateRole::Candidate | StateRole::PreCandidate => {}
        }
    }

    /// Notifies the followers once per write. A commit that they can determine themselves is not
    /// announced. If a membership change prevents them from doing so, the next heartbeat carries
    /// it.
    fn tell_followers(&mut self) {
        if self.is_unsure_of_term() {
            return;
        }
        let (term, committed, has) = (self.term(), self.commit(), self.leader_has());
        // The common case.
        if self.quorum.term == term && self.quorum.has >= has.max(committed) {
            return;
        }
        let notes = self.followers_count() && has >= committed;
        let news = if notes { has } else { committed };
        if self.quorum.term == term && self.quorum.has >= news {
            return;
        }
        let told = std::mem::replace(&mut self.quorum.term, term);
        self.quorum.has = news;
        // A new leader's first entry carries all of this anyway.
        if told != term {
            return;
        }
        if notes {
            self.note_followers();
        } else {
            self.raft.raft.bcast_append();
        }
    }

    fn note_followers(&mut self) {
        let own = self.config.id;
        let others = self.members().iter().filter(|member| member.id != own);
        let others = others.map(|member| member.id);
        let (now, later) = others.partition(|id| self.may_have_replicas(*id));
        self.quorum.untold = later;
        self.note_all(now);
    }

    /// Sends the deferred notifications to followers without replicas.
    pub(crate) fn note_untold(&mut self) {
        if self.is_unsure_of_term() {
            return;
        }
        let untold = std::mem::take(&mut self.quorum.untold);
        if self.is_leader() {
            self.note_all(untold);
        }
    }

    fn note_all(&mut self, followers: Vec<NodeId>) {
        let notes = followers.into_iter().map(|id| self.note(id));
        let notes = notes.collect();
        self.send(notes);
    }

    /// Builds an empty message, which carries only the envelope's fields.
    pub(crate) fn note(&self, to: NodeId) -> Message {
        Message {
            msg_type: ENVELOPE_ONLY,
            from: self.config.id.0,
            to: to.0,
            term: self.term(),
            ..Message::default()
        }
    }

    /// Whether this leader forms a quorum with any one other member.
    fn followers_count(&self) -> bool {
        let own = self.config.id;
        let mut others = self.members().iter().filter(|member| member.id != own);
        others.all(|member| self.are_quorum(own, member.id))
    }

    fn are_quorum(&self, leader: NodeId, follower: NodeId) -> bool {
        let members = &self.applied.members;
        !members.is_empty() && !members.is_joint() && members.is_quorum(&[leader, follower])
    }

    fn count_with_leader(&mut self) {
        let raft = &self.raft.raft;
        let own = match injected(Bug::OwnDiskCountedEarly) {
            true => raft.raft_log.last_index(),
            false => raft.raft_log.persisted,
        };
        let both = Index(own.min(self.quorum.has.0));
        if self.quorum.term != raft.term || both <= self.commit() {
            return;
        }
        // An entry of the current term matches the leader's log, and so does everything before it.
        let own_term = raft.raft_log.term(both.0) == Ok(raft.term);
        let counts = own_term || injected(Bug::OtherTermCounted);
        let leader = NodeId(raft.leader_id);
        if counts && self.are_quorum(leader, self.config.id) && !self.members_change(both) {
            self.raft.raft.raft_log.commit_to(both.0);
        }
    }

    /// Whether there is an unapplied membership change up to `last`. The quorum for later entries
    /// is unknown until it is applied.
    fn members_change(&self, last: Index) -> bool {
        let mut unapplied = self.applied.index.next().0..=last.0;
        unapplied.any(|index| {
            let meta = self.log().meta(Index(index));
            meta.is_none_or(|meta| matches!(meta.change, Change::Members(_)))
        })
    }
}
