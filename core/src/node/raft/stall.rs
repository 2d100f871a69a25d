//! Between two segments nothing can be written, so no `Ready` is taken until the seal is durable. Messages do
//! not wait for that: a leader's heartbeats and entries go out, and a follower says that it is alive.

use serde::Serialize;

use crate::node::Node;
use crate::planted::{Bug, planted};
use crate::types::Tick;

/// That Raft waits for a seal.
#[derive(Debug, Serialize)]
pub(in crate::node) struct Stall {
    pub(super) since: Tick,
    /// How many of a follower's waiting messages were looked at.
    seen: usize,
}

impl Node {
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
