//! Simulates many streams: on each machine a real host with real nodes, and an operator who creates,
//! moves and deletes streams.
//!
//! In most seeds machines crash, preferably right at a step of such a change. In the others only
//! single streams have faults, and the remaining ones must not notice.

mod faults;
mod machine;
mod operator;
mod oracles;
mod raft_node;
mod source;

use std::collections::{BTreeMap, BTreeSet};

use kingbus_base::types::{NodeId, StreamId, TICK_MS};
use kingbus_node::envelope::Envelope;

use self::machine::Machine;
use self::operator::Operator;
use self::oracles::Truth;
use crate::lockstep::Outcome;
use crate::rng::Rng;
use crate::runner::run::{FailureKind, guarded};

/// Faults and requests end at this time, and the cluster must have converged by the second one.
const FAULTS_END_MS: u64 = 14_000;
const DEADLINE_MS: u64 = 180_000;

/// Everything outside the machines.
struct World {
    seed: u64,
    rng: Rng,
    now_ms: u64,
    /// Whether only single streams have faults.
    tests_isolation: bool,
    in_transit: Vec<(StreamId, Envelope)>,
    /// The streams whose messages are lost, and those whose disks hang.
    cut: BTreeSet<StreamId>,
    stuck: BTreeSet<StreamId>,
    reports: Vec<(NodeId, Vec<u8>)>,
    truth: BTreeMap<StreamId, Truth>,
    operator: Operator,
    outcome: Outcome,
}

/// Runs one seed.
pub fn run(seed: u64) -> Outcome {
    let mut world = World {
        seed,
        rng: Rng::new(seed, "streams", 0),
        now_ms: 0,
        tests_isolation: seed.is_multiple_of(4),
        in_transit: Vec::new(),
        cut: BTreeSet::new(),
        stuck: BTreeSet::new(),
        reports: Vec::new(),
        truth: BTreeMap::new(),
        operator: Operator::default(),
        outcome: Outcome::default(),
    };
    if let Err(text) = guarded(|| world.run()) {
        world.outcome.fail(FailureKind::Crash, text);
    }
    world.outcome
}

impl World {
    fn run(&mut self) {
        let count = self.rng.range(3, 5);
        let mut machines: Vec<_> = (1..=count)
            .map(|id| Machine::new(NodeId(id), count))
            .collect();
        while self.outcome.failure.is_none() {
            self.now_ms += TICK_MS;
            self.deliver(&mut machines);
            machines.iter_mut().for_each(|machine| machine.tick(self));
            if !self.now_ms.is_multiple_of(250) {
                continue;
            }
            self.check_isolation();
            if self.has_faults() {
                self.operate(&mut machines);
                self.inject(&mut machines);
                continue;
            }
            self.heal(&mut machines);
            match self.convergence(&machines) {
                Ok(()) => return,
                Err(text) if self.now_ms >= DEADLINE_MS => {
                    self.outcome.fail(FailureKind::Liveness, text)
                }
                Err(_) => {}
            }
        }
    }

    fn deliver(&mut self, machines: &mut [Machine]) {
        let index = |id| kingbus_log::members::configured(id).0 as usize - 1;
        let now_ms = self.now_ms;
        let is_connected = |machine: &Machine| machine.isolated_until_ms <= now_ms;
        for (stream, envelope) in std::mem::take(&mut self.in_transit) {
            let (from, to) = (index(envelope.from), index(envelope.to));
            if is_connected(&machines[from])
                && is_connected(&machines[to])
                && !self.cut.contains(&stream)
            {
                machines[to].receive(self, stream, envelope);
            }
        }
        for (from, report) in std::mem::take(&mut self.reports) {
            if is_connected(&machines[index(from)]) {
                for other in machines
                    .iter_mut()
                    .filter(|other| other.id != from && is_connected(other))
                {
                    other.reports.insert(from, report.clone());
                }
            }
        }
    }

    fn has_faults(&self) -> bool {
        self.now_ms < FAULTS_END_MS
    }

    fn note(&mut self, text: String) {
        self.outcome
            .story
            .push(format!("{:>7} {text}", self.now_ms));
    }
}
