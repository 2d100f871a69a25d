//! Runs one copy of a stream on its simulated disk.

use std::collections::VecDeque;

use kingbus_api::states::NodeRole;
use kingbus_base::types::StreamId;
use kingbus_binlog::gtid::Uuid;
use kingbus_host::CopyId;
use kingbus_log::state::streams::{Addresses, Registry};
use kingbus_node::io::{AdminEffect, DiskEffect, DiskInput, Effect, Event, Input};
use kingbus_node::{Node, Ticker};

use super::World;
use super::source::Connection;
use crate::lockstep;
use crate::models::disk::Disk;
use crate::schedule::Settings;

pub(super) struct RaftNode {
    pub(super) id: CopyId,
    pub(super) node: Box<Node>,
    pub(super) disk: Disk,
    /// Its inputs at the next tick.
    pub(super) inputs: VecDeque<Input>,
    pub(super) connection: Option<Connection>,
    /// The answer to the last request for the catalog.
    pub(super) registry: Option<Registry>,
    /// The step of a change that it has just taken.
    pub(super) step: Option<&'static str>,
    ticker: Ticker,
    unsynced: Option<u64>,
    settings: Settings,
}

impl RaftNode {
    pub(super) fn open(
        world: &mut World,
        id: CopyId,
        founders: Addresses,
        mut disk: Disk,
    ) -> RaftNode {
        let (cluster, seed) = (
            Uuid([id.stream.0 as u8 + 1; 16]),
            world.seed ^ id.stream.0 << 32,
        );
        let node = lockstep::open(
            id.member,
            founders,
            cluster,
            (seed, world.rng.draw() as u32),
            &mut disk,
        );
        RaftNode {
            ticker: Ticker::new(world.now_ms, id.stream != StreamId::DEFAULT),
            id,
            node,
            disk,
            inputs: VecDeque::new(),
            connection: None,
            registry: None,
            step: None,
            unsynced: None,
            settings: Settings::default(),
        }
    }

    pub(super) fn tick(&mut self, world: &mut World) {
        if let Some(seq) = self
            .unsynced
            .take_if(|_| !world.stuck.contains(&self.id.stream))
        {
            self.disk.segments.synced(seq);
            self.input(world, Input::Disk(DiskInput::Written { seq }));
        }
        self.read_source(world);
        for input in std::mem::take(&mut self.inputs) {
            self.input(world, input);
        }
        if self.ticker.plan() <= world.now_ms {
            self.deliver_ticks(world);
        }
    }

    pub(super) fn input(&mut self, world: &mut World, input: Input) {
        self.deliver_ticks(world);
        self.ticker.observe(&input);
        self.execute(world, input);
        self.ticker.plan();
    }

    fn deliver_ticks(&mut self, world: &mut World) {
        for _ in 0..self.ticker.take(world.now_ms).count {
            self.execute(world, Input::Tick);
        }
    }

    fn execute(&mut self, world: &mut World, input: Input) {
        self.node.step(input);
        while let Some(effect) = self.node.poll() {
            match effect {
                Effect::Peer(envelope) => {
                    world
                        .in_transit
                        .push((self.id.stream, lockstep::transmit(&self.disk, envelope)));
                }
                Effect::Source(effect) => self.source_effect(world, effect),
                Effect::Disk(effect) => self.disk_effect(world, effect),
                Effect::Admin(AdminEffect::Catalog { catalog, .. }) => {
                    self.registry = Some(catalog.registry)
                }
                Effect::Admin(AdminEffect::Done { token }) => world.confirmed(token),
                Effect::Members(members) => {
                    self.step = Some(if members.is_joint() {
                        "joint membership"
                    } else {
                        "membership"
                    });
                    world.members_applied(&self.id, self.node.copy_status().log_bytes, members);
                }
                Effect::Event(Event::StreamsChanged) => self.step = Some("commit"),
                Effect::Event(Event::RoleChanged {
                    role: NodeRole::Leader,
                    ..
                }) => {
                    self.step = Some("election");
                    world.elected(&self.id);
                }
                Effect::Admin(_)
                | Effect::Event(_)
                | Effect::Serving(_)
                | Effect::Replica(_)
                | Effect::ClusterVersion(_)
                | Effect::Accounts(_) => {}
            }
        }
    }

    fn disk_effect(&mut self, world: &mut World, effect: DiskEffect) {
        if let DiskEffect::Index(ops) = &effect {
            world.indexed(&self.id, ops);
        }
        self.inputs.extend(lockstep::execute(
            &mut self.disk,
            &self.settings,
            &mut self.unsynced,
            effect,
        ));
    }
}
