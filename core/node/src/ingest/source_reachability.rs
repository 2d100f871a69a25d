//! Transfers leadership to a voter that can reach the source.
//!
//! ```text
//! leader   cannot connect to the source for a while   ──TryReach──> the other voters
//! voter    queries the source successfully            ──Reached───> leader
//! leader   retries once, and transfers leadership to that voter if it fails again
//! ```
//!
//! If no node can reach the source, for example while it restarts, leadership does not move.
//!
//! A leader with high latency to the source asks the other voters to measure theirs, and transfers
//! leadership to one that is much closer, because every semi-sync commit pays that latency.

use kingbus_base::types::{Epoch, NodeId, TICK_MS, Tick};
use serde::Serialize;

use super::{Ingest, IngestHandler};
use crate::io::{Effect, SourceEffect};
use crate::peers::control_message::ControlMessage;
use crate::state::NodeState;

/// The other voters are asked after this long without a connection, and again at the same interval.
const LOST_MS: u64 = 1_000;

/// A voter that can reach the source reports so within this time.
const ANSWER_MS: u64 = 500;

/// A voter that reached the source this recently is about to become the leader.
const REACHED_MS: u64 = 3_000;

/// A source that takes at least this long for a login and a few queries has high latency.
const HIGH_LATENCY_MS: u64 = 60;

/// Number of consecutive slow probes before the other voters are asked, and the minimum interval
/// between such requests.
const HIGH_LATENCY_PROBES: u32 = 3;
const MEASURE_INTERVAL_MS: u64 = 60_000;

/// Streams that share a thread also have slow probes while others are busy, which says nothing of distance.
const HIGH_LATENCY_PROBES_SHARED: u32 = 120;
/// Leadership moves to a voter only if its latency is lower by this factor.
const LATENCY_FACTOR: u64 = 3;

/// The epoch for a follower's probe. No leader's connection uses it.
pub(super) const PROBE: Epoch = Epoch(0);

/// Reachability and latency of the source from this node and the other voters.
#[derive(Debug, Default, Serialize)]
pub(super) struct SourceReachability {
    /// When this leader first asked the other voters after failing to connect.
    asked_first: Option<Tick>,
    /// When it last asked them.
    asked: Tick,
    /// When a voter last reported that it can reach the source.
    reached: Option<Tick>,
    /// A voter that can reach the source.
    connected_voter: Option<NodeId>,
    /// The leader that asked this node to probe, whether it wants the latency, and when it asked.
    asked_by: Option<(NodeId, bool, Tick)>,
    /// The leader that last said that it cannot connect, and when.
    in_need: Option<(NodeId, Tick)>,
    /// This leader's latest latency to the source, and the number of consecutive slow probes.
    own_ms: u64,
    slow_probes: u32,
    /// When the other voters were last asked to measure their latency.
    measure_requested_at: Option<Tick>,
    /// The voter that was last offered leadership, and when.
    offered: Option<(NodeId, Tick)>,
}

impl SourceReachability {
    /// Returns the leader, if it has just said that it cannot connect.
    pub(super) fn leader_in_need(&self, node: &NodeState) -> Option<NodeId> {
        let (leader, asked) = self.in_need?;
        (node.ms_since(asked) <= LOST_MS).then_some(leader)
    }
}

impl Ingest {
    /// Forgets the slow probes so far. On a saturated link, they measure its queue and not the
    /// distance.
    pub(crate) fn discard_slow_probes(&mut self) {
        self.reachability.slow_probes = 0;
    }

    /// Whether a voter that has just been offered leadership is close enough to the source to keep it.
    pub(crate) fn accepts_offer(&self, node: &NodeState, voter: NodeId, ms: u64) -> bool {
        let SourceReachability {
            offered, own_ms, ..
        } = self.reachability;
        offered.is_some_and(|(to, at)| to == voter && node.ms_since(at) <= REACHED_MS)
            && ms < HIGH_LATENCY_MS.max(2 * own_ms)
    }

    /// Whether no voter has reported that it can reach the source, although they have had time to.
    pub(crate) fn is_unreachable_from_all(&self, node: &NodeState) -> bool {
        let had_time = |asked: Tick| asked.after_ms(ANSWER_MS) <= node.now;
        let reached = self.reachability.reached;
        self.reachability.asked_first.is_some_and(had_time)
            && reached.is_none_or(|at| at.after_ms(REACHED_MS) <= node.now)
    }
}

impl IngestHandler<'_> {
    /// Clears the state after a connection to the source succeeded, or when none is needed.
    pub(super) fn source_reached(&mut self) {
        self.ingest.unreachable_since = None;
        self.ingest.attempts.forget_failures();
        self.ingest.reachability.asked_first = None;
        self.ingest.reachability.connected_voter = None;
    }

    /// Handles a failed connection attempt by transferring leadership, if another voter can reach
    /// the source.
    pub(super) fn source_not_reached(&mut self) {
        if let Some(connected_voter) = self.ingest.reachability.connected_voter.take()
            && !self.consensus.is_transferring()
        {
            self.consensus.transfer_leader(connected_voter);
        }
    }

    /// Asks the other voters whether they can reach the source.
    pub(crate) fn ask_voters_to_probe(&mut self) {
        let due = |at: Tick| at.after_ms(LOST_MS) <= self.node.now;
        let is_lost = self.ingest.unreachable_since.is_some_and(due);
        if !is_lost || !due(self.ingest.reachability.asked) {
            return;
        }
        self.ingest.reachability.asked = self.node.now;
        self.ingest
            .reachability
            .asked_first
            .get_or_insert(self.node.now);

        self.peers.send_control(
            self.node,
            self.consensus,
            self.out,
            &ControlMessage::TryReach,
            self.node.other_voters(),
        );
    }

    /// Asks a voter to probe the source before it is given leadership.
    pub(crate) fn ask_for_latency(&mut self, voter: NodeId) {
        self.ingest.reachability.offered = Some((voter, self.node.now));
        self.peers.send_control(
            self.node,
            self.consensus,
            self.out,
            &ControlMessage::Measure,
            [voter],
        );
    }

    fn slow_probes_min(&self) -> u32 {
        let catalog = &self.node.applied.catalog;
        match catalog.placement.version > 0 || !catalog.registry.streams.is_empty() {
            true => HIGH_LATENCY_PROBES_SHARED,
            false => HIGH_LATENCY_PROBES,
        }
    }

    /// Records this leader's latency to the source.
    pub(super) fn record_latency(&mut self, ms: u64) {
        let probes_min = self.slow_probes_min();
        let reach = &mut self.ingest.reachability;
        // A large transaction delays the probes, and another leader would have to start it again.
        let is_slow = ms >= HIGH_LATENCY_MS && self.node.applied.open.is_none();
        reach.own_ms = ms;
        reach.slow_probes = if is_slow { reach.slow_probes + 1 } else { 0 };
        let asked_lately = |at: Tick| at.after_ms(MEASURE_INTERVAL_MS) > self.node.now;
        if reach.slow_probes < probes_min || reach.measure_requested_at.is_some_and(asked_lately) {
            return;
        }
        reach.measure_requested_at = Some(self.node.now);

        self.peers.send_control(
            self.node,
            self.consensus,
            self.out,
            &ControlMessage::Measure,
            self.node.other_voters(),
        );
    }

    /// Handles another voter's report of its latency to the source.
    pub(crate) fn voter_reported_latency(&mut self, voter: NodeId, ms: u64) {
        let is_nearer = ms * LATENCY_FACTOR < self.ingest.reachability.own_ms
            && self.ingest.reachability.slow_probes >= self.slow_probes_min();
        let is_free = !self.consensus.is_transferring() && !self.node.is_excluded_for_space(voter);
        if self.consensus.is_leader() && is_nearer && is_free && self.node.members().is_voter(voter)
        {
            self.consensus.transfer_leader(voter);
        }
    }

    /// Probes the source for a leader that cannot connect to it or wants this node's latency.
    pub(crate) fn probe_for_leader(&mut self, leader: NodeId, measures: bool) {
        let source = self.node.applied.catalog.source.clone();
        if let Some(definition) = source.filter(|_| !self.consensus.is_leader()) {
            self.ingest.reachability.asked_by = Some((leader, measures, self.node.now));
            let epoch = PROBE;
            let probe = SourceEffect::Probe { epoch, definition };
            self.out.push_back(Effect::Source(probe));
            if !measures {
                self.ingest.reachability.in_need = Some((leader, self.node.now));
                self.ingest.spares.check(0, self.node.now, self.out);
            }
        }
    }

    /// Reports a successful probe to the leader.
    pub(super) fn probe_answered(&mut self) {
        match self.ingest.reachability.asked_by.take() {
            Some((leader, false, _)) => self.peers.send_control(
                self.node,
                self.consensus,
                self.out,
                &ControlMessage::Reached,
                [leader],
            ),
            Some((leader, true, asked)) => {
                let ms = (self.node.now.0 - asked.0) * TICK_MS;
                self.peers.send_control(
                    self.node,
                    self.consensus,
                    self.out,
                    &ControlMessage::Measured(ms),
                    [leader],
                );
            }
            None => {}
        }
    }

    /// Tells the leader that the source is alive, although it refused this node's probe.
    pub(super) fn probe_refused(&mut self) {
        if let Some((leader, false, _)) = self.ingest.reachability.asked_by.take() {
            let message = ControlMessage::SourceAnswered;
            self.peers
                .send_control(self.node, self.consensus, self.out, &message, [leader]);
        }
    }

    /// Handles a voter's report that the source is alive.
    pub(crate) fn voter_heard_source(&mut self) {
        if self.consensus.is_leader() {
            self.ingest.reachability.reached = Some(self.node.now);
            self.ingest.answered_at = Some(self.node.now);
        }
    }

    /// Handles a voter's report that it can reach the source. This node retries first, since the
    /// source may be reachable again.
    pub(crate) fn voter_reached_source(&mut self, voter: NodeId) {
        if self.consensus.is_leader()
            && self.ingest.unreachable_since.is_some()
            && self.node.members().is_voter(voter)
        {
            self.voter_heard_source();
            self.ingest.reachability.connected_voter = Some(voter);
            self.retry_now();
        }
    }
}
