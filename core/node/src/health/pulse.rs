//! What nodes learn from when their reports come: how far they are from each other, and whether one of them
//! runs twice.
//!
//! ```text
//! node 1 ── sent at 100 ──────────────> node 2     each by its own clock
//! node 1 <── 100, and 40 since then ─── node 2     at 150: there and back took 10
//! ```

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::finding::{Finding, Kind};
use kingbus_base::types::{NodeId, TICK_MS, Tick};
use serde::{Deserialize, Serialize};

use crate::Node;
use crate::config::ELECTION_TICKS;

/// Of so many messages there and back, the quickest counts: the others waited for something.
const WAYS_MAX: usize = 10;

/// Candidates stand for election so many ways apart from each other, so that one of them has the votes
/// before the next one stands.
const WAYS_APART: u64 = 5;

/// Longest time that is added to a time-out for that.
pub(crate) const SPREAD_TICKS_MAX: usize = 10 * ELECTION_TICKS;

/// A process that was started again is followed by late messages of the one before it. Two that run take
/// turns more often than that, and for longer.
const TURNS_MIN: u32 = 4;
const TURNS_TICKS_MIN: u64 = 5_000 / TICK_MS;

/// Without another turn for so long, one of the two is gone.
const TURN_TICKS_MAX: u64 = 10_000 / TICK_MS;

/// What goes with a report, and is for nodes alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulse {
    /// What the process drew at random when it began.
    run: u32,
    /// When this was sent, by the sender's clock.
    sent: Tick,
    /// What came last from each other node, and for how many ticks it was here when this was sent.
    echoes: Vec<(NodeId, u32, Tick, u64)>,
}

/// What is known of the other nodes by that.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Pulses(BTreeMap<NodeId, Heard>);

#[derive(Debug, Serialize)]
struct Heard {
    run: u32,
    sent: Tick,
    at: Tick,
    /// How long messages took there and back lately.
    ways: VecDeque<u64>,
    turns: Turns,
}

/// Two processes that say in turn to be one node.
#[derive(Debug, Default, Serialize)]
struct Turns {
    /// The process that was heard of before the present one.
    before: Option<u32>,
    count: u32,
    first: Tick,
    last: Tick,
}

impl Turns {
    /// A process is heard of after another one.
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
    /// Forgets who is no member.
    pub(super) fn keep(&mut self, members: &[NodeId]) {
        self.0.retain(|id, _| members.contains(id));
    }

    /// How many nodes are known.
    pub(crate) fn known(&self) -> usize {
        self.0.len()
    }

    /// How many ticks a message to a node and back takes.
    fn way(&self, id: NodeId) -> Option<u64> {
        self.0.get(&id)?.ways.iter().min().copied()
    }

    /// What the process `run` sends now.
    fn pulse(&self, run: u32, now: Tick) -> Pulse {
        let heard = self.0.iter();
        let echoes = heard.map(|(id, heard)| (*id, heard.run, heard.sent, now.0 - heard.at.0));
        Pulse {
            run,
            sent: now,
            echoes: echoes.collect(),
        }
    }

    /// Hears a pulse, as a node and its process.
    fn hear(&mut self, own: (NodeId, u32), now: Tick, from: NodeId, pulse: &Pulse) {
        let mut echoes = pulse.echoes.iter();
        let echo = echoes.find(|(id, run, ..)| (*id, *run) == own);
        let way = echo.and_then(|(.., sent, held)| {
            let passed = now.0.checked_sub(sent.0)?;
            // The two clocks tick at different moments: a way shorter than a tick may seem to be negative.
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
    /// To be sent now.
    pub(super) fn pulse(&self) -> Pulse {
        self.health.pulses.pulse(self.config.opening, self.now)
    }

    /// A member's pulse.
    pub(super) fn hear_pulse(&mut self, from: NodeId, pulse: &Pulse) {
        let own = (self.config.id, self.config.opening);
        self.health.pulses.hear(own, self.now, from, pulse);
    }

    /// How many milliseconds a message to a node and back takes, as far as is known.
    pub(super) fn round_trip_ms(&self, id: NodeId) -> Option<u64> {
        self.health.pulses.way(id).map(|ticks| ticks * TICK_MS)
    }

    /// Whether a member runs twice. What one of the two promises does not bind the other, so neither counts.
    pub(crate) fn is_doubled(&self, id: NodeId) -> bool {
        let heard = self.health.pulses.0.get(&id);
        heard.is_some_and(|heard| heard.turns.are_two(self.now))
    }

    /// Members that run twice: a copy of their data is in use.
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

    /// Over how many ticks the time-outs of an election are spread: over more where a majority is far.
    pub(super) fn judge_distance(&mut self) {
        let own = self.config.id;
        let voters = self.members().voters().filter(|id| *id != own);
        let mut ways: Vec<u64> = voters.filter_map(|id| self.health.pulses.way(id)).collect();
        ways.sort_unstable();
        // With this node, so many others are a majority.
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
        // The second one's clock is 5,000 ticks behind; a message takes 7 ticks, and now and then more.
        for beat in 60..80 {
            let now = beat * 100;
            let late = if beat % 3 == 0 { 50 } else { 7 };
            let pulse = first.pulse(ONE.1, Tick(now));
            second.hear(TWO, Tick(now + late - 5_000), ONE.0, &pulse);
            let pulse = second.pulse(TWO.1, Tick(now + 60 - 5_000));
            first.hear(ONE, Tick(now + 67), TWO.0, &pulse);
        }
        assert_eq!((first.way(TWO.0), second.way(ONE.0)), (Some(14), Some(14)));
        // A process that was just started knows nothing of what the one before it sent.
        let mut anew = Pulses::default();
        let pulse = second.pulse(TWO.1, Tick(4_000));
        anew.hear((ONE.0, 12), Tick(3), TWO.0, &pulse);
        assert_eq!(anew.way(TWO.0), None);
    }

    /// Whether a node is taken for two, of which these processes were heard, one each second.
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
        // Late messages of the process before.
        assert!(!are_two(&[1, 1, 2, 1, 2, 1, 2, 2, 2]));
        let again = [1, 2, 1, 2, 1, 2, 1, 2, 1].into_iter();
        let one_is_gone: Vec<u32> = again.chain([1; 12]).collect();
        assert!(!are_two(&one_is_gone));
    }
}
