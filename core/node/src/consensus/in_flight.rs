//! Follows the appends that a leader has in flight, which heartbeats overtake on their own
//! connection.
//!
//! raft-rs takes a heartbeat response as a sign that the appends before it were lost, and sends
//! more. That would fill a slow link with copies. The leader sends an empty append after them
//! instead, which the follower rejects if they really were lost.
//!
//! A follower is *starved* if it answers heartbeats, but neither answers appends nor reports that
//! data is arriving. A leader that cannot commit for that reason has itself replaced.

use std::collections::BTreeMap;

use kingbus_base::types::{NodeId, TICK_MS, Tick};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};
use serde::Serialize;

use super::learner_throttle::payload_bytes;
use super::replication::ReplicationHandler;

/// At 1 Mbit/s, a longer append is still in transit at the next heartbeat.
const LONG_BYTES: i64 = 12 << 10;

/// A longer gap between heartbeat responses shows that more than the data connection was
/// interrupted.
const GAP_MS_MAX: u64 = 300;

/// After this long without an answer, empty appends are sent only at this interval.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// The time that a follower needs to notice that data is arriving.
const NOTICE_MS: u64 = 200;

/// The appends in flight to each follower.
#[derive(Debug, Default, Serialize)]
pub(super) struct InFlight {
    term: u64,
    flows: BTreeMap<NodeId, Flow>,
}

#[derive(Debug, Default, Serialize)]
struct Flow {
    /// The index and term of the last entry that was sent.
    last: (u64, u64),
    /// The last entry of the last long append.
    long: u64,
    /// Whether the last append may have been lost.
    is_lost: bool,
    /// When the shell last reported dropped messages.
    dropped: Option<Tick>,
    /// When a heartbeat response last arrived.
    responded: Tick,
    /// When an empty append was last sent.
    checked: Tick,
    /// Since when the follower has answered heartbeats but no append.
    unanswered: Option<Tick>,
    /// Since when it has not sent a keepalive either.
    starved: Option<Tick>,
}

impl InFlight {
    pub(super) fn tracked(&self) -> usize {
        self.flows.len()
    }

    /// Records an outgoing append.
    pub(super) fn sent(&mut self, message: &Message) {
        let Some(last) = message.entries.last() else {
            return;
        };
        let flow = self.flow(message.term, NodeId(message.to));
        flow.last = (last.index, last.term);
        flow.is_lost = false;
        if payload_bytes(message) > LONG_BYTES {
            flow.long = last.index;
        }
    }

    /// Records the response to an append.
    pub(super) fn answered(&mut self, from: NodeId, response: &Message) {
        if let Some(flow) = self.flows.get_mut(&from) {
            flow.unanswered = None;
            flow.starved = None;
            flow.is_lost |= response.reject && response.index == flow.last.0;
        }
    }

    /// Records a keepalive: the follower is waiting for its disk, or for data that is arriving.
    pub(super) fn kept_alive(&mut self, from: NodeId, now: Tick) {
        if let Some(flow) = self.flows.get_mut(&from)
            && flow.dropped.is_none_or(|at| at.after_ms(GAP_MS_MAX) < now)
        {
            flow.starved = None;
        }
    }

    /// Records that the shell has dropped messages.
    pub(super) fn dropped(&mut self, to: NodeId, now: Tick) {
        if let Some(flow) = self.flows.get_mut(&to) {
            flow.is_lost = true;
            flow.dropped = Some(now);
        }
    }

    /// Forgets the nodes that are no longer members.
    pub(super) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.flows.retain(|id, _| is_member(*id));
    }

    fn flow(&mut self, term: u64, follower: NodeId) -> &mut Flow {
        if self.term != term {
            self.term = term;
            self.flows.clear();
        }
        self.flows.entry(follower).or_default()
    }
}

impl ReplicationHandler<'_> {
    /// Handles a heartbeat response of the current term on the leader.
    pub(super) fn heartbeat_answered(&mut self, from: NodeId, response: Message) {
        let Some(progress) = self.consensus.raft.raft.prs().get(from.0) else {
            return;
        };
        let now = self.node.now;
        let flow = self.replication.in_flight.flow(response.term, from);
        let is_waiting =
            progress.matched < flow.last.0 && progress.state != ProgressState::Snapshot;
        if !is_waiting || flow.responded.after_ms(GAP_MS_MAX) < now {
            flow.unanswered = None;
            flow.starved = None;
        }
        flow.responded = now;
        if !is_waiting {
            return self.consensus.step(self.node, response);
        }
        flow.starved.get_or_insert(now);
        let waited_ms = self.node.ms_since(*flow.unanswered.get_or_insert(now));
        let is_in_transit = !flow.is_lost
            && (progress.state == ProgressState::Replicate || progress.paused)
            && (progress.matched < flow.long || waited_ms > 0);
        if is_in_transit {
            let interval_ms = if waited_ms < CHECK_INTERVAL_MS {
                TICK_MS
            } else {
                CHECK_INTERVAL_MS
            };
            if flow.checked.after_ms(interval_ms) <= now {
                flow.checked = now;
                let last = flow.last;
                self.send_empty_append(from, last);
            }
            self.step_without_sending(from, response);
        } else {
            self.consensus.step(self.node, response);
        }
        if waited_ms >= self.answer_ms_max() {
            if is_in_transit {
                self.replication.links.appends_delayed(self.node, from);
            }
            self.transfer_if_starving();
        }
    }

    /// Returns the time within which a follower answers over a fast link, however distant it is.
    fn answer_ms_max(&self) -> u64 {
        self.consensus.election_spread as u64 * TICK_MS
    }

    fn send_empty_append(&mut self, to: NodeId, (index, log_term): (u64, u64)) {
        let append = Message {
            msg_type: MessageType::MsgAppend,
            index,
            log_term,
            commit: self.consensus.commit().0,
            ..self.consensus.envelope_only_message(self.node, to)
        };
        self.consensus.raft.raft.msgs.push(append);
    }

    /// Lets a heartbeat response count for check-quorum and the read index only. The state
    /// `Snapshot` is the one in which raft-rs sends nothing in return.
    fn step_without_sending(&mut self, from: NodeId, response: Message) {
        let raft = &mut self.consensus.raft.raft;
        let progress = raft.mut_prs().get_mut(from.0).expect("it is a member");
        let state = std::mem::replace(&mut progress.state, ProgressState::Snapshot);
        let paused = progress.paused;
        self.consensus.step(self.node, response);
        let raft = &mut self.consensus.raft.raft;
        let progress = raft.mut_prs().get_mut(from.0).expect("it is a member");
        progress.state = state;
        progress.paused = paused;
    }

    /// Tells a follower to start an election, if commits wait for starved followers and the others
    /// can elect it without this node. An ordinary transfer would wait for it to catch up.
    fn transfer_if_starving(&mut self) {
        let mut responsive = Vec::new();
        let mut supplied = vec![self.node.config.id];
        for (id, flow) in &self.replication.in_flight.flows {
            let grace_ms = self.replication.links.grace_ms(*id);
            let limit_ms = self.answer_ms_max() + NOTICE_MS + grace_ms;
            if self.node.ms_since(flow.responded) > limit_ms {
                continue;
            }
            responsive.push(*id);
            if flow
                .starved
                .is_none_or(|since| flow.responded < since.after_ms(limit_ms))
            {
                supplied.push(*id);
            }
        }
        let members = self.node.members();
        if self.consensus.commit() == self.consensus.last_index()
            || members.is_quorum(&supplied)
            || !members.is_quorum(&responsive)
        {
            return;
        }
        let voters = responsive.into_iter().filter(|id| members.is_voter(*id));
        let matched = |id: &NodeId| {
            self.consensus
                .progress(*id)
                .map(|progress| progress.matched)
        };
        if let Some(successor) = voters.max_by_key(matched) {
            self.consensus.raft.raft.send_timeout_now(successor.0);
        }
        for flow in self.replication.in_flight.flows.values_mut() {
            flow.starved = None;
        }
    }
}
