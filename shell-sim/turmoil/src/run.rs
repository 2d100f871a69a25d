//! Executes a plan: sets up the hosts, injects each fault at its time, heals, and waits for
//! convergence.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::sync::{Arc, Once};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::TryFutureExt as _;
use futures_util::future::try_join_all;
use kingbus_sim::oracles::Violation;
use tokio::task::spawn_local;

use super::idle_logs::IdleLogs;
use super::plan::{
    Fault, Host, IMPOSTOR_HOST, NODES, OPERATOR_HOST, Plan, REPLICAS, SOURCE_HOST, STOPPED_MS_MAX,
    node_host, replica_host,
};
use super::world::World;
use super::{closed_streams, impostor, node, operator, replica, source};

/// The simulation time step.
const STEP: Duration = Duration::from_millis(1);

/// The cluster must converge within this time after the last fault.
const SETTLE_MS_MAX: u64 = 60_000;

/// The simulation's start time, in seconds since the Unix epoch.
const TODAY: u64 = 1_760_000_000;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The trace, one line per event.
    pub lines: Vec<String>,
    /// A hash of the trace.
    pub hash: u64,
    /// The first violated invariant.
    pub violation: Option<Violation>,
}

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a panic hook that fails the run. A panic in a host's task would otherwise end that task
/// unnoticed.
fn watch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANIC.set(Some(panic.to_string()));
            before(panic);
        }));
    });
    PANIC.set(None);
}

/// Executes a plan. `directory` holds the nodes' indexes, and its name does not affect the run.
pub fn run(plan: Plan, directory: &Path) -> Outcome {
    watch_panics();
    closed_streams::install_subscriber(false);
    kingbus_platform::os::begin(plan.seed, plan.disk);
    let mut stage = Simulation::new(plan, directory);
    while !stage.step() {}
    let state = stage.world.state();
    Outcome {
        lines: state.lines.clone(),
        hash: state.hash,
        violation: state.violation.clone(),
    }
}

/// The running simulation, with its pending and active faults.
struct Simulation<'a> {
    sim: turmoil::Sim<'a>,
    world: World,
    /// The default stream, and then the named ones.
    streams: Vec<World>,
    /// Set once the cluster has converged.
    idle_logs: Option<IdleLogs>,
    directory: &'a Path,
    /// Pending faults with their times in milliseconds, latest first.
    faults: Vec<(u64, Fault)>,
    undo: Vec<(u64, Undo)>,
    heal_ms: u64,
    healed: bool,
}

/// The action that ends a fault.
enum Undo {
    Start(Vec<usize>),
    Restart(usize),
    Release(Host, Host),
    Repair(Host, Host),
    Speed(Host, Host),
    StartSource,
}

impl<'a> Simulation<'a> {
    fn new(plan: Plan, directory: &'a Path) -> Simulation<'a> {
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(plan.seed)
            .enable_random_order()
            .tick_duration(STEP)
            .epoch(UNIX_EPOCH + Duration::from_secs(TODAY))
            .simulation_duration(Duration::from_secs(3_600))
            .min_message_latency(Duration::ZERO)
            .max_message_latency(Duration::from_millis(plan.latency_ms_max));
        if plan.torn_bytes > 0 {
            builder.fs().block_size(plan.torn_bytes);
        }
        let mut sim = builder.build();
        let world = World::new(plan.clone());
        kingbus_platform::os::OBJECT_STORE.set(Some(Arc::new(world.state().storage.clone())));
        let mut streams = vec![world.clone()];
        streams.extend(
            plan.streams
                .iter()
                .map(|stream| world.named_stream(stream.source)),
        );
        add_hosts(&mut sim, &streams, directory);
        let data = directory.join(IMPOSTOR_HOST);
        sim.host(IMPOSTOR_HOST, move || impostor::run(data.clone()));
        let mut faults = plan.faults;
        faults.reverse();
        Simulation {
            sim,
            world,
            streams,
            idle_logs: None,
            directory,
            faults,
            undo: Vec::new(),
            heal_ms: plan.heal_ms,
            healed: false,
        }
    }

    /// Advances by one millisecond. Returns whether the run is over.
    fn step(&mut self) -> bool {
        let now_ms = self.sim.elapsed().as_millis() as u64;
        for stream in &self.streams {
            stream.state().now_ms = now_ms;
        }
        self.undo(now_ms);
        while let Some((_, fault)) = self.faults.pop_if(|(at_ms, _)| *at_ms <= now_ms) {
            self.begin(fault, now_ms);
        }
        if now_ms >= self.heal_ms && !self.healed {
            self.heal();
        }
        let ended = self.sim.step().err().map(|error| error.to_string());
        for node in 1..=NODES {
            if self.world.state().stopped[node - 1] {
                self.world.note(format!("node {node}: has stopped"));
                self.end(node);
            }
        }
        let is_finished = self.healed && self.is_finished(now_ms);
        let state = &mut *self.world.state();
        for stream in &self.streams[1..] {
            state.poll_stream(&mut stream.state());
        }
        state.poll_storage();
        if let Some(panic) = PANIC.take() {
            state.fail("nothing_panics", panic);
        } else if let Some(error) = ended {
            state.fail("nodes_run_until_they_are_told", error);
        }
        is_finished || state.violation.is_some()
    }

    /// Whether all streams have converged and then, if there are named ones, have been idle.
    fn is_finished(&mut self, now_ms: u64) -> bool {
        if let Some(idle_logs) = &mut self.idle_logs {
            return idle_logs.check(&self.streams, now_ms);
        }
        for stream in &self.streams {
            let state = &mut *stream.state();
            if let Some(missing) = state.missing() {
                if now_ms > self.heal_ms + SETTLE_MS_MAX {
                    state.fail("liveness", missing);
                }
                return false;
            }
        }
        self.world.note("the cluster has converged".to_owned());
        self.idle_logs = Some(IdleLogs::new(&self.streams, now_ms));
        self.streams.len() == 1
    }

    fn begin(&mut self, fault: Fault, now_ms: u64) {
        self.world.note(format!("fault: {fault}"));
        let (ms, undo) = match fault {
            Fault::Crash {
                nodes,
                silent,
                index_lost,
                ms,
            } => (ms, self.crash(nodes, silent, index_lost)),
            Fault::Stop { node, ms } => {
                let state = &mut *self.world.state();
                if let Some(stop) = state.stops[node - 1].take() {
                    stop.notify_one();
                    state.told[node - 1] = Some(now_ms);
                }
                (ms, Undo::Restart(node))
            }
            Fault::Hold { a, b, ms } => {
                self.sim.hold(a.as_str(), b.as_str());
                (ms, Undo::Release(a, b))
            }
            Fault::Lose { from, to, both, ms } => {
                if both {
                    self.sim.partition(from.as_str(), to.as_str());
                } else {
                    self.sim.partition_oneway(from.as_str(), to.as_str());
                }
                (ms, Undo::Repair(from, to))
            }
            Fault::Slow {
                a,
                b,
                latency_ms,
                ms,
            } => {
                let latency = Duration::from_millis(latency_ms);
                self.sim.set_link_latency(a.as_str(), b.as_str(), latency);
                (ms, Undo::Speed(a, b))
            }
            Fault::SourceCrash { ms } => {
                for stream in &self.streams {
                    stream.state().source.up = false;
                }
                self.sim.crash(SOURCE_HOST);
                (ms, Undo::StartSource)
            }
        };
        self.undo.push((now_ms + ms, undo));
    }

    fn crash(&mut self, nodes: Vec<usize>, silent: bool, index_lost: bool) -> Undo {
        for &node in &nodes {
            let host = node_host(node);
            if silent {
                self.links_of(node, |sim, a, b| sim.hold(a, b));
            }
            self.end(node);
            if index_lost {
                // The index may not exist yet.
                let _ = std::fs::remove_dir_all(self.directory.join(host).join("index"));
            }
        }
        Undo::Start(nodes)
    }

    /// Kills a node's process and discards its unsynced writes.
    fn end(&mut self, node: usize) {
        // With torn writes, an unsynced write may also survive intact and take effect when the node
        // restarts.
        if self.world.state().plan.torn_bytes == 0 {
            kingbus_platform::os::crashed(&self.directory.join(node_host(node)));
        }
        self.sim.crash(node_host(node));
        self.world.state().ended(node);
    }

    /// Calls `each` for every link of a node.
    fn links_of(&mut self, node: usize, each: impl Fn(&mut turmoil::Sim<'a>, &str, &str)) {
        let host = node_host(node);
        let replicas = (1..=REPLICAS).map(replica_host);
        let nodes = (1..=NODES).filter(|other| *other != node).map(node_host);
        let others = nodes.chain(replicas);
        for other in others.chain([SOURCE_HOST.to_owned(), OPERATOR_HOST.to_owned()]) {
            each(&mut self.sim, &host, &other);
        }
    }

    fn undo(&mut self, now_ms: u64) {
        let due: Vec<_> = self
            .undo
            .extract_if(.., |(at_ms, _)| *at_ms <= now_ms)
            .collect();
        for (_, undo) in due {
            match undo {
                Undo::Start(nodes) => nodes.into_iter().for_each(|node| self.start(node)),
                Undo::Restart(node) => self.restart(node),
                Undo::Release(a, b) => self.sim.release(a, b),
                Undo::Repair(a, b) => self.sim.repair(a, b),
                Undo::Speed(a, b) => self.speed(&a, &b),
                Undo::StartSource => self.start_source(),
            }
        }
    }

    fn start(&mut self, node: usize) {
        self.links_of(node, |sim, a, b| sim.release(a, b));
        let host = node_host(node);
        if !self.sim.is_host_running(host.as_str()) {
            self.world.note(format!("node {node}: starts"));
            self.sim.bounce(host);
        }
    }

    /// Restarts a node that was asked to stop.
    fn restart(&mut self, node: usize) {
        let told = self.world.state().told[node - 1];
        if let Some(told_ms) = told {
            let state = &mut *self.world.state();
            if state.now_ms >= told_ms + STOPPED_MS_MAX {
                let text = format!(
                    "node {node} was told to stop {} ms ago",
                    state.now_ms - told_ms
                );
                state.fail("a_node_stops_when_told", text);
            }
        }
        if told.is_some() {
            self.end(node);
        }
        self.start(node);
    }

    fn start_source(&mut self) {
        if !self.sim.is_host_running(SOURCE_HOST) {
            for stream in &self.streams {
                stream.state().source.restart();
            }
            self.world.note("source: starts".to_owned());
            self.sim.bounce(SOURCE_HOST);
        }
    }

    fn speed(&mut self, a: &str, b: &str) {
        let plan_ms = self.world.state().plan.latency_ms_max;
        let latency = Duration::from_millis(plan_ms);
        self.sim.set_link_latency(a, b, latency);
    }

    /// Ends all faults.
    fn heal(&mut self) {
        self.undo(u64::MAX);
        for node in 1..=NODES {
            self.links_of(node, |sim, a, b| {
                sim.release(a, b);
                sim.repair(a, b);
            });
        }
        self.healed = true;
        for stream in &self.streams {
            stream.state().healed();
        }
    }
}

/// Adds the hosts that all streams share.
fn add_hosts(sim: &mut turmoil::Sim<'_>, streams: &[World], directory: &Path) {
    let lives = Cell::new(0);
    let all = streams.to_vec();
    sim.host(SOURCE_HOST, move || {
        lives.set(lives.get() + 1);
        let sources = all
            .iter()
            .map(|stream| source::run(stream.clone(), lives.get()));
        try_join_all(sources).map_ok(drop)
    });
    for number in 1..=NODES {
        let data = directory.join(node_host(number));
        let all = streams.to_vec();
        sim.host(node_host(number), move || {
            let node = node::run(all[0].clone(), number, data.clone());
            let oracle = closed_streams::watch(all[1..].to_vec(), number, data.clone());
            async {
                spawn_local(oracle);
                node.await
            }
        });
    }
    for number in 1..=REPLICAS {
        let mut all = streams.to_vec();
        all.retain(|stream| number <= stream.state().replicas.len());
        sim.host(replica_host(number), move || {
            try_join_all(
                all.iter()
                    .map(|stream| replica::run(stream.clone(), number)),
            )
            .map_ok(drop)
        });
    }
    let all = streams.to_vec();
    sim.host(OPERATOR_HOST, move || {
        operator::run(all[0].clone(), all[1..].to_vec())
    });
}
