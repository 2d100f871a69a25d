//! Holds the nodes, the servers and the network of one run, and executes its events in order.
//!
//! A connection between a node and a server behaves like TCP: what is sent into a partition arrives
//! when the partition heals, even if its sender has given up or lost the leadership by then.

mod applications;
pub(super) mod binlog;
mod faults;
mod group;
mod hooks;
mod nodes;
mod operator;
mod replication;
mod servers;
mod streams;
mod visits;

use std::collections::BTreeMap;
use std::fmt::Arguments;

use kingbus_base::types::TICK_MS;
use kingbus_binlog::gtid::{Gtid, GtidSet};

use self::applications::Application;
use self::faults::Faults;
use self::group::Membership;
use self::nodes::Host;
use self::operator::Operator;
pub(super) use self::servers::{FOREIGN_CHANNEL, KINGBUS, Machine, name};
use self::visits::Task;
use super::oracles::Oracles;
use super::plan::Plan;
use crate::oracles::Violation;
use crate::rng::Rng;

type Event = Box<dyn FnOnce(&mut World)>;

/// One process of a node. Events for an earlier process are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    node: usize,
    life: u64,
}

/// The state of a run. Nodes and servers are numbered from 0.
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) now_ms: u64,
    pub(super) hosts: Vec<Host>,
    pub(super) machines: Vec<Machine>,
    /// The transactions that the cluster has committed, in order.
    store: Vec<Gtid>,
    pub(super) stored: GtidSet,
    pub(super) faults: Faults,
    pub(super) oracles: Oracles,
    pub(super) violation: Option<Violation>,
    pub(super) is_over: bool,
    /// The event log, if it was requested.
    pub(super) story: Option<Vec<String>>,
    rng: Rng,
    queue: BTreeMap<(u64, u64), Event>,
    last_event: u64,
    /// The events that a partition, a freeze or a pause holds up.
    parked: Vec<Event>,
    tasks: BTreeMap<u64, Task>,
    applications: Vec<Application>,
    operator: Operator,
    group: Membership,
}

impl World {
    pub(super) fn new(plan: Plan, tells_story: bool) -> World {
        World {
            now_ms: 0,
            hosts: (0..plan.nodes).map(|node| Host::new(&plan, node)).collect(),
            machines: (0..plan.servers.len())
                .map(|server| Machine::new(&plan, server))
                .collect(),
            store: Vec::new(),
            stored: GtidSet::new(),
            faults: Faults::default(),
            oracles: Oracles::new(&plan),
            violation: None,
            is_over: false,
            story: tells_story.then(Vec::new),
            rng: Rng::new(plan.seed, "failover world", 0),
            queue: BTreeMap::new(),
            last_event: 0,
            parked: Vec::new(),
            tasks: BTreeMap::new(),
            applications: Application::all(),
            operator: Operator::default(),
            group: Membership::default(),
            plan,
        }
    }

    /// Runs until the servers have converged, or an oracle fails.
    pub(super) fn run(&mut self) {
        (0..self.hosts.len()).for_each(|node| self.start_node(node));
        self.schedule_faults();
        self.tick();
        while self.violation.is_none() && !self.is_over {
            let ((at_ms, _), event) = self.queue.pop_first().expect("a tick is always due");
            self.now_ms = at_ms;
            event(self);
        }
    }

    fn tick(&mut self) {
        self.after(TICK_MS, World::tick);
        for server in 0..self.machines.len() {
            if self.machines[server].is_running() {
                self.machines[server].server.advance(self.now_ms);
                self.run_receivers(server);
                self.judge_changes(server);
            }
        }
        self.run_group();
        self.run_applications();
        self.poll_visits();
        for node in 0..self.hosts.len() {
            self.read_stream(node);
            self.tick_node(node);
        }
        self.run_operator();
        self.judge_tick();
    }

    fn after(&mut self, ms: u64, event: impl FnOnce(&mut World) + 'static) {
        self.last_event += 1;
        self.queue
            .insert((self.now_ms + ms, self.last_event), Box::new(event));
    }

    /// Executes an event as soon as `is_ready` holds. Only the end of a fault can make it hold.
    fn when(
        &mut self,
        is_ready: impl Fn(&World) -> bool + 'static,
        event: impl FnOnce(&mut World) + 'static,
    ) {
        match is_ready(self) {
            true => event(self),
            false => self
                .parked
                .push(Box::new(move |world| world.when(is_ready, event))),
        }
    }

    fn unpark(&mut self) {
        std::mem::take(&mut self.parked)
            .into_iter()
            .for_each(|event| event(self));
    }

    /// Executes an event in a node's process, unless that has ended.
    fn in_process(&mut self, ms: u64, process: Process, event: impl FnOnce(&mut World) + 'static) {
        self.after(ms, move |world| world.enter(process, event));
    }

    fn enter(&mut self, process: Process, event: impl FnOnce(&mut World) + 'static) {
        self.when(
            move |world| world.hosts[process.node].paused == 0,
            move |world| {
                if world.process(process.node) == Some(process) {
                    event(world);
                }
            },
        );
    }

    /// Sends something from a node to a server's host.
    fn send_to_server(
        &mut self,
        node: usize,
        server: usize,
        event: impl FnOnce(&mut World) + 'static,
    ) {
        self.after(1, move |world| {
            world.when(
                move |world| world.is_open(node, server),
                move |world| {
                    world.machines[server].server.advance(world.now_ms);
                    event(world);
                },
            );
        });
    }

    fn send_to_node(
        &mut self,
        server: usize,
        process: Process,
        event: impl FnOnce(&mut World) + 'static,
    ) {
        self.after(0, move |world| {
            let is_ready = move |world: &World| world.machines[server].cut[process.node] == 0;
            world.when(is_ready, move |world| world.enter(process, event));
        });
    }

    /// Whether a server's host reacts to a node's packets.
    pub(super) fn is_open(&self, node: usize, server: usize) -> bool {
        let machine = &self.machines[server];
        machine.cut[node] == 0 && machine.silenced == 0
    }

    pub(super) fn note(&mut self, text: Arguments<'_>) {
        if let Some(story) = &mut self.story {
            story.push(format!("{:>7} {text}", self.now_ms));
        }
    }

    /// Ends the run with a violation.
    pub(super) fn fail(&mut self, oracle: &'static str, text: String) {
        self.violation.get_or_insert(Violation { oracle, text });
    }
}
