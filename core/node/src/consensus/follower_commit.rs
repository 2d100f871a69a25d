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

use super::Consensus;
use super::replication::{Replication, ReplicationHandler};

/// The durable index that the leader announced.
#[derive(Debug, Default, Serialize)]
pub(crate) struct DurableNotice {
    /// The term of the announcement.
    term: u64,
    /// The last entry on the leader's disk. On the leader itself, the commit index if that is
    /// higher.
    durable: Index,
    /// Followers that the leader has not notified yet.
    deferred: Vec<NodeId>,
}

impl DurableNotice {
    /// Drops a deferred notice, because the envelope of an append carries it.
    pub(super) fn included_in(&mut self, append: &Message) {
        self.deferred.retain(|id| id.0 != append.to);
    }
}

impl Consensus {
    /// Returns this node's last durable entry if it is the leader, and 0 otherwise.
    pub(super) fn leader_durable(&self) -> Index {
        match self.is_leader() {
            true => Index(self.raft.raft.raft_log.persisted),
            false => Index(0),
        }
    }
}

impl Replication {
    /// Returns the durable index that a leader last announced.
    pub(crate) fn leader_durable(&self) -> Index {
        self.notice.durable
    }

    /// Records the durable index announced by the leader of the current term.
    pub(crate) fn record_leader_durable(&mut self, consensus: &Consensus, durable: Index) {
        let term = consensus.term();
        if self.notice.term != term || self.notice.durable < durable {
            (self.notice.term, self.notice.durable) = (term, durable);
        }
    }
}

impl ReplicationHandler<'_> {
    /// On the leader, notifies the followers of progress. On a follower, advances the commit index
    /// if possible.
    pub(super) fn advance_commit(&mut self) {
        match self.consensus.raft.raft.state {
            StateRole::Leader => {
                self.choose_deferred_follower();
                self.announce_progress();
            }
            StateRole::Follower => self.commit_with_leader(),
            StateRole::Candidate | StateRole::PreCandidate => {}
        }
    }

    /// Notifies the followers once per write. A commit that they can determine themselves is not
    /// announced. If a membership change prevents them from doing so, the next heartbeat carries
    /// it.
    fn announce_progress(&mut self) {
        if self.replication.is_term_pending() {
            return;
        }
        let (term, committed, durable) = (
            self.consensus.term(),
            self.consensus.commit(),
            self.consensus.leader_durable(),
        );
        // The common case.
        if self.replication.notice.term == term
            && self.replication.notice.durable >= durable.max(committed)
        {
            return;
        }
        let notices = self.is_quorum_with_any_follower() && durable >= committed;
        let index = if notices { durable } else { committed };
        if self.replication.notice.term == term && self.replication.notice.durable >= index {
            return;
        }
        let previous_term = std::mem::replace(&mut self.replication.notice.term, term);
        self.replication.notice.durable = index;
        // A new leader's first entry carries all of this anyway.
        if previous_term != term {
            return;
        }
        if notices {
            self.announce_durable();
        } else {
            self.consensus.raft.raft.bcast_append();
        }
    }

    fn announce_durable(&mut self) {
        let own = self.node.config.id;
        let others = self.node.members().iter().filter(|member| member.id != own);
        let others = others.map(|member| member.id);
        let (now, later) = others.partition(|id| self.peers.may_have_replicas(*id));
        self.replication.notice.deferred = later;
        self.announce_to(now);
    }

    /// Sends the deferred notifications to followers without replicas.
    pub(crate) fn announce_deferred(&mut self) {
        if self.replication.is_term_pending() {
            return;
        }
        let deferred = std::mem::take(&mut self.replication.notice.deferred);
        if self.consensus.is_leader() {
            self.announce_to(deferred);
        }
    }

    fn announce_to(&mut self, followers: Vec<NodeId>) {
        let notices = followers
            .into_iter()
            .map(|id| self.consensus.envelope_only_message(self.node, id));
        let notices = notices.collect();
        self.send(notices);
    }

    /// Whether this leader forms a quorum with any one other member.
    pub(super) fn is_quorum_with_any_follower(&self) -> bool {
        let own = self.node.config.id;
        let mut others = self.node.members().iter().filter(|member| member.id != own);
        others.all(|member| self.are_quorum(own, member.id))
    }

    fn are_quorum(&self, leader: NodeId, follower: NodeId) -> bool {
        let members = &self.node.applied.members;
        !members.is_empty() && !members.is_joint() && members.is_quorum(&[leader, follower])
    }

    fn commit_with_leader(&mut self) {
        let raft = &self.consensus.raft.raft;
        let own = match injected(Bug::OwnDiskCountedEarly) {
            true => raft.raft_log.last_index(),
            false => raft.raft_log.persisted,
        };
        let both = Index(own.min(self.replication.notice.durable.0));
        if self.replication.notice.term != raft.term || both <= self.consensus.commit() {
            return;
        }
        // An entry of the current term matches the leader's log, and so does everything before it.
        let own_term = raft.raft_log.term(both.0) == Ok(raft.term);
        let leader = NodeId(raft.leader_id);
        if own_term
            && self.are_quorum(leader, self.node.config.id)
            && !self.has_unapplied_conf_change(both)
        {
            self.consensus.raft.raft.raft_log.commit_to(both.0);
        }
    }

    /// Whether there is an unapplied membership change up to `last`. The quorum for later entries
    /// is unknown until it is applied.
    fn has_unapplied_conf_change(&self, last: Index) -> bool {
        let mut unapplied = self.node.applied.index.next().0..=last.0;
        unapplied.any(|index| {
            let meta = self.consensus.log().meta(Index(index));
            meta.is_none_or(|meta| matches!(meta.change, Change::Members(_)))
        })
    }
}
