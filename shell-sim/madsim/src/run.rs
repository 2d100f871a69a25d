//! Executes one complete run in a madsim runtime.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use kingbus_sim::engine::trace::{Print, Trace};
use kingbus_sim::models::bugs::ModelBug;
use kingbus_sim::runner::run::{Failure, FailureKind};
use kingbus_sim::schedule::Schedule;
use madsim::net::NetSim;
use madsim::rand::{Rng, thread_rng};
use madsim::runtime::Handle;
use madsim::time::{advance, sleep};
use tokio::sync::mpsc;

use crate::address::{self, node_name, replica_name, source_name};
use crate::hardware::RESTART;
use crate::world::{RunEvent, Shared};
use crate::{driver, faults, members, monitor, replica, source, upstream};

/// The specification of each run, by seed. madsim's determinism check takes a function without
/// arguments and provides only the seed.
static RUN_SPECS: Mutex<BTreeMap<u64, RunSpec>> = Mutex::new(BTreeMap::new());

/// The worlds of the active runs, by seed, so that they can be inspected after a panic.
static WORLDS: Mutex<BTreeMap<u64, Shared>> = Mutex::new(BTreeMap::new());

/// The machine for tasks that belong to no node, replica or source.
const SUPERVISOR_HOST: &str = "stage";

/// The specification of a run.
#[derive(Clone)]
pub struct RunSpec {
    pub schedule: Schedule,
    /// A bug to inject into the models.
    pub plant: Option<ModelBug>,
    /// Whether to print the events as they happen.
    pub story: bool,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The hash of the event log.
    pub hash: u64,
    /// Number of messages that madsim's network carried.
    pub messages: u64,
    /// Length of the run by madsim's clock.
    pub simulated: Duration,
    /// The schedule features that madsim cannot model, and how often each was skipped.
    pub skipped: BTreeMap<String, u64>,
    /// Why it failed, if it did.
    pub failure: Option<Failure>,
}

/// Registers the specification for future runs of this seed.
pub fn register_run(seed: u64, part: RunSpec) {
    let mut parts = RUN_SPECS.lock().expect("nobody panics with it");
    parts.insert(seed, part);
}

/// Returns the last events of the most recent run of this seed.
pub fn last_events(seed: u64) -> Vec<String> {
    let world = WORLDS.lock().expect("nobody panics with it").remove(&seed);
    world.map_or_else(Vec::new, |world| world.story())
}

/// Executes the run registered for the current runtime's seed.
pub async fn play() -> Outcome {
    let seed = Handle::current().seed();
    let part = {
        let parts = RUN_SPECS.lock().expect("nobody panics with it");
        parts.get(&seed).expect("it was cast before").clone()
    };
    let print = match part.story {
        true => Print::Story(Box::new(std::io::stdout())),
        false => Print::Nothing,
    };
    let (leader, mut words) = mpsc::unbounded_channel();
    let shared = Shared::new(part.schedule, part.plant, Trace::new(print), leader);
    let world = shared.clone();
    WORLDS
        .lock()
        .expect("nobody panics with it")
        .insert(seed, world);
    build(&shared);
    let stage = Handle::current()
        .create_node()
        .name(SUPERVISOR_HOST)
        .build();
    stage.spawn(source::clients(shared.clone()));
    stage.spawn(monitor::operate(shared.clone()));
    stage.spawn(monitor::watch(shared.clone()));
    stage.spawn(members::change(shared.clone()));
    stage.spawn(faults::play(shared.clone()));
    let failed = loop {
        match words.recv().await.expect("the world is still there") {
            RunEvent::Start { node, after_ms } => {
                let shared = shared.clone();
                stage.spawn(async move {
                    sleep(Duration::from_millis(after_ms)).await;
                    shared.lock().begin(node);
                });
            }
            RunEvent::Restart { node, life } => {
                let shared = shared.clone();
                stage.spawn(async move {
                    sleep(RESTART).await;
                    shared.lock().restart(node, life);
                });
            }
            RunEvent::Broken(violation) => {
                break Some((FailureKind::Correctness, violation.to_string()));
            }
            RunEvent::Complete => break None,
            RunEvent::TooLate(lacks) => break Some((FailureKind::Liveness, lacks)),
        }
    };
    let simulated = madsim::time::TimeHandle::current().elapsed();
    let outcome = {
        let world = shared.lock();
        Outcome {
            hash: world.trace.hash(),
            messages: NetSim::current().stat().msg_count,
            simulated,
            skipped: world.skipped.clone(),
            failure: failed.map(|(kind, text)| Failure {
                kind,
                text,
                story: world.trace.story(),
            }),
        }
    };
    feed_determinism_check(outcome.hash);
    kill_all_tasks(&shared);
    WORLDS.lock().expect("nobody panics with it").remove(&seed);
    outcome
}

/// Returns the names of all nodes, replicas and sources.
fn machines(shared: &Shared) -> Vec<String> {
    let world = shared.lock();
    let nodes = (0..world.hosts.len()).map(node_name);
    let replicas = (0..world.clients.len()).map(replica_name);
    let sources = (1..=upstream::sources_max(&world.schedule)).map(source_name);
    nodes.chain(replicas).chain(sources).collect()
}

/// Kills all tasks. Dropping a runtime would leak them and everything they hold, because tasks and
/// timers reference each other, and many runs would then exhaust memory.
fn kill_all_tasks(shared: &Shared) {
    let handle = Handle::current();
    for name in machines(shared) {
        handle.resume(&*name);
        handle.kill(&*name);
    }
    handle.kill(SUPERVISOR_HOST);
}

/// Exposes the event log's hash to madsim's determinism check. The check compares the timing of
/// random draws, so the hash is encoded as time.
fn feed_determinism_check(hash: u64) {
    for byte in hash.to_le_bytes() {
        advance(Duration::from_nanos(u64::from(byte)));
        thread_rng().r#gen::<u64>();
    }
}

/// Creates the machines and their processes.
fn build(shared: &Shared) {
    let (nodes, replicas, sources) = {
        let world = shared.lock();
        let sources = upstream::sources_max(&world.schedule);
        (world.hosts.len(), world.clients.len(), sources)
    };
    let handle = Handle::current();
    let machine = |name: String, ip| handle.create_node().name(name).ip(ip);
    for node in 0..nodes {
        let shared = shared.clone();
        machine(node_name(node), address::node_ip(node))
            .init(move || driver::run(shared.clone(), node))
            .build();
    }
    for number in 0..replicas {
        let shared = shared.clone();
        machine(replica_name(number), address::replica_ip(number))
            .init(move || replica::run(shared.clone(), number))
            .build();
    }
    for number in 1..=sources {
        let shared = shared.clone();
        machine(source_name(number), address::source_ip(number))
            .init(move || source::run(shared.clone(), number))
            .build();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use madsim::Config;
    use madsim::runtime::Runtime;

    use super::*;

    static RUNS: AtomicU64 = AtomicU64::new(0);

    async fn hash_of_nothing_else() {
        feed_determinism_check(RUNS.fetch_add(1, Ordering::Relaxed));
    }

    #[test]
    #[should_panic(expected = "non-determinism detected")]
    fn the_check_notices_another_event_log() {
        Runtime::check_determinism(7, Config::default(), hash_of_nothing_else);
    }
}
