//! Runs a node's process. One task drives the state machine, and others wait for the clock, the
//! network and the disk.

use std::collections::VecDeque;
use std::future::pending;
use std::time::Duration;

use kingbus_base::types::Epoch;
use kingbus_node::Node;
use kingbus_node::io::{
    AdminEffect, AdminInput, DiskInput, Effect, Input, Serving, SourceEffect, SourceInput,
};
use kingbus_sim::engine::trace::Note;
use kingbus_sim::oracles::{Violation, acks_use_the_delivering_connection, memory_is_bounded};
use madsim::net::{Endpoint, TcpListener};
use madsim::task::spawn;
use madsim::time::sleep;
use tokio::sync::mpsc;

use crate::source_connection::{self, Endpoints, Request};
use crate::world::{Shared, World};
use crate::{address, disk, peers, serve};

/// Capacity of a node's input queue. Senders block when it is full.
const INPUTS_MAX: usize = 256;

/// Runs the process until it is killed.
pub async fn run(shared: Shared, node: usize) {
    let nodes = shared.lock().hosts.len();
    let endpoint = Endpoint::bind(address::peer(node)).await;
    let endpoint = endpoint.expect("the address is free after a start");
    let listener = TcpListener::bind(address::server(node)).await;
    let listener = listener.expect("the address is free after a start");
    let (inbox, mut inputs) = mpsc::channel(INPUTS_MAX);
    let started = {
        let mut world = shared.lock();
        let started = world.start(node, inbox.clone());
        world.judge(started).flatten()
    };
    let Some((machine, life)) = started else {
        // Release the addresses for the next start.
        drop((endpoint, listener));
        return pending().await;
    };
    spawn(tick(shared.clone(), node, inbox.clone()));
    spawn(disk::sync(shared.clone(), node, life, inbox.clone()));
    spawn(serve::accept(
        shared.clone(),
        (node, life),
        listener,
        inbox.clone(),
    ));
    let mut outboxes = Vec::new();
    for peer in 0..nodes {
        let (outbox, frames) = mpsc::channel(peers::WAITING_MAX);
        outboxes.push(outbox);
        if peer != node {
            spawn(peers::talk(endpoint.clone(), node, peer, frames));
            let ends = (peer, node);
            spawn(peers::listen(
                shared.clone(),
                endpoint.clone(),
                ends,
                inbox.clone(),
            ));
        }
    }
    let mut driver = Driver {
        shared,
        node,
        life,
        machine,
        outboxes,
        inbox,
        link: None,
        soon: VecDeque::new(),
        inside: false,
    };
    while driver.drain() {
        let Some(input) = inputs.recv().await else {
            break;
        };
        driver.step(input);
    }
    // The node has crashed and is about to be killed.
    pending().await
}

async fn tick(shared: Shared, node: usize, inbox: mpsc::Sender<Input>) {
    let us = shared.lock().hosts[node].tick_us;
    loop {
        let stopped = shared.lock().hosts[node].stopped > 0;
        if !stopped && inbox.send(Input::Tick).await.is_err() {
            return;
        }
        sleep(Duration::from_micros(us)).await;
    }
}

/// The task that drives the state machine.
pub struct Driver {
    pub shared: Shared,
    /// Zero-based node index.
    pub node: usize,
    /// The node's current incarnation.
    pub life: u64,
    machine: Node,
    /// Indexed by peer. The node's own slot is unused.
    pub outboxes: Vec<mpsc::Sender<peers::Frame>>,
    /// Sender for the tasks that produce inputs.
    pub inbox: mpsc::Sender<Input>,
    /// The connection to the source.
    link: Option<(Epoch, mpsc::UnboundedSender<Request>)>,
    /// Inputs to deliver as soon as the node has no more effects.
    pub soon: VecDeque<Input>,
    /// Whether the node has applied only some parts of a transaction.
    pub inside: bool,
}

impl Driver {
    /// Executes all pending effects. Returns false if the node has stopped.
    fn drain(&mut self) -> bool {
        let shared = self.shared.clone();
        loop {
            while let Some(effect) = self.machine.poll() {
                let mut world = shared.lock();
                if !world.hosts[self.node].is(self.life) || world.crashes_now(self.node) {
                    return false;
                }
                let done = self.execute_effect(&mut world, effect);
                if world.judge(done).is_none() {
                    return false;
                }
            }
            match self.soon.pop_front() {
                Some(input) => self.step(input),
                None => {
                    let bounded = memory_is_bounded(self.node, &self.machine.bounds());
                    return shared.lock().judge(bounded).is_some();
                }
            }
        }
    }

    fn step(&mut self, input: Input) {
        if let Input::Source(SourceInput::Failed { epoch, .. }) = &input {
            self.link.take_if(|(current, _)| current == epoch);
        }
        let mut world = self.shared.lock();
        world.oracles.members.step(self.node);
        if let Input::Disk(DiskInput::Corrupt { text }) = &input {
            world.on_corruption_reported(self.node, text);
        }
        self.machine.step(input);
        world
            .oracles
            .knows_committed(self.node, self.machine.commit());
    }

    fn execute_effect(&mut self, world: &mut World, effect: Effect) -> Result<(), Violation> {
        match effect {
            Effect::Admin(AdminEffect::Catalog { .. }) => unreachable!("it is never requested"),
            Effect::Peer(envelope) => self.send(world, envelope),
            Effect::Source(effect) => self.source(world, effect),
            Effect::Replica(effect) => self.replica(world, effect),
            Effect::Disk(effect) => self.disk(world, effect),
            Effect::Admin(AdminEffect::Status { status, .. }) => {
                world.status(self.node, self.life, &status)
            }
            Effect::Admin(AdminEffect::RequestRepairCopies { first, .. }) => {
                self.soon.push_back(Input::Admin(AdminInput::RepairCopies {
                    first,
                    repair_copies: None,
                }));
                Ok(())
            }
            Effect::Admin(
                AdminEffect::Renumber { .. }
                | AdminEffect::Files { .. }
                | AdminEffect::Found { .. }
                | AdminEffect::VerifyArchive { .. }
                | AdminEffect::Schemas { .. },
            ) => {
                unreachable!("no operator here asks what is in the store")
            }
            Effect::Admin(AdminEffect::Done { token }) => {
                world.operator_answered(self.node, token, true);
                Ok(())
            }
            Effect::Admin(AdminEffect::Refused { token, .. }) => {
                world.operator_answered(self.node, token, false);
                Ok(())
            }
            // Nodes address each other by node ID here.
            Effect::Members(_)
            | Effect::ClusterVersion(_)
            | Effect::Accounts(_)
            | Effect::Event(_) => Ok(()),
            Effect::Serving(serving) => {
                let yes = matches!(serving, Serving::Yes { .. });
                if yes {
                    world.check_corrupt_node_is_idle(self.node, "serves")?;
                }
                if let Serving::Yes {
                    version,
                    binlog_checksum,
                    ..
                } = serving
                {
                    world.hosts[self.node].greeting = Some((version, binlog_checksum));
                }
                world.hosts[self.node].serves = yes;
                let node = self.number();
                world.note(Note::Serving { node, yes });
                Ok(())
            }
        }
    }

    /// Returns the one-based node ID.
    pub fn number(&self) -> u64 {
        self.node as u64 + 1
    }

    fn source(&mut self, world: &mut World, effect: SourceEffect) -> Result<(), Violation> {
        match effect {
            SourceEffect::Connect {
                epoch, definition, ..
            } => {
                let (requests, taken) = mpsc::unbounded_channel();
                self.link = Some((epoch, requests));
                world.note(Note::Connect {
                    node: self.number(),
                    epoch: epoch.0,
                });
                let number = definition.host.parse();
                let ends = Endpoints {
                    shared: self.shared.clone(),
                    node: self.node,
                    life: self.life,
                    epoch,
                    source: number.expect("sources go by their numbers"),
                    inbox: self.inbox.clone(),
                };
                spawn(source_connection::run(ends, taken));
                Ok(())
            }
            SourceEffect::Dump {
                epoch,
                executed,
                doubtful,
                stored,
            } => {
                let dump = Request::Dump {
                    executed,
                    doubtful,
                    stored,
                };
                self.ask(epoch, dump);
                Ok(())
            }
            SourceEffect::Probe { epoch, .. } => {
                self.ask(epoch, Request::Probe);
                Ok(())
            }
            // madsim schedules have no failover candidates.
            SourceEffect::Task { .. } | SourceEffect::Permit { .. } => Ok(()),
            SourceEffect::Committed { epoch, seq } => {
                let is_there = self.ask(epoch, Request::Committed(seq));
                acks_use_the_delivering_connection(self.node, epoch, is_there)
            }
            SourceEffect::Disconnect { epoch } => {
                self.link.take_if(|(current, _)| *current == epoch);
                Ok(())
            }
        }
    }

    /// Sends a request to a source connection. Returns false if the connection has ended.
    fn ask(&self, epoch: Epoch, request: Request) -> bool {
        let link = self.link.as_ref();
        let Some((_, link)) = link.filter(|(current, _)| *current == epoch) else {
            return false;
        };
        // A connection that has just ended reports that itself.
        let _ = link.send(request);
        true
    }
}
