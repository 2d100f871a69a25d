//! Keeps messages flowing while no `Ready` is being processed. That happens between two segments
//! until the seal is durable, and on a leader whose disk is far behind. Meanwhile, a leader still
//! sends heartbeats and entries, and a follower sends keepalives.

use kingbus_base::types::Tick;
use serde::Serialize;

use super::replication::ReplicationHandler;
use crate::config::LEADER_PENDING_MAX;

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
}
