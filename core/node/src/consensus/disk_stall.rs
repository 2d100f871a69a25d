//! Keeps messages flowing while no `Ready` is being processed. That happens between two segments
//! until the seal is durable, and on a leader whose disk is far behind. Meanwhile, a leader still
//! sends heartbeats and entries, and a follower sends keepalives.

use kingbus_base::types::Tick;
use raft::INVALID_ID;
use raft::eraftpb::{Message, MessageType};
use serde::Serialize;

use super::replication::ReplicationHandler;
use crate::config::{HEARTBEAT_TICKS, LEADER_PENDING_MAX};
use crate::peers::control_message::ControlMessage;

/// A period during which Raft is waiting for the disk.
#[derive(Debug, Serialize)]
pub(crate) struct Stall {
    /// When the stall started or the disk last responded.
    pub(super) since: Tick,
    /// How many of a follower's queued messages have been examined.
    seen: usize,
}

impl ReplicationHandler<'_> {
    /// Whether the leader batches new entries instead of processing a `Ready`. Commits continue
    /// without the leader's disk, so one pending state per commit would soon fill the queue, and a
    /// node with a full queue stops responding.
    pub(super) fn is_batching(&self) -> bool {
        self.replication.pending_batches() >= LEADER_PENDING_MAX && self.consensus.is_leader()
    }

    pub(super) fn send_while_stalled(&mut self) {
        let is_sure = self.replication.hard == self.consensus.hard_state()
            && !self.replication.is_term_pending()
            && !self.commits_end_of_joint_change();
        let leads = self.consensus.is_leader();
        let stall = self.replication.stall.get_or_insert(Stall {
            since: self.node.now,
            seen: 0,
        });
        if !is_sure {
            if self.withholds_end_of_joint_change() {
                let heartbeats = take_heartbeats(&mut self.consensus.raft.raft.msgs);
                self.send(heartbeats);
            }
            return;
        }
        let waiting = &mut self.consensus.raft.raft.msgs;
        if leads {
            let messages = std::mem::take(waiting);
            return self.send(messages);
        }
        let seen = std::mem::replace(&mut stall.seen, waiting.len());
        let new = waiting.get(seen..).unwrap_or_default().to_vec();
        self.send_keepalives(&new);
    }

    /// Keeps the binlog that this node and its replicas need pinned while its term is not durable.
    /// Even a keepalive would reveal that term, so the leader is sent a control message.
    pub(crate) fn report_pending_term(&mut self) {
        if self.node.now.0.is_multiple_of(HEARTBEAT_TICKS as u64)
            && !self.consensus.is_leader()
            && !self.node.is_withdrawn()
            && !self.replication.is_term_durable(self.consensus)
        {
            let (message, leader) = (ControlMessage::AwaitingDisk, self.consensus.leader());
            self.peers
                .send_control(self.node, self.consensus, self.out, &message, leader);
        }
    }

    /// Steps down if the disk hangs at the end of a joint change. The leader sends only heartbeats
    /// then, so it can neither commit nor transfer leadership.
    pub(crate) fn step_down_if_blocked(&mut self) {
        if self.replication.is_disk_stuck(self.node)
            && self.withholds_end_of_joint_change()
            && self
                .node
                .members()
                .voters()
                .any(|id| id != self.node.config.id)
        {
            let term = self.consensus.term();
            self.consensus.raft.raft.become_follower(term, INVALID_ID);
        }
    }

    fn withholds_end_of_joint_change(&self) -> bool {
        self.consensus.is_leader()
            && self.replication.is_term_durable(self.consensus)
            && (self.replication.is_term_pending() || self.commits_end_of_joint_change())
    }
}

/// Removes the heartbeats from `messages`, and returns them without their commit index.
pub(super) fn take_heartbeats(messages: &mut Vec<Message>) -> Vec<Message> {
    let heartbeats = messages.extract_if(.., |one| one.msg_type == MessageType::MsgHeartbeat);
    heartbeats.map(|one| Message { commit: 0, ..one }).collect()
}
