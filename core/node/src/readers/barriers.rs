//! Waits until this node has all binlog that any node has served, in one round trip.
//!
//! A served entry is committed, so every quorum has a voter with it. This node asks the voters where
//! their logs end, and waits until it has applied as much as a quorum of them reported. The leader's
//! commit index would not do, because a follower can serve an entry before the leader knows that it is
//! committed.

use std::collections::BTreeMap;

use kingbus_api::refusal::ErrorCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{NodeId, Tick};
use serde::Serialize;

use super::freshness::Freshness;
use crate::admin::refuse;
use crate::config::{BARRIERS_MAX, CONFIRM_MS, REQUEST_MS_MAX};
use crate::consensus::{Consensus, EntryId};
use crate::io::{AdminEffect, Effect};
use crate::peers::Peers;
use crate::peers::control_message::ControlMessage;
use crate::state::{Effects, NodeState};

/// The pending read barriers, by request number.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Barriers(BTreeMap<u64, Barrier>);

#[derive(Debug, Serialize)]
struct Barrier {
    token: u64,
    deadline: Tick,
    ask_at: Tick,
    /// Where each member's log ended at some time after the request.
    log_ends: BTreeMap<NodeId, EntryId>,
}

impl Barriers {
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn record_log_end(&mut self, from: NodeId, number: u64, end: EntryId) {
        if let Some(barrier) = self.0.get_mut(&number) {
            barrier.log_ends.entry(from).or_insert(end);
        }
    }
}

pub(crate) struct BarrierHandler<'a> {
    pub(crate) barriers: &'a mut Barriers,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a Consensus,
    pub(crate) peers: &'a Peers,
    pub(crate) freshness: &'a Freshness,
    pub(crate) out: &'a mut Effects,
}

impl BarrierHandler<'_> {
    pub(crate) fn start(&mut self, token: u64, number: u64) {
        if self.barriers.count() >= BARRIERS_MAX {
            let text = "too many statements are waiting for a quorum";
            return refuse(self.out, token, ErrorCode::TooManyRequests, text);
        }
        let barrier = Barrier {
            token,
            deadline: self.node.now.after_ms(REQUEST_MS_MAX),
            ask_at: self.node.now,
            log_ends: BTreeMap::from([(self.node.config.id, self.consensus.log_end())]),
        };
        self.barriers.0.insert(number, barrier);
    }

    /// Answers another node's request. Until a node has caught up once, it cannot know whether its disk
    /// was wiped or restored.
    pub(crate) fn report_log_end(&mut self, to: NodeId, number: u64) {
        if self.freshness.caught_up().is_none() || self.node.is_withdrawn() {
            return;
        }
        let message = ControlMessage::LogEnd(number, self.consensus.log_end());
        self.peers
            .send_control(self.node, self.consensus, self.out, &message, [to]);
    }

    pub(crate) fn advance(&mut self) {
        for (number, mut barrier) in std::mem::take(&mut self.barriers.0) {
            let token = barrier.token;
            if let Some(text) = self.freshness.refusal() {
                refuse(self.out, token, ErrorCode::Unavailable, text);
            } else if self.is_local() || self.has_passed(&barrier) {
                let gtids = self.node.applied.executed.clone();
                self.out
                    .push_back(Effect::Admin(AdminEffect::Served { token, gtids }));
            } else if barrier.deadline < self.node.now {
                let text = "this node has not caught up with a quorum";
                refuse(self.out, token, ErrorCode::Timeout, text);
            } else {
                self.ask_if_due(number, &mut barrier);
                self.barriers.0.insert(number, barrier);
            }
        }
    }

    /// Whether the other nodes cannot be asked, so that only this node's binlog counts.
    fn is_local(&self) -> bool {
        self.node.config.options.serves_alone && self.consensus.leader().is_none()
            || injected(Bug::BarrierIsLocal)
    }

    /// An uncommitted end of a log is passed once an entry of a later term is applied.
    fn has_passed(&self, barrier: &Barrier) -> bool {
        let applied = self.consensus.entry_id(self.node.applied.index);
        let passed = barrier.log_ends.iter().filter(|(_, end)| **end <= applied);
        let passed: Vec<_> = passed.map(|(id, _)| *id).collect();
        self.node.members().is_quorum(&passed)
    }

    fn ask_if_due(&mut self, number: u64, barrier: &mut Barrier) {
        if self.node.now < barrier.ask_at {
            return;
        }
        barrier.ask_at = self.node.now.after_ms(CONFIRM_MS);
        let members = self.node.members();
        let voters = members.voters().chain(members.outgoing());
        let missing = voters.filter(|id| !barrier.log_ends.contains_key(id));
        let message = ControlMessage::RequestLogEnd(number);
        self.peers
            .send_control(self.node, self.consensus, self.out, &message, missing);
    }
}
