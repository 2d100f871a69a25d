//! Keeps messages flowing while no `Ready` is being processed. That happens between two segments
//! until the seal is durable, and on a leader whose disk is far behind. Meanwhile, a leader still
//! sends heartbeats and entries, and a follower sends keepalives.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Tick;
use serde::Serialize;

use crate::Node;
use crate::config::LEADER_PENDING_MAX;

/// A period during which Raft is waiting for the disk.
#[derive(Debug, Serialize)]
pub(crate) struct Stall {
    /// When the stall started or the disk last responded.
    pub(super) since: Tick,
    /// How many of a follower's queued messages have been examined.
    seen: usize,
}

impl Node {
    /// Whether the leader batches new entries instead of processing a `Ready`. Commits continue
    /// without the leader's disk, so one pending state per commit would soon fill the queue, and a
    /// node with a full queue stops responding.
    pub(super) fn collects_entries(&self) -> bool {
        self.pending.len() >= LEADER_PENDING_MAX && self.is_leader() && !injected(Bug::StatesPileUp)
    }

    pub(super) fn speak_while_stalled(&mut self) {
        let is_sure = self.hard == self.hard_state() && !self.is_unsure_of_term();
        let leads = self.is_leader();
        let stall = self.stall.get_or_insert(Stall {
            since: self.now,
            seen: 0,
        });
        if !is_sure || injected(Bug::SilentBetweenSegments) {
            return;
        }
        let waiting = &mut self.raft.raft.msgs;
        if leads {
            let messages = std::mem::take(waiting);
            return self.send(messages);
        }
        let seen = std::mem::replace(&mut stall.seen, waiting.len());
        let new = waiting.get(seen..).unwrap_or_default().to_vec();
        self.say_alive(&new);
    }
}
