//! No `Ready` is taken between two segments, until the seal is durable, and by a leader whose disk is far
//! behind. Messages do not wait for that: a leader's heartbeats and entries go out, and a follower says that
//! it is alive.

use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::Tick;
use serde::Serialize;

use crate::Node;
use crate::config::LEADER_PENDING_MAX;

/// That Raft waits for the disk.
#[derive(Debug, Serialize)]
pub(crate) struct Stall {
    /// When it began, or the disk answered last.
    pub(super) since: Tick,
    /// How many of a follower's waiting messages were looked at.
    seen: usize,
}

impl Node {
    /// Commits go on without a leader's disk. A state for each of them would soon fill the queue, and a node
    /// with a full queue falls silent.
    pub(super) fn collects_entries(&self) -> bool {
        self.pending.len() >= LEADER_PENDING_MAX && self.is_leader() && !planted(Bug::StatesPileUp)
    }

    pub(super) fn speak_while_stalled(&mut self) {
        let is_sure = self.hard == self.hard_state() && !self.is_unsure_of_term();
        let leads = self.is_leader();
        let stall = self.stall.get_or_insert(Stall {
            since: self.now,
            seen: 0,
        });
        if !is_sure || planted(Bug::SilentBetweenSegments) {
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
