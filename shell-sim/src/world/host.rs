//! Holds the state of a simulated machine: one node with its disk and connections.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kingbus_base::types::{Index, ReplicaId, SegmentId};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::Node;
use kingbus_node::io::SourceInput;

use super::TICK_US;
use super::event::Event;
use super::maintenance::Maintenance;
use super::misbehavior::LowDisk;
use crate::models::disk::Disk;
use crate::models::protocol::client::Client;
use crate::models::source::Link;
use crate::oracles::{
    Backlog, HealthChecks, Lag, Paced, Requests, ShellState, SourceAssessment, UnsavedNotes,
};
use crate::rng::Rng;
use crate::schedule::{Armed, Settings};

/// A disk with this much added latency is considered unhealthy.
const SLOW_US_MAX: u64 = 100_000;

/// A simulated machine.
pub struct Host {
    /// The node, while it is running.
    pub node: Option<Node>,
    /// The incarnation: the number of times the node has started.
    pub life: u64,
    /// The highest version that its binary supports.
    pub supported_version: Version,
    pub disk: Disk,
    /// It was notified that its disk is corrupt, or detected that at startup.
    pub corrupt: bool,
    /// Scrub and repair state.
    pub maintenance: Maintenance,
    /// Whether its disk was wiped.
    pub wiped: bool,
    /// The node does not start, because another node forced a new cluster without it or because its
    /// machine runs under another node ID.
    pub is_absent: bool,
    /// What it sent to lagging learners in its last term as leader.
    pub paced: Paced,
    /// Whether it is partitioned from the source.
    pub source_unreachable: bool,
    /// It reports that its disk was wiped, and does not participate.
    pub given_up: bool,
    /// The number of active faults that pause it.
    pub paused: u32,
    /// The number of active faults that stop its clock.
    pub stopped: u32,
    /// Events that arrived while it was paused.
    pub parked: VecDeque<Event>,
    /// When it last received a message from another node, or started.
    pub heard_us: u64,
    /// The server version and checksum algorithm that it reports to replicas.
    pub greeting: Option<(String, String)>,
    /// The other state that it has passed to its shell.
    pub shell: ShellState,
    /// Inputs and obligations since its last startup.
    pub process: Process,
    /// Whether it serves replicas.
    pub serves: bool,
    /// The connection to the source.
    pub link: Option<Link>,
    /// The source error that it last reported.
    pub said: String,
    /// It reported that it will not replicate until an operator configures a source.
    pub refused: bool,
    /// What the source reported on connect, if an oracle still has to check the node's reaction.
    pub told: Option<SourceAssessment>,
    /// Whether a `SourceRead` is pending.
    pub reading: bool,
    /// Replicas that dump from it.
    pub replicas: BTreeMap<ReplicaId, usize>,
    /// The number of replica connections so far.
    pub last_replica: u64,
    /// Sequence number of the last write.
    pub last_seq: u64,
    /// The number of effects to execute before it crashes, and the fault responsible.
    pub effects_left: Option<(u64, usize)>,
    /// Crashes that wait for their trigger.
    pub armed: Armed,
    /// The executed set that it last reported.
    pub executed: GtidSet,
    /// The applied index that it last reported.
    pub applied: u64,
    /// The cluster version that it reports.
    pub cluster_version: u8,
    /// The segment of the last applied chunk, if its transaction is incomplete.
    pub part_in: Option<SegmentId>,
    /// Whether it reports being the leader.
    pub leads: bool,
    /// When another node confirmed its leadership, if its clock has not ticked since.
    pub confirmed_us: Option<u64>,
    /// When its last `fdatasync` started.
    pub syncing_us: u64,
    /// The time since which it has been running with a working clock.
    pub healthy_us: Option<u64>,
    /// When it was last not [responsive](Host::is_responsive).
    pub unresponsive_us: u64,
    /// When it was last not [healthy](Host::is_healthy).
    pub unhealthy_us: u64,
    /// When its disk was last full or had little free space.
    pub short_of_space_us: Option<u64>,
    pub low_disk: Option<LowDisk>,
    /// The time since which it has been down.
    pub silent_us: Option<u64>,
    /// For each member, the time since which this node has known it and expected its health
    /// reports.
    pub known_us: BTreeMap<u64, u64>,
    /// Its active alerts, except those that stay raised for a long time.
    pub alerts: Vec<String>,
    /// When it last started.
    pub started_us: u64,
    /// Length of a tick of its clock.
    pub tick_us: u64,
    pub(super) rng: Rng,
}

/// State that is reset when a node's process ends.
#[derive(Default)]
pub struct Process {
    /// Its ticks so far.
    pub ticks: u64,
    /// Whether it was notified that its disk is full.
    pub is_full: bool,
    /// Whether it was notified that the archive is lagging.
    pub is_unarchived: bool,
    pub(super) archiver: super::archiver::NodeArchiver,
    /// The commit time of its last applied transaction, and the tick at which it was applied.
    pub last_commit: Option<(u64, u64)>,
    /// The commit index in its log.
    pub commit_written: Index,
    /// Whether its index has been rebuilt and it has not been notified yet.
    pub is_reindexed: bool,
    /// Whether its log ends with a seal.
    pub is_sealed: bool,
    /// The tick of its last patch, and the log's first entry at that time.
    pub patched: Option<(u64, Index)>,
    /// The last log entry that it reported.
    pub last: u64,
    /// Its applied index over time.
    pub progress: Vec<(u64, Index)>,
    pub lag: Lag,
    /// The entries that other nodes need before they can take over from its hung disk.
    pub backlog: Backlog,
    /// Dumps that it has ended.
    pub ended: BTreeSet<ReplicaId>,
    /// Requests that it has not answered.
    pub requests: Requests,
    /// Inputs of its last connection to the source.
    pub of_source: Vec<SourceInput>,
    /// The results of its health checks.
    pub looks: HealthChecks,
    /// What it has yet to persist in its notes.
    pub unsaved_notes: UnsavedNotes,
}

impl Host {
    /// Creates a machine that has never run.
    pub fn new(seed: u64, number: u64, world: &Settings) -> Host {
        let drift_us = TICK_US * world.drift_ppm / 1_000_000;
        let mut clock = Rng::new(seed, "clock", number);
        Host {
            node: None,
            life: 0,
            supported_version: world.initial_version(number),
            disk: Disk::new(seed, number),
            corrupt: false,
            maintenance: Maintenance::default(),
            wiped: false,
            is_absent: false,
            paced: Paced::default(),
            given_up: false,
            paused: 0,
            source_unreachable: false,
            stopped: 0,
            parked: VecDeque::new(),
            heard_us: 0,
            greeting: None,
            shell: ShellState::default(),
            process: Process::default(),
            serves: false,
            link: None,
            said: String::new(),
            refused: false,
            told: None,
            reading: false,
            replicas: BTreeMap::new(),
            last_replica: 0,
            last_seq: 0,
            effects_left: None,
            armed: Armed::default(),
            executed: GtidSet::new(),
            applied: 0,
            cluster_version: 0,
            part_in: None,
            leads: false,
            confirmed_us: None,
            syncing_us: 0,
            healthy_us: None,
            unresponsive_us: 0,
            unhealthy_us: 0,
            short_of_space_us: None,
            low_disk: None,
            silent_us: None,
            known_us: BTreeMap::new(),
            alerts: Vec::new(),
            started_us: 0,
            tick_us: clock.range(TICK_US - drift_us, TICK_US + drift_us),
            rng: Rng::new(seed, "host", number),
        }
    }

    /// Whether it is running with a working clock, and takes part in the cluster.
    pub fn is_responsive(&self) -> bool {
        let runs = self.node.is_some() && self.paused == 0 && self.stopped == 0;
        runs && !self.corrupt && !self.wiped
    }

    /// Whether it is responsive and has a healthy disk.
    pub fn is_healthy(&self) -> bool {
        let writes = self.disk.stuck == 0 && !self.disk.full && self.disk.slow_us < SLOW_US_MAX;
        self.is_responsive()
            && !self.disk.index_failed
            && !self.maintenance.is_unrepairable
            && writes
    }

    /// Accepts a client connection. The node must be serving.
    pub fn accept(&self, rng: Rng) -> Client {
        Client::new(
            self.greeting.clone().expect("it serves"),
            self.shell.accounts.clone(),
            rng,
        )
    }

    /// Whether it is running as incarnation `life`.
    pub fn is(&self, life: u64) -> bool {
        self.node.is_some() && self.life == life
    }
}
