//! Limits the rate at which a lagging learner catches up, so that commits have priority on the
//! leader's disk and network.
//!
//! Queued messages are sent in the order in which Raft produced them. Meanwhile, the learner's
//! heartbeat responses are withheld from Raft, which would otherwise send more entries for each of
//! them.

use kingbus_base::types::{NodeId, TICK_MS};
use kingbus_log::members::Role;
use raft::eraftpb::{Message, MessageType};
use serde::Serialize;

use super::envelope::entry_span;
use super::fingerprint;
use super::replication::ReplicationHandler;
use crate::config::PROMOTION_LAG_ENTRIES_MAX;

/// Maximum burst after an idle period, expressed as time at the configured rate.
const BURST_MS: u64 = 100;

/// The queue of throttled messages to learners.
#[derive(Debug, Default, Serialize)]
pub(crate) struct LearnerThrottle {
    /// The term in which this node is the leader.
    term: u64,
    #[serde(serialize_with = "fingerprint::messages")]
    waiting: Vec<Message>,
    /// Bytes that may be sent now. Negative after a large message.
    credit: i64,
}

impl LearnerThrottle {
    /// Returns the number of queued messages.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether any message is queued for a node.
    pub(super) fn has_queued_for(&self, id: NodeId) -> bool {
        self.waiting.iter().any(|message| message.to == id.0)
    }

    /// Drops the messages queued for a node.
    pub(super) fn drop_queued(&mut self, id: NodeId) {
        self.waiting.retain(|message| message.to != id.0);
    }
}

/// Returns the total payload size of a message, whether the payloads are inline or in the log.
pub(super) fn payload_bytes(message: &Message) -> i64 {
    let lens = message.entries.iter().map(|entry| match entry_span(entry) {
        Some(span) => i64::from(span.len),
        None => entry.data.len() as i64,
    });
    lens.sum()
}

impl ReplicationHandler<'_> {
    /// Queues a message if it must be throttled, and returns it otherwise.
    pub(super) fn throttle(&mut self, message: Message) -> Option<Message> {
        let is_append = message.msg_type == MessageType::MsgAppend;
        let lags_far = message.index + PROMOTION_LAG_ENTRIES_MAX < self.consensus.log().last().0;
        if !is_append || !lags_far && self.replication.throttle.waiting.is_empty() {
            return Some(message);
        }
        let to = NodeId(message.to);
        let member = self.node.members().get(to);
        let is_learner = member.is_some_and(|member| member.role == Role::Learner);
        let is_throttled = is_learner && lags_far && !message.entries.is_empty();
        if !is_throttled && !self.replication.throttle.has_queued_for(to) {
            return Some(message);
        }
        self.replication.throttle.waiting.push(message);
        None
    }

    /// Sends as many queued messages as the rate allows.
    pub(crate) fn send_throttled(&mut self) {
        let term = self.consensus.term();
        if !self.consensus.is_leader()
            || self.node.is_withdrawn()
            || self.replication.throttle.term != term
        {
            self.replication.throttle = LearnerThrottle {
                term,
                ..LearnerThrottle::default()
            };
        }
        let rate = self.node.config.options.learner_bytes_s;
        let most = i64::try_from(rate.saturating_mul(BURST_MS) / 1_000).unwrap_or(i64::MAX);
        let more = i64::try_from(rate.saturating_mul(TICK_MS) / 1_000).unwrap_or(i64::MAX);
        self.replication.throttle.credit = self
            .replication
            .throttle
            .credit
            .saturating_add(more)
            .min(most);
        while self.replication.throttle.credit > 0 && !self.replication.throttle.waiting.is_empty()
        {
            let message = self.replication.throttle.waiting.remove(0);
            self.replication.throttle.credit -= payload_bytes(&message);
            self.send_now(message);
        }
    }
}
