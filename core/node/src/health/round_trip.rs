//! Uses the timing of health reports to measure round-trip times and to detect two processes
//! running with the same node ID.
//!
//! ```text
//! node 1 ── sent at 100 ──────────────> node 2     each node uses its own clock
//! node 1 <── echo 100, held for 40 ──── node 2     arrives at 150: the round trip took 10
//! ```

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::alert::{Alert, Kind};
use kingbus_base::types::{NodeId, TICK_MS, Tick};
use serde::{Deserialize, Serialize};

use super::Health;
use crate::state::NodeState;

/// The round-trip time is the minimum of this many samples; the slower ones include queueing delay.
const ROUND_TRIP_SAMPLES_MAX: usize = 10;

/// Election timeouts are spread over this many round trips, so that one candidate can collect its
/// votes before the next one starts an election.
const SPREAD_ROUND_TRIPS: u64 = 5;

/// After a restart, late messages from the old process can still arrive. Two live processes
/// alternate more often than that, and for longer.
const ALTERNATIONS_MIN: u32 = 4;
const ALTERNATING_TICKS_MIN: u64 = 5_000 / TICK_MS;

/// If the processes have not alternated for this long, one of them has stopped.
const ALTERNATION_GAP_TICKS_MAX: u64 = 10_000 / TICK_MS;

/// Timing data that accompanies a health report. It is not shown to operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ping {
    /// The random value that the process drew at startup.
    run: u32,
    /// Send time, by the sender's clock.
    sent: Tick,
    /// For each other node: the process and send time of its last report, and how many ticks ago
    /// that report arrived.
    echoes: Vec<(NodeId, u32, Tick, u64)>,
}

/// Round-trip times and duplicate detection state for each of the other nodes.
#[derive(Debug, Default, Serialize)]
pub(crate) struct PeerTimings(BTreeMap<NodeId, PeerTiming>);

#[derive(Debug, Serialize)]
struct PeerTiming {
    run: u32,
    sent: Tick,
    at: Tick,
    /// Recent round-trip times, in ticks.
    round_trips: VecDeque<u64>,
    duplicates: DuplicateDetector,
}

/// Tracks two processes that alternately report under the same node ID.
#[derive(Debug, Default, Serialize)]
struct DuplicateDetector {
    /// The process seen before the current one.
    before: Option<u32>,
    count: u32,
    first: Tick,
    last: Tick,
}

impl DuplicateDetector {
    /// Records that a report from process `is` followed one from process `was`.
    fn take(&mut self, was: u32, is: u32, now: Tick) {
        if self.last.0 + ALTERNATION_GAP_TICKS_MAX < now.0 {
            self.count = 0;
        }
        if self.before == Some(is) {
            if self.count == 0 {
                self.first = now;
            }
            (self.count, self.last) = (self.count + 1, now);
        }
        self.before = Some(was);
    }

    fn is_duplicate(&self, now: Tick) -> bool {
        let lasted = self.last.0.saturating_sub(self.first.0);
        self.count >= ALTERNATIONS_MIN
            && lasted >= ALTERNATING_TICKS_MIN
            && self.last.0 + ALTERNATION_GAP_TICKS_MAX >= now.0
    }
}

impl PeerTimings {
    /// Drops the state of nodes that are no longer members.
    pub(super) fn keep(&mut self, members: &[NodeId]) {
        self.0.retain(|id, _| members.contains(id));
    }

    /// Returns the number of tracked nodes.
    pub(super) fn known(&self) -> usize {
        self.0.len()
    }

    /// Returns the round-trip time to a node, in ticks.
    fn round_trip(&self, id: NodeId) -> Option<u64> {
        self.0.get(&id)?.round_trips.iter().min().copied()
    }

    /// Builds the timing data that process `run` sends now.
    fn ping(&self, run: u32, now: Tick) -> Ping {
        let peer = self.0.iter();
        let echoes = peer.map(|(id, peer)| (*id, peer.run, peer.sent, now.0 - peer.at.0));
        Ping {
            run,
            sent: now,
            echoes: echoes.collect(),
        }
    }

    /// Records the timing data from a peer. `own` identifies this node and its process.
    fn receive(&mut self, own: (NodeId, u32), now: Tick, from: NodeId, ping: &Ping) {
        let mut echoes = ping.echoes.iter();
        let echo = echoes.find(|(id, run, ..)| (*id, *run) == own);
        let round_trip = echo.and_then(|(.., sent, held)| {
            let passed = now.0.checked_sub(sent.0)?;
            // The two clocks tick at different moments, so a round trip shorter than a tick can
            // appear negative.
            (*held <= passed + 1).then(|| passed.saturating_sub(*held))
        });
        let peer = self.0.entry(from).or_insert_with(|| PeerTiming {
            run: ping.run,
            sent: ping.sent,
            at: now,
            round_trips: VecDeque::new(),
            duplicates: DuplicateDetector::default(),
        });
        if peer.run != ping.run {
            peer.duplicates.take(peer.run, ping.run, now);
        }
        (peer.run, peer.sent, peer.at) = (ping.run, ping.sent, now);
        peer.round_trips.extend(round_trip);
        if peer.round_trips.len() > ROUND_TRIP_SAMPLES_MAX {
            peer.round_trips.pop_front();
        }
    }
}

impl Health {
    /// Returns the timing data to send now.
    pub(super) fn ping(&self, node: &NodeState) -> Ping {
        self.timings.ping(node.config.opening, node.now)
    }

    /// Records a member's timing data.
    pub(super) fn receive_ping(&mut self, node: &NodeState, from: NodeId, ping: &Ping) {
        let own = (node.config.id, node.config.opening);
        self.timings.receive(own, node.now, from, ping);
    }

    /// Returns the round-trip time to a node in milliseconds, if known.
    pub(super) fn round_trip_ms(&self, id: NodeId) -> Option<u64> {
        self.timings.round_trip(id).map(|ticks| ticks * TICK_MS)
    }

    /// Whether two processes are running as this member. The promises of one do not bind the other,
    /// so both are ignored.
    pub(crate) fn is_duplicate(&self, node: &NodeState, id: NodeId) -> bool {
        let peer = self.timings.0.get(&id);
        peer.is_some_and(|peer| peer.duplicates.is_duplicate(node.now))
    }

    /// Returns an alert for each duplicate node, that is, each member whose data is also in use as
    /// a copy.
    pub(super) fn duplicate_alerts(&self, node: &NodeState) -> impl Iterator<Item = Alert> {
        let all = self.timings.0.iter();
        let duplicates = all.filter(|(_, peer)| peer.duplicates.is_duplicate(node.now));
        duplicates.map(|(id, peer)| Alert {
            kind: Kind::DuplicateNode,
            node: id.0,
            for_ms: node.ms_since(peer.duplicates.first),
            text: format!(
                "Two processes are running as node {id}. One of them uses a copy of the other's data \
                 directory"
            ),
        })
    }

    /// Returns the range for election timeouts in ticks, which grows with the round-trip time to a
    /// quorum.
    pub(crate) fn election_spread(&self, node: &NodeState) -> usize {
        let voters = node.other_voters();
        let mut round_trips: Vec<u64> = voters
            .filter_map(|id| self.timings.round_trip(id))
            .collect();
        round_trips.sort_unstable();
        // This node plus this many others form a quorum.
        let needed = node.members().voters().count() / 2;
        let round_trip = needed.checked_sub(1).and_then(|last| round_trips.get(last));
        round_trip.map_or(0, |round_trip| round_trip * SPREAD_ROUND_TRIPS) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: (NodeId, u32) = (NodeId(1), 11);
    const TWO: (NodeId, u32) = (NodeId(2), 22);

    #[test]
    fn round_trip_is_measured_despite_clock_offset() {
        let (mut first, mut second) = (PeerTimings::default(), PeerTimings::default());
        // The second node's clock is 5,000 ticks behind. A message takes 7 ticks, occasionally
        // more.
        for beat in 60..80 {
            let now = beat * 100;
            let late = if beat % 3 == 0 { 50 } else { 7 };
            let ping = first.ping(ONE.1, Tick(now));
            second.receive(TWO, Tick(now + late - 5_000), ONE.0, &ping);
            let ping = second.ping(TWO.1, Tick(now + 60 - 5_000));
            first.receive(ONE, Tick(now + 67), TWO.0, &ping);
        }
        assert_eq!(
            (first.round_trip(TWO.0), second.round_trip(ONE.0)),
            (Some(14), Some(14))
        );
        // A restarted process ignores echoes of what its predecessor sent.
        let mut restarted = PeerTimings::default();
        let ping = second.ping(TWO.1, Tick(4_000));
        restarted.receive((ONE.0, 12), Tick(3), TWO.0, &ping);
        assert_eq!(restarted.round_trip(TWO.0), None);
    }

    /// Whether a node is detected as a duplicate if these processes report, one per second.
    fn is_duplicate(runs: &[u32]) -> bool {
        let mut timings = PeerTimings::default();
        let mut now = Tick(0);
        for run in runs {
            now = Tick(now.0 + 1_000 / TICK_MS);
            let ping = Ping {
                run: *run,
                ..Ping::default()
            };
            timings.receive(ONE, now, TWO.0, &ping);
        }
        timings.0[&TWO.0].duplicates.is_duplicate(now)
    }

    #[test]
    fn duplicate_node_is_distinguished_from_restarts() {
        assert!(is_duplicate(&[1, 2, 1, 2, 1, 2, 1, 2, 1]));
        assert!(!is_duplicate(&[1, 2, 3, 4, 5, 6, 7, 8, 9]));
        // Late messages from the previous process.
        assert!(!is_duplicate(&[1, 1, 2, 1, 2, 1, 2, 2, 2]));
        let again = [1, 2, 1, 2, 1, 2, 1, 2, 1].into_iter();
        let one_is_gone: Vec<u32> = again.chain([1; 12]).collect();
        assert!(!is_duplicate(&one_is_gone));
    }
}
