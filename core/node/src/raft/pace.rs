//! A learner that lacks much is sent it at a limited rate: the disk and the network of the leader are for
//! commits first.
//!
//! What waits goes in the order in which Raft gave it. Meanwhile Raft does not hear the learner's answers to
//! heartbeats: it would send more for each of them.

use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{NodeId, TICK_MS};
use kingbus_log::members::Role;
use raft::eraftpb::{Message, MessageType};
use serde::Serialize;

use super::peer::entry_span;
use crate::config::PROMOTED_BEHIND_MAX;
use crate::{Node, fingerprint};

/// After a pause so much may go at once, as the time in which it would have gone.
const BURST_MS: u64 = 100;

/// What waits for learners.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Pace {
    /// The term in which this node leads.
    term: u64,
    #[serde(serialize_with = "fingerprint::messages")]
    waiting: Vec<Message>,
    /// Bytes that may go now; below 0 after a long message.
    credit: i64,
}

impl Pace {
    /// How many messages wait.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether something waits for a node.
    pub(crate) fn holds_for(&self, id: NodeId) -> bool {
        self.waiting.iter().any(|message| message.to == id.0)
    }

    /// What waits for a node is lost.
    pub(crate) fn lose(&mut self, id: NodeId) {
        self.waiting.retain(|message| message.to != id.0);
    }
}

/// Bytes of the payloads in a message, wherever they lie.
fn payload_bytes(message: &Message) -> i64 {
    let lens = message.entries.iter().map(|entry| match entry_span(entry) {
        Some(span) => i64::from(span.len),
        None => entry.data.len() as i64,
    });
    lens.sum()
}

impl Node {
    /// Keeps a message back that is not to go yet.
    pub(crate) fn keep_back(&mut self, message: Message) -> Option<Message> {
        let is_append = message.msg_type == MessageType::MsgAppend;
        let lacks_much = message.index + PROMOTED_BEHIND_MAX < self.log().last().0;
        if !is_append || !lacks_much && self.pace.waiting.is_empty() {
            return Some(message);
        }
        let to = NodeId(message.to);
        let member = self.members().get(to);
        let is_learner = member.is_some_and(|member| member.role == Role::Learner);
        let is_paced = is_learner && lacks_much && !message.entries.is_empty();
        let is_paced = is_paced && !planted(Bug::LearnerNotPaced);
        if !is_paced && !self.pace.holds_for(to) {
            return Some(message);
        }
        self.pace.waiting.push(message);
        None
    }

    /// Sends as much of it as the rate allows.
    pub(crate) fn pace_tick(&mut self) {
        let term = self.term();
        if !self.is_leader() || self.out_of_cluster() || self.pace.term != term {
            self.pace = Pace {
                term,
                ..Pace::default()
            };
        }
        let rate = self.config.conduct.learner_bytes_s;
        let most = i64::try_from(rate * BURST_MS / 1_000).unwrap_or(i64::MAX);
        let more = i64::try_from(rate * TICK_MS / 1_000).unwrap_or(i64::MAX);
        self.pace.credit = self.pace.credit.saturating_add(more).min(most);
        while self.pace.credit > 0 && !self.pace.waiting.is_empty() {
            let message = self.pace.waiting.remove(0);
            self.pace.credit -= payload_bytes(&message);
            self.send_now(message);
        }
    }
}
