//! Lets three workers compete for a sink. They pause and crash, and requests fail or arrive late. Unlike the
//! simulator's, this destination does not check the sequence, so only the lease keeps values in order.

use std::collections::BTreeMap;

use kingbus_base::types::NodeId;
use kingbus_cdc::event::{ChangeKind, Event};
use kingbus_sink::worker::{Input, Output, Proposal, TICK_MS};
use kingbus_sink::{Batch, Failure, Outcome, TRANSIT_MS_MAX, Worker};
use proptest::prelude::*;
use serde_json::json;

use crate::support::{Log, boundary, row};

/// Each transaction changes one row, and each row is changed by this many in a row.
const VERSIONS: u64 = 7;

struct World {
    now_ms: u64,
    log: Log,
    committed: u64,
    /// Requests by the time at which they take effect.
    network: Vec<(u64, Vec<u64>)>,
    /// The transactions in the order in which the destination got them.
    received: Vec<u64>,
}

struct Node {
    worker: Worker,
    wakes_ms: u64,
    read: u64,
    proposal: Option<Box<Proposal>>,
    response: Option<(u64, Outcome)>,
    /// A node that dies between a late request and its rewind is beyond the guarantee.
    has_paused: bool,
}

impl Node {
    fn new(index: usize) -> Node {
        Node {
            worker: Worker::new("s", NodeId(index as u64)),
            wakes_ms: 0,
            read: 0,
            proposal: None,
            response: None,
            has_paused: false,
        }
    }

    /// Does one thing, so that a pause can fall between any two.
    fn step(&mut self, world: &mut World, leads: bool, luck: u64) {
        let input = match self.worker.poll() {
            Some(Output::Propose(proposal)) => return self.proposal = Some(proposal),
            Some(Output::Send(batch)) => return self.send(world, &batch, luck),
            Some(Output::Open(claimed)) => {
                self.read = claimed.position.scn.0;
                Input::Opened(Ok(world.log.config.clone()))
            }
            Some(
                Output::Fence | Output::LoadTopic(_) | Output::Sweep(..) | Output::CheckRecords(_),
            ) => {
                unreachable!("fencing is off")
            }
            Some(Output::Close) => {
                self.response = None;
                Input::Closed
            }
            Some(Output::Reread(_) | Output::ResumeSnapshot | Output::Warning(_)) => return,
            None => self.next_input(world, leads, luck),
        };
        self.worker.step(input, world.now_ms);
        self.has_paused &= !self.worker.is_finished();
    }

    fn next_input(&mut self, world: &mut World, leads: bool, luck: u64) -> Input {
        // A deposed node may not notice for a long time.
        let is_connected = leads || luck == 7;
        if let Some((_, outcome)) = self.response.take_if(|(ms, _)| *ms < world.now_ms) {
            Input::Sent(outcome)
        } else if let Some(proposal) = self.proposal.take_if(|_| is_connected) {
            world.log.propose(*proposal)
        } else if self.worker.wants_events() && self.read < world.committed {
            let transactions =
                std::mem::replace(&mut self.read, world.committed) + 1..=world.committed;
            Input::Events(
                transactions
                    .flat_map(|scn| {
                        [
                            Event::Change(row(ChangeKind::Upsert, scn, "")),
                            boundary(scn),
                        ]
                    })
                    .collect(),
            )
        } else if is_connected {
            Input::Observed(leads.then(|| world.log.stored()))
        } else {
            Input::Tick
        }
    }

    fn send(&mut self, world: &mut World, batch: &Batch, luck: u64) {
        let mut applied = Vec::from_iter(batch.records.iter().map(|record| record.scn.0));
        let mut outcome = Ok(());
        // One record may fail while later ones are stored.
        if luck % 5 == 1 {
            let failed = luck as usize % applied.len();
            applied.remove(failed);
            outcome = Err((failed, Failure::transient("")));
        }
        let arrives_ms = world.now_ms + luck * 97 % TRANSIT_MS_MAX;
        world.network.push((arrives_ms, applied));
        self.response = Some((arrives_ms, outcome));
    }
}

fn simulate(steps: &[(u16, u64)]) {
    let mut world = World {
        now_ms: 0,
        log: Log::new(json!({ "kafka": "broker", "fencing": false }), None),
        committed: 0,
        network: Vec::new(),
        received: Vec::new(),
    };
    let mut nodes = [0, 1, 2].map(Node::new);
    let mut leader = 0;
    let calm = std::iter::repeat_n((u16::MAX, 7), 600);
    for (event, luck) in steps.iter().copied().chain(calm) {
        world.now_ms += TICK_MS;
        let node = &mut nodes[leader];
        match event {
            0 => {
                node.wakes_ms = node.wakes_ms.max(world.now_ms + luck * 300);
                node.has_paused = true;
            }
            1 if !node.has_paused => *node = Node::new(leader),
            3..90 => world.committed += 1,
            _ => {}
        }
        leader = (leader + usize::from(event < 3)) % nodes.len();
        world.network.sort_by_key(|(ms, _)| *ms);
        let arrived = world.network.extract_if(.., |(ms, _)| *ms <= world.now_ms);
        world
            .received
            .extend(arrived.flat_map(|(_, records)| records));
        for (index, node) in nodes.iter_mut().enumerate() {
            if node.wakes_ms <= world.now_ms {
                node.step(&mut world, index == leader, luck);
            }
        }
        let stored = world.log.stored().position.scn.0;
        assert!(stored == 0 || world.received.contains(&stored));
    }
    let latest = |all: &[u64]| BTreeMap::from_iter(all.iter().map(|scn| (scn / VERSIONS, *scn)));
    let all: Vec<u64> = (1..=world.committed).collect();
    assert!(all.iter().all(|scn| world.received.contains(scn)));
    assert_eq!(latest(&world.received), latest(&all));
    assert_eq!(world.log.stored().position.scn.0, world.committed);
}

proptest! {
    #[test]
    fn every_change_arrives_and_each_key_ends_at_its_newest_value(
        steps in prop::collection::vec((0..200_u16, 0..50_u64), 800)
    ) {
        simulate(&steps);
    }
}
