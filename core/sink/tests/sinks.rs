//! Simulates three nodes that compete for a sink. They pause and crash; requests fail or arrive late.

use std::collections::BTreeMap;

use kingbus_api::stream_position::StreamPosition;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{Index, NodeId};
use kingbus_binlog::scn::Scn;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::cdc::{CdcChange, Checkpoint, SinkChange, SinkDefinition};
use kingbus_sink::{Ending, Failure, Lease, Outbox, Record, TRANSIT_MS_MAX};
use proptest::prelude::*;

const STEP_MS: u64 = 100;

/// Each transaction changes one row, and each row is changed by this many in a row.
const VERSIONS: u64 = 7;

#[derive(Default)]
struct World {
    now_ms: u64,
    catalog: Catalog,
    entries: u64,
    committed: u64,
    /// Requests by the time at which they take effect.
    network: Vec<(u64, Vec<u64>)>,
    /// The transactions in the order in which the destination got them.
    received: Vec<u64>,
}

#[derive(Default)]
struct Node {
    wakes_ms: u64,
    holder: Option<Holder>,
    rewind: Option<StreamPosition>,
    /// A node that dies between a late request and its rewind is beyond the guarantee.
    has_paused: bool,
}

struct Holder {
    epoch: Index,
    lease: Lease,
    outbox: Outbox,
    read: u64,
    renewal: Option<StreamPosition>,
    /// When the response arrives, and how many records it acknowledges.
    response: Option<(u64, usize)>,
    has_ended: bool,
}

fn at(position: StreamPosition) -> Checkpoint {
    Checkpoint {
        position,
        entry: Index(1),
        unix_s: 0,
    }
}

impl World {
    fn change(&mut self, change: SinkChange) -> bool {
        self.entries += 1;
        self.catalog.change_cdc(
            &CdcChange::Sink("s".to_owned(), change),
            Index(self.entries),
        );
        self.catalog.cdc.rejection.is_none()
    }

    fn position(&self) -> StreamPosition {
        self.catalog.position("s").expect("it exists")
    }
}

impl Node {
    /// Does one thing, so that a pause can fall between any two.
    fn step(&mut self, world: &mut World, leads: bool, luck: u64) {
        let Some(holder) = &mut self.holder else {
            if let Some(position) = self.rewind.take() {
                world.change(SinkChange::Rewind {
                    reset: Index(0),
                    to: at(position),
                });
            } else if leads {
                let before = world.catalog.cdc.sinks["s"].clone();
                assert!(world.change(SinkChange::Claim {
                    epoch: before.epoch,
                    node: NodeId(1)
                }));
                self.wakes_ms = world.now_ms + Lease::wait_ms(&before);
                self.holder = Some(Holder {
                    epoch: Index(world.entries),
                    lease: Lease::new(world.position()),
                    outbox: Outbox::new("s", None),
                    read: world.position().scn.0,
                    renewal: None,
                    response: None,
                    has_ended: false,
                });
            }
            return self.has_paused = false;
        };
        // A deposed node may not notice for a long time.
        holder.has_ended |= if leads {
            world.catalog.cdc.sinks["s"].epoch > holder.epoch
        } else {
            luck == 7
        };
        if holder.step(world, leads, luck) {
            return;
        }
        let Holder { lease, epoch, .. } = self.holder.take().expect("it has one");
        match lease.end() {
            Ending::Release(position) => assert!(world.change(SinkChange::Release {
                epoch,
                at: at(position),
                failure: None
            })),
            Ending::Rewind(position) => {
                (self.rewind, self.wakes_ms) = (Some(position), world.now_ms + TRANSIT_MS_MAX)
            }
        }
    }
}

impl Holder {
    /// Returns false when it stops.
    fn step(&mut self, world: &mut World, has_quorum: bool, luck: u64) -> bool {
        let (now_ms, len) = (world.now_ms, self.outbox.batch().len());
        if self.lease.is_sending() && self.response.is_none() {
            // One record may fail while later ones are stored.
            let (failed, arrives_ms) = (
                if luck % 5 == 1 {
                    luck as usize % len
                } else {
                    len
                },
                now_ms + luck * 97 % TRANSIT_MS_MAX,
            );
            let stored = self
                .outbox
                .batch()
                .iter()
                .enumerate()
                .filter(|(at, _)| *at != failed);
            world.network.push((
                arrives_ms,
                stored.flat_map(|(_, record)| record.id.parse()).collect(),
            ));
            self.response = Some((arrives_ms, failed));
        } else if let Some((_, count)) = self.response.take_if(|(ms, _)| *ms < now_ms) {
            self.lease.sent(now_ms);
            self.outbox.finish(if count == len {
                Ok(())
            } else {
                Err((count, Failure::transient("")))
            });
        } else if self.lease.must_abort(now_ms) || self.has_ended && !self.lease.is_sending() {
            return false;
        } else if let Some(position) = self.renewal.take_if(|_| has_quorum) {
            match world.change(SinkChange::Renew {
                epoch: self.epoch,
                at: at(position),
            }) {
                true => self.lease.renewed(),
                false => self.has_ended = true,
            }
        } else if let Some(position) = self.lease.propose(now_ms, len > 0) {
            self.renewal = Some(position);
        } else if len == 0 {
            self.lease
                .acknowledge(StreamPosition::after(Scn(self.read)));
            for scn in std::mem::replace(&mut self.read, world.committed) + 1..=world.committed {
                self.outbox.push(Record {
                    id: scn.to_string(),
                    ..Record::default()
                });
            }
        } else if !self.lease.is_sending() {
            self.lease.try_send(now_ms);
        }
        true
    }
}

fn simulate(steps: &[(u16, u64)]) {
    let (mut world, mut nodes, mut leader) = (World::default(), <[Node; 3]>::default(), 0);
    let definition = SinkDefinition {
        destination: String::new(),
        settings: Sealed(Vec::new()),
    };
    world.catalog.change_cdc(
        &CdcChange::AddSink("s".to_owned(), definition, at(StreamPosition::default())),
        Index(0),
    );
    let calm = std::iter::repeat_n((u16::MAX, 7), 500);
    for (event, luck) in steps.iter().copied().chain(calm) {
        world.now_ms += STEP_MS;
        let node = &mut nodes[leader];
        match event {
            0 => {
                (node.wakes_ms, node.has_paused) =
                    (node.wakes_ms.max(world.now_ms + luck * 300), true)
            }
            1 if !node.has_paused => *node = Node::default(),
            3..90 => world.committed += 1,
            _ => {}
        }
        leader = (leader + usize::from(event < 3)) % nodes.len();
        world.network.sort_by_key(|(ms, _)| *ms);
        world.received.extend(
            world
                .network
                .extract_if(.., |(ms, _)| *ms <= world.now_ms)
                .flat_map(|(_, records)| records),
        );
        for (id, node) in nodes.iter_mut().enumerate() {
            if node.wakes_ms <= world.now_ms {
                node.step(&mut world, id == leader, luck);
            }
        }
        let stored = world.position().scn.0;
        assert!(stored == 0 || world.received.iter().rev().any(|scn| *scn == stored));
    }
    let latest = |all: &[u64]| {
        all.iter()
            .map(|scn| (scn / VERSIONS, *scn))
            .collect::<BTreeMap<_, _>>()
    };
    let all: Vec<u64> = (1..=world.committed).collect();
    assert!(all.iter().all(|scn| world.received.contains(scn)));
    assert_eq!(
        (latest(&world.received), world.position().scn.0),
        (latest(&all), world.committed)
    );
}

proptest! {
    #[test]
    fn every_change_arrives_and_each_key_ends_at_its_newest_value(
        steps in prop::collection::vec((0..200_u16, 0..50_u64), 800),
    ) {
        simulate(&steps);
    }
}
