//! Uses the timing of health reports to measure round-trip times and to detect two processes
//! running with the same node ID.
//!
//! ```text
//! node 1 ── sent at 100 ──────────────> node 2     each node uses its own clock
//! node 1 <── echo 100, held for 40 ──── node 2     arrives at 150: the round trip took 10
//! ```

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::finding::{Finding, Kind};
use kingbus_base::types::{NodeId, TICK_MS, Tick};
use serde::{Deserialize, Serialize};

use crate::Node;
use crate::config::ELECTION_TICKS;

/// The round-trip time is the minimum of this many samples; the slower ones include queueing delay.
const WAYS_MAX: usize = 10;

/// Election timeouts are spread over this many round trips, so that one candidate can collect its
/// votes before the next one starts an election.
const WAYS_APART: u64 = 5;

/// Upper limit on that spread.
pub(crate) const SPREAD_TICKS_MAX: usize = 10 * ELECTION_TICKS;

/// After a restart, late messages from the old process can still arrive. Two live processes
/// alternate more often than that, and for longer.
const TURNS_MIN: u32 = 4;
const TURNS_TICKS_MIN: u64 = 5_000 / TICK_MS;

/// If the processes have not alternated for this long, one of them has stopped.
const TURN_TICKS_MAX: u64 = 10_000 / TICK_MS;

/// Timing data that accompanies a health report. It is not shown to operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulse {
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
pub(crate) struct Pulses(BTreeMap<NodeId, Heard>);

#[derive(Debug, Serialize)]
struct Heard {
    run: u32,
    sent: Tick,
    at: Tick,
    /// Recent round-trip times, in ticks.
    ways: VecDeque<u64>,
    turns: Turns,
}

/// Tracks two processes that alternately report under the same node ID.
#[derive(Debug, Default, Serialize)]
struct Turns {
    /// The process seen before the current one.
    before: Option<u32>,
    count: u32,
    first: Tick,
    last: Tick,
}

impl Turns {
    /// Records that a report from process `is` followed one from process `was`.
    fn take(&mut self, was: u32, is: u32, now: Tick) {
        if self.last.0 + TURN_TICKS_MAX < now.0 {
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

    fn are_two(&self, now: Tick) -> bool {
        let lasted = self.last.0.saturating_sub(self.first.0);
        self.count >= TURNS_MIN
            && lasted >= TURNS_TICKS_MIN
            && self.last.0 + TURN_TICKS_MAX >= now.0
    }
}

impl Pulses {
    /// Drops the state of nodes that are no longer members.
    pub(super) fn keep(&mut self, members: &[NodeId]) {
        self.0.retain(|id, _| members.contains(id));
    }

    /// Returns the number of tracked nodes.
    pub(crate) fn known(&self) -> usize {
        self.0.len()
    }

    /// Returns the round-trip time to a node, in ticks.
    fn way(&self, id: NodeId) -> Option<u64> {
        self.0.get(&id)?.ways.iter().min().copied()
    }

    /// Builds the timing data that process `run` sends now.
    fn pulse(&self, run: u32, now: Tick) -> Pulse {
        let heard = self.0.iter();
        let echoes = heard.map(|(id, heard)| (*id, heard.run, heard.sent, now.0 - heard.at.0));
        Pulse {
            run,
            sent: now,
            echoes: echoes.collect(),
        }
    }

    /// Records the timing data from a peer. `own` identifies this node and its process.
    fn hear(&mut self, own: (NodeId, u32), now: Tick, from: NodeId, pulse: &Pulse) {
        let mut echoes = pulse.echoes.iter();
        let echo = echoes.find(|(id, run, ..)| (*id, *run) == own);
        let way = echo.and_then(|(.., sent, held)| {
            let passed = now.0.checked_sub(sent.0)?;
            // The two clocks tick at different moments, so a round trip shorter than a tick can
            // appear negative.
            (*held <= passed + 1).then(|| passed.saturating_sub(*held))
        });
        let heard = self.0.entry(from).or_insert_with(|| Heard {
            run: pulse.run,
            sent: pulse.sent,
            at: now,
            ways: VecDeque::new(),
            turns: Turns::default(),
        });
        if heard.run != pulse.run {
            heard.turns.take(heard.run, pulse.run, now);
        }
        (heard.run, heard.sent, heard.at) = (pulse.run, pulse.sent, now);
        heard.ways.extend(way);
        if heard.ways.len() > WAYS_MAX {
            heard.ways.pop_front();
        }
    }
}

impl Node {
    /// Returns the timing data to send now.
    pub(super) fn pulse(&self) -> Pulse {
        self.health.pulses.pulse(self.config.opening, self.now)
    }

    /// Records a member's timing data.
    pub(super) fn hear_pulse(&mut self, from: NodeId, pulse: &Pulse) {
        let own = (self.config.id, self.config.opening);
        self.health.pulses.hear(own, self.now, from, pulse);
    }

    /// Returns the round-trip time to a node in milliseconds, if known.
    pub(super) fn round_trip_ms(&self, id: NodeId) -> Option<u64> {
        self.health.pulses.way(id).map(|ticks| ticks * TICK_MS)
    }

    /// Whether two processes are running as this member. The promises of one do not bind the other,
    /// so both are ignored.
    pub(crate) fn is_doubled(&self, id: NodeId) -> bool {
        let heard = self.health.pulses.0.get(&id);
        heard.is_some_and(|heard| heard.turns.are_two(self.now))
    }

    /// Returns an alert for each duplicate node, that is, each member whose data is also in use as
    /// a copy.
    pub(super) fn doubled(&self) -> impl Iterator<Item = Finding> {
        let all = self.health.pulses.0.iter();
        let doubled = all.filter(|(_, heard)| heard.turns.are_two(self.now));
        doubled.map(|(id, heard)| Finding {
            kind: Kind::NodeDoubled,
            node: id.0,
            for_ms: self.ms_since(heard.turns.first),
            text: format!(
                "two processes say in turn to be node {id}: one of them runs on a copy of its data"
            ),
        })
    }

    /// Updates the spread of the election timeouts, which grows with the round-trip time to a
    /// quorum.
    pub(super) fn judge_distance(&mut self) {
        let own = self.config.id;
        let voters = self.members().voters().filter(|id| *id != own);
        let mut ways: Vec<u64> = voters.filter_map(|id| self.health.pulses.way(id)).collect();
        ways.sort_unstable();
        // This node plus this many others form a quorum.
        let needed = self.members().voters().count() / 2;
        let way = needed.checked_sub(1).and_then(|last| ways.get(last));
        let spread = way.map_or(0, |way| way * WAYS_APART) as usize;
        self.election_spread = spread.clamp(ELECTION_TICKS, SPREAD_TICKS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: (NodeId, u32) = (NodeId(1), 11);
    const TWO: (NodeId, u32) = (NodeId(2), 22);

    #[test]
    fn way_there_and_back_is_known_whatever_the_clocks_say() {
        let (mut first, mut second) = (Pulses::default(), Pulses::default());
        // The second node's clock is 5,000 ticks behind. A message takes 7 ticks, occasionally
        // more.
        for beat in 60..80 {
            let now = beat * 100;
            let late = if beat % 3 == 0 { 50 } else { 7 };
            let pulse = first.pulse(ONE.1, Tick(now));
            second.hear(TWO, Tick(now + late - 5_000), ONE.0, &pulse);
            let pulse = second.pulse(TWO.1, Tick(now + 60 - 5_000));
            first.hear(ONE, Tick(now + 67), TWO.0, &pulse);
        }
        assert_eq!((first.way(TWO.0), second.way(ONE.0)), (Some(14), Some(14)));
        // A restarted process ignores echoes of what its predecessor sent.
        let mut anew = Pulses::default();
        let pulse = second.pulse(TWO.1, Tick(4_000));
        anew.hear((ONE.0, 12), Tick(3), TWO.0, &pulse);
        assert_eq!(anew.way(TWO.0), None);
    }

    /// Whether a node is detected as a duplicate if these processes report, one per second.
    fn are_two(runs: &[u32]) -> bool {
        let mut pulses = Pulses::default();
        let mut now = Tick(0);
        for run in runs {
            now = Tick(now.0 + 1_000 / TICK_MS);
            let pulse = Pulse {
                run: *run,
                ..Pulse::default()
            };
            pulses.hear(ONE, now, TWO.0, &pulse);
        }
        pulses.0[&TWO.0].turns.are_two(now)
    }

    #[test]
    fn two_processes_of_one_node_are_told_from_restarts() {
        assert!(are_two(&[1, 2, 1, 2, 1, 2, 1, 2, 1]));
        assert!(!are_two(&[1, 2, 3, 4, 5, 6, 7, 8, 9]));
        // Late messages from the previous process.
        assert!(!are_two(&[1, 1, 2, 1, 2, 1, 2, 2, 2]));
        let again = [1, 2, 1, 2, 1, 2, 1, 2, 1].into_iter();
        let one_is_gone: Vec<u32> = again.chain([1; 12]).collect();
        assert!(!are_two(&one_is_gone));
    }
}
