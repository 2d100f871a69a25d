//! Defines the state that all tasks of a run share: the models, the oracles and the event log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kingbus_sim::engine::trace::{Note, Trace};
use kingbus_sim::models::bugs::ModelBug;
use kingbus_sim::models::operator::{PendingMemberChanges, SourceSetup};
use kingbus_sim::models::replica::Replica;
use kingbus_sim::models::source::Sources;
use kingbus_sim::oracles::{Oracles, Violation};
use kingbus_sim::schedule::Schedule;
use madsim::time::TimeHandle;
use tokio::sync::{Notify, mpsc};

use crate::connections::Connections;
use crate::host::Host;

/// Returns the microseconds since the start of the run, by madsim's clock.
pub fn now_us() -> u64 {
    TimeHandle::current().elapsed().as_micros() as u64
}

/// A message to the task that coordinates the run.
pub enum RunEvent {
    /// Restart a crashed node after a delay.
    Start { node: usize, after_ms: u64 },
    /// Have the operator restart a node whose disk is corrupt in this incarnation.
    Restart { node: usize, life: u64 },
    /// A property was violated.
    Broken(Violation),
    /// The cluster has converged.
    Complete,
    /// The cluster did not converge in time after the faults ended. The text says what was missing.
    TooLate(String),
}

/// The state that all tasks share.
pub struct World {
    pub schedule: Schedule,
    /// A bug to inject into the models.
    pub plant: Option<ModelBug>,
    /// The nodes' machines.
    pub hosts: Vec<Host>,
    /// The sources' data, which outlives their processes.
    pub sources: Sources,
    /// Active dumps by number: the history being read, and the first file still needed.
    pub dumps: BTreeMap<u64, (usize, usize)>,
    /// Number of dumps so far.
    pub last_dump: u64,
    /// Signaled when a source has new binlog.
    pub source_news: Arc<Notify>,
    /// Signaled to break all source connections.
    pub source_cut: Arc<Notify>,
    /// Whether a source connection is to be broken as soon as it is inside a transaction.
    pub armed_source: bool,
    /// The replicas.
    pub clients: Vec<Client>,
    /// The operator's progress in configuring the source.
    pub source_setup: SourceSetup,
    /// The operator's pending membership changes.
    pub member_changes: PendingMemberChanges,
    pub oracles: Oracles,
    /// The event log.
    pub trace: Trace,
    /// The connections between nodes.
    pub connections: Connections,
    /// The number of faults that are cutting each link, keyed by its endpoints.
    pub cuts: BTreeMap<(usize, usize), u32>,
    /// The schedule features that madsim cannot model, by name.
    pub skipped: BTreeMap<String, u64>,
    /// When the faults ended.
    pub healed_us: Option<u64>,
    leader: mpsc::UnboundedSender<RunEvent>,
}

/// A replica.
pub struct Client {
    pub model: Replica,
    /// The current connection's number. A connection ends when this changes.
    pub number: u64,
    /// Whether the connection is to be broken as soon as it is inside a transaction.
    pub armed: bool,
    /// Whether the connection is dropped without notifying the node.
    pub untold: bool,
    /// Signaled when the connection is broken.
    pub cut: Arc<Notify>,
}

/// A task's handle to the world.
#[derive(Clone)]
pub struct Shared(Arc<Mutex<World>>);

impl Shared {
    /// Creates the initial world for a schedule.
    pub fn new(
        schedule: Schedule,
        plant: Option<ModelBug>,
        trace: Trace,
        leader: mpsc::UnboundedSender<RunEvent>,
    ) -> Shared {
        let (seed, nodes) = (schedule.seed, schedule.nodes);
        let settings = &schedule.settings;
        let sources = Sources::new(seed, settings);
        let clients = (1..=settings.replicas).map(|number| Client {
            model: Replica::new(seed, number, settings, sources.primary()),
            number: 0,
            armed: false,
            untold: false,
            cut: Arc::new(Notify::new()),
        });
        let clients = clients.collect();
        let hosts = (1..=nodes).map(|number| Host::new(seed, number, settings));
        Shared(Arc::new(Mutex::new(World {
            hosts: hosts.collect(),
            clients,
            sources,
            dumps: BTreeMap::new(),
            last_dump: 0,
            source_news: Arc::new(Notify::new()),
            source_cut: Arc::new(Notify::new()),
            armed_source: false,
            source_setup: SourceSetup::default(),
            member_changes: PendingMemberChanges::default(),
            oracles: Oracles::new(schedule.members()),
            trace,
            connections: Connections::new(seed),
            cuts: BTreeMap::new(),
            skipped: BTreeMap::new(),
            healed_us: None,
            leader,
            schedule,
            plant,
        })))
    }

    /// Locks the world. Never hold the guard across an await.
    pub fn lock(&self) -> MutexGuard<'_, World> {
        self.0.lock().expect("a task that panics ends the run")
    }

    /// Returns the last events, even after a task has panicked.
    pub fn story(&self) -> Vec<String> {
        let world = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        world.trace.story()
    }
}

impl World {
    /// Appends to the event log.
    pub fn note(&mut self, note: Note) {
        self.trace.note(now_us(), note);
    }

    /// Sends a message to the coordinating task.
    pub fn tell(&self, word: RunEvent) {
        // The receiver is gone once the run has ended.
        let _ = self.leader.send(word);
    }

    /// Handles an oracle's result. On a violation, ends the run and returns `None`.
    pub fn judge<T>(&self, said: Result<T, Violation>) -> Option<T> {
        said.map_err(|violation| self.tell(RunEvent::Broken(violation)))
            .ok()
    }

    /// Records that a schedule feature was skipped because madsim cannot model it.
    pub fn skip_unsupported(&mut self, what: &str) {
        *self.skipped.entry(what.to_owned()).or_default() += 1;
    }
}
