//! Plays the shell's part for one node.

use std::collections::VecDeque;

use kingbus_base::types::{Epoch, NodeId};
use kingbus_binlog::gtid::Uuid;
use kingbus_node::Node;
use kingbus_node::io::{
    AdminEffect, DiskInput, Effect, Failure, Input, Serving, SourceEffect, SourceInput,
};
use kingbus_source::{Assembler, History};

use super::server::{Dump, Transaction};
use super::{NODES, World};
use crate::lockstep;
use crate::models::disk::Disk;
use crate::schedule::{IndexLoss, Settings};

pub(super) struct Machine {
    pub(super) id: NodeId,
    pub(super) disk: Disk,
    /// Its inputs at the next tick.
    pub(super) inputs: Vec<Input>,
    pub(super) is_serving: bool,
    pub(super) isolated_until_ms: u64,
    node: Box<Node>,
    settings: Settings,
    unsynced: Option<u64>,
    /// The epoch of the open source connection, and its dump.
    connection: Option<(Epoch, Option<Ingest>)>,
}

struct Ingest {
    dump: Dump,
    assembler: Assembler,
    /// The transactions that wait for the commit of a chunk.
    owed: VecDeque<(u64, Transaction)>,
}

impl Machine {
    pub(super) fn start(world: &mut World, id: NodeId, mut disk: Disk) -> Machine {
        let founders = (1..=NODES)
            .map(|id| (NodeId(id), format!("node{id}")))
            .collect();
        let node = lockstep::open(
            id,
            founders,
            Uuid([1; 16]),
            (world.rng.draw(), world.rng.draw() as u32),
            &mut disk,
        );
        Machine {
            id,
            disk,
            inputs: Vec::new(),
            is_serving: false,
            isolated_until_ms: 0,
            node,
            settings: Settings::default(),
            unsynced: None,
            connection: None,
        }
    }

    pub(super) fn crash(mut self, world: &mut World) -> Machine {
        self.disk.crash(
            &self.settings,
            *world.rng.pick(&[IndexLoss::AllKept, IndexLoss::Suffix]),
        );
        world
            .replicas
            .iter_mut()
            .for_each(|replica| replica.lose_node(self.id));
        Machine::start(world, self.id, self.disk)
    }

    pub(super) fn lose_source(&mut self, failure: Failure) {
        if let Some((epoch, _)) = self.connection.take() {
            self.inputs
                .push(Input::Source(SourceInput::Failed { epoch, failure }));
        }
    }

    pub(super) fn tick(&mut self, world: &mut World) {
        if let Some(seq) = self.unsynced.take() {
            self.disk.segments.synced(seq);
            self.inputs.push(Input::Disk(DiskInput::Written { seq }));
        }
        if let Err(failure) = self.read_source(world) {
            self.lose_source(failure);
        }
        for input in std::mem::take(&mut self.inputs)
            .into_iter()
            .chain([Input::Tick])
        {
            self.node.step(input);
            while let Some(effect) = self.node.poll() {
                self.execute(world, effect);
            }
        }
    }

    fn execute(&mut self, world: &mut World, effect: Effect) {
        match effect {
            Effect::Peer(envelope) => world
                .in_transit
                .push(lockstep::transmit(&self.disk, envelope)),
            Effect::Disk(effect) => self.inputs.extend(lockstep::execute(
                &mut self.disk,
                &self.settings,
                &mut self.unsynced,
                effect,
            )),
            Effect::Source(effect) => match self.source_effect(world, effect) {
                Ok(input) => self.inputs.extend(input.map(Input::Source)),
                Err(failure) => self.lose_source(failure),
            },
            Effect::Replica(effect) => world.replica_effect(self, effect),
            Effect::Serving(serving) => self.is_serving = matches!(serving, Serving::Yes { .. }),
            Effect::Admin(AdminEffect::Done { token }) => {
                world.configured = world.configured.max(token)
            }
            Effect::Event(event) => world.note(format!("node {}: {event:?}", self.id)),
            Effect::Admin(_)
            | Effect::Members(_)
            | Effect::ClusterVersion(_)
            | Effect::Accounts(_) => {}
        }
    }

    fn source_effect(
        &mut self,
        world: &mut World,
        effect: SourceEffect,
    ) -> Result<Option<SourceInput>, Failure> {
        let source = &world.source;
        let facts = |port: u16| (u32::from(port) == source.id).then(|| source.facts());
        Ok(match (effect, &mut self.connection) {
            (
                SourceEffect::Connect {
                    epoch, definition, ..
                },
                connection,
            ) => {
                *connection = Some((epoch, None));
                Some(SourceInput::Established {
                    epoch,
                    facts: facts(definition.port).ok_or("connection refused")?,
                })
            }
            (SourceEffect::Probe { epoch, definition }, _) => {
                facts(definition.port).map(|facts| SourceInput::Probed { epoch, facts })
            }
            (
                SourceEffect::Dump {
                    epoch,
                    executed,
                    doubtful,
                    stored,
                },
                Some((_, ingest)),
            ) => {
                let (dump, last) = (
                    source.dump(&executed.position(), world.rng.chance(500_000))?,
                    stored.as_ref().and_then(|stored| stored.last),
                );
                let history =
                    History::new(Uuid::of_mariadb_server(source.id), executed, doubtful, last);
                *ingest = Some(Ingest {
                    dump,
                    assembler: Assembler::new(epoch, stored, history),
                    owed: VecDeque::new(),
                });
                Some(SourceInput::Begun { epoch })
            }
            (SourceEffect::Committed { epoch, seq }, Some((current, Some(ingest))))
                if epoch == *current =>
            {
                ingest.assembler.committed(seq);
                while let Some((_, transaction)) =
                    ingest.owed.pop_front_if(|(needed, _)| *needed <= seq)
                {
                    world.acknowledged.push(transaction);
                }
                None
            }
            (SourceEffect::Disconnect { .. }, connection) => {
                *connection = None;
                None
            }
            _ => None,
        })
    }

    fn read_source(&mut self, world: &mut World) -> Result<(), Failure> {
        let Some((
            epoch,
            Some(Ingest {
                dump,
                assembler,
                owed,
            }),
        )) = &mut self.connection
        else {
            return Ok(());
        };
        for (event, commit) in world.source.read(dump, world.rng.below(9) as usize) {
            assembler.event(&event)?;
            if assembler.missing_header().is_some() {
                assembler.supply_header(&world.source.header(dump))?;
            }
            owed.extend(commit.map(|transaction| (assembler.last_seq(), transaction)));
        }
        while let Some((seq, body)) = assembler.poll() {
            self.inputs.push(Input::Source(SourceInput::Chunk {
                epoch: *epoch,
                seq,
                body,
            }));
        }
        Ok(())
    }
}
