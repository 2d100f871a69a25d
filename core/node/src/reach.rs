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

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Epoch, NodeId, TICK_MS, Tick};
use kingbus_base::version::Version;
use serde::Serialize;

use super::Node;
use super::port::{Effect, SourceEffect};
use super::words::ControlMessage;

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
    elsewhere: Option<NodeId>,
    /// The leader that asked this node to probe, whether it wants the latency, and when it asked.
    asked_by: Option<(NodeId, bool, Tick)>,
    /// This leader's latest latency to the source, and the number of consecutive slow probes.
    own_ms: u64,
    far_times: u32,
    /// When the other voters were last asked to measure their latency.
    far_asked: Option<Tick>,
}

impl Node {
    /// Clears the state after a connection to the source succeeded, or when none is needed.
    pub(super) fn source_reached(&mut self) {
        self.ingest.away = None;
        self.reach.asked_first = None;
        self.reach.elsewhere = None;
    }

    /// Handles a failed connection attempt by transferring leadership, if another voter can reach
    /// the source.
    pub(super) fn source_not_reached(&mut self) {
        if let Some(elsewhere) = self.reach.elsewhere.take()
            && self.raft.raft.lead_transferee.is_none()
            && !injected(Bug::UnreachedSourceKept)
        {
            self.raft.transfer_leader(elsewhere.0);
        }
    }

    /// Asks the other voters whether they can reach the source.
    pub(super) fn seek_way_to_source(&mut self) {
        let due = |at: Tick| at.after_ms(LOST_MS) <= self.now;
        let is_lost = self.ingest.away.is_some_and(due);
        if !is_lost || !due(self.reach.asked) || self.applied.cluster_version < Version::SECOND {
            return;
        }
        self.reach.asked = self.now;
        self.reach.asked_first.get_or_insert(self.now);
        let own = self.config.id;
        let voters = self.members().voters().filter(|id| *id != own);
        let voters: Vec<NodeId> = voters.collect();
        self.say(&ControlMessage::TryReach, voters);
    }

    /// Whether no voter has reported that it can reach the source, although they have had time to.
    pub(super) fn is_reached_by_nobody(&self) -> bool {
        let had_time = |asked: Tick| asked.after_ms(ANSWER_MS) <= self.now;
        let reached = self.reach.reached;
        self.reach.asked_first.is_some_and(had_time)
            && reached.is_none_or(|at| at.after_ms(REACHED_MS) <= self.now)
    }

    /// Records this leader's latency to the source.
    pub(super) fn source_answered_in(&mut self, ms: u64) {
        let reach = &mut self.reach;
        let is_far = ms >= HIGH_LATENCY_MS;
        reach.own_ms = ms;
        reach.far_times = if is_far { reach.far_times + 1 } else { 0 };
        let asked_lately = |at: Tick| at.after_ms(MEASURE_INTERVAL_MS) > self.now;
        if reach.far_times < HIGH_LATENCY_PROBES || reach.far_asked.is_some_and(asked_lately) {
            return;
        }
        reach.far_asked = Some(self.now);
        let own = self.config.id;
        let voters = self.members().voters().filter(|id| *id != own);
        let voters: Vec<NodeId> = voters.collect();
        self.say(&ControlMessage::Measure, voters);
    }

    /// Handles another voter's report of its latency to the source.
    pub(super) fn source_answered_voter(&mut self, voter: NodeId, ms: u64) {
        let is_nearer =
            ms * LATENCY_FACTOR < self.reach.own_ms && self.reach.far_times >= HIGH_LATENCY_PROBES;
        let is_free = self.raft.raft.lead_transferee.is_none() && !self.does_without(voter);
        if self.is_leader() && is_nearer && is_free && self.members().is_voter(voter) {
            self.raft.transfer_leader(voter.0);
        }
    }

    /// Probes the source for a leader that cannot connect to it or wants this node's latency.
    pub(super) fn try_reach(&mut self, leader: NodeId, measures: bool) {
        let source = self.applied.catalog.source.clone();
        if let Some(definition) = source.filter(|_| !self.is_leader()) {
            self.reach.asked_by = Some((leader, measures, self.now));
            let epoch = PROBE;
            let look = SourceEffect::Probe { epoch, definition };
            self.out.push_back(Effect::Source(look));
        }
    }

    /// Reports a successful probe to the leader.
    pub(super) fn probe_answered(&mut self) {
        match self.reach.asked_by.take() {
            Some((leader, false, _)) => self.say(&ControlMessage::Reached, [leader]),
            Some((leader, true, asked)) => {
                let ms = (self.now.0 - asked.0) * TICK_MS;
                self.say(&ControlMessage::Measured(ms), [leader]);
            }
            None => {}
        }
    }

    /// Handles a voter's report that it can reach the source. This node retries first, since the
    /// source may be reachable again.
    pub(super) fn reached_by(&mut self, voter: NodeId) {
        if self.is_leader() && self.ingest.away.is_some() && self.members().is_voter(voter) {
            self.reach.reached = Some(self.now);
            self.reach.elsewhere = Some(voter);
            self.try_source_now();
        }
    }
}
