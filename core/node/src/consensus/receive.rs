//! Passes messages from other nodes to Raft, and drops them while the disk is backlogged.

use kingbus_base::types::{Index, NodeId, Term};
use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use super::envelope::ENVELOPE_ONLY;
use super::replication::ReplicationHandler;

impl Consensus {
    /// Marks a follower as active, regardless of its disk's progress.
    pub(super) fn mark_active(&mut self, follower: NodeId) {
        if let Some(progress) = self.raft.raft.mut_prs().get_mut(follower.0) {
            progress.recent_active = true;
        }
    }

    /// Suppresses the response to an append that only advanced the commit index, because the leader
    /// has or will get an identical response. If that one is lost, the leader sends an empty append
    /// after the next heartbeat, which is answered.
    fn suppress_duplicate_ack(&mut self, only_commits: bool) {
        let raft = &mut self.raft.raft;
        let Some(answer) = raft.msgs.last() else {
            return;
        };
        if answer.msg_type != MessageType::MsgAppendResponse || answer.reject {
            return;
        }
        let acknowledged = (Term(raft.term), Index(answer.index));
        if only_commits && self.acknowledged == acknowledged {
            raft.msgs.pop();
        }
        self.acknowledged = acknowledged;
    }
}

impl ReplicationHandler<'_> {
    /// Passes a message from a member to Raft, unless it must be dropped or only its envelope
    /// matters.
    pub(crate) fn receive(&mut self, from: NodeId, message: Message) {
        let kind = message.msg_type;
        let is_current = message.term == self.consensus.term();
        let is_from_follower = is_current && self.consensus.is_leader();
        if is_from_follower || is_current && kind == MessageType::MsgHeartbeat {
            self.replication.links.heard(from, self.node.now);
        }
        if kind == ENVELOPE_ONLY {
            if is_from_follower {
                self.replication.in_flight.kept_alive(from, self.node.now);
                self.consensus.mark_active(from);
            }
        } else if kind == MessageType::MsgHeartbeatResponse
            && self.replication.throttle.has_queued_for(from)
        {
            self.consensus.mark_active(from);
        } else if !self.must_drop(&message) {
            if is_from_follower && kind == MessageType::MsgHeartbeatResponse {
                return self.heartbeat_answered(from, message);
            }
            if is_from_follower && kind == MessageType::MsgAppendResponse {
                self.replication.in_flight.answered(from, &message);
            }
            if kind == MessageType::MsgRequestPreVote {
                self.consensus.campaign_instead_of(self.node, &message);
            }
            let append = kind == MessageType::MsgAppend;
            let empty = append && message.entries.is_empty();
            let commit = self.consensus.commit();
            self.consensus.step(self.node, message);
            if append {
                let only_commits = empty && self.consensus.commit() > commit;
                self.consensus.suppress_duplicate_ack(only_commits);
            }
        }
    }

    /// Whether a message from another node must be dropped.
    fn must_drop(&self, message: &Message) -> bool {
        let proposal = message.msg_type == MessageType::MsgPropose;
        let campaign = message.msg_type == MessageType::MsgTimeoutNow;
        let append = message.msg_type == MessageType::MsgAppend && !message.entries.is_empty();
        self.replication.is_backlogged(self.consensus)
            || (proposal && self.consensus.is_log_full(self.node))
            || (campaign && self.replication.is_restoring())
            || (append
                && (self.node.must_reserve_space(self.consensus.is_leader())
                    || self.node.is_index_backlogged()))
    }

    /// Handles the shell's report that messages to a peer are being dropped.
    pub(crate) fn peer_unreachable(&mut self, peer: NodeId) {
        self.replication.throttle.drop_queued(peer);
        self.replication.in_flight.dropped(peer, self.node.now);
        self.consensus.raft.report_unreachable(peer.0);
        if self.replication.deferred.relies_on(peer) {
            self.stop_deferring();
        }
    }
}
