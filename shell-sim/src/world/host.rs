//! A machine: one node with its disk and its connections.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kingbus_core::base::types::{Index, ReplicaId, SegmentId};
use kingbus_core::base::version::Version;
use kingbus_core::binlog::gtid::GtidSet;
use kingbus_core::node::Node;
use kingbus_core::node::port::SourceInput;

use super::TICK_US;
use super::event::Event;
use super::upkeep::Upkeep;
use crate::disk::Disk;
use crate::mysql::client::Client;
use crate::oracles::{Backlog, Looks, Paced, Requests, Shell, Told, Unnoted};
use crate::rng::Rng;
use crate::schedule::{Armed, Settings};
use crate::source::Link;

/// A disk that takes this much longer is not well.
const SLOW_US_MAX: u64 = 100_000;

/// A machine.
pub struct Host {
    /// The node while it runs.
    pub node: Option<Node>,
    /// Starts so far.
    pub life: u64,
    /// The newest version that its program knows.
    pub knows: Version,
    /// Its disk.
    pub disk: Disk,
    /// It was told that its disk cannot be trusted, or found it out at its start.
    pub damaged: bool,
    /// Scrub and repair.
    pub upkeep: Upkeep,
    /// Whether its disk was emptied.
    pub wiped: bool,
    /// It does not start: another node went on without it, or its machine runs under another number.
    pub is_absent: bool,
    /// What it sent to learners that lack much, as the leader of its last term.
    pub paced: Paced,
    /// Whether it does not reach the source.
    pub walled: bool,
    /// It says itself that its disk was emptied, and takes no part.
    pub given_up: bool,
    /// Does nothing by so many faults.
    pub paused: u32,
    /// Its clock stands still by so many faults.
    pub stopped: u32,
    /// What came in meanwhile.
    pub parked: VecDeque<Event>,
    /// When a message of another node arrived last, or it came up.
    pub heard_us: u64,
    /// The version and checksum algorithm that it tells replicas.
    pub greeting: Option<(String, String)>,
    /// What else it has told its shell.
    pub shell: Shell,
    /// What it was told since its start, and owes for that.
    pub process: Process,
    /// Whether it serves replicas.
    pub serves: bool,
    /// The connection to the source.
    pub link: Option<Link>,
    /// What it said of its source last.
    pub said: String,
    /// It said that it follows no source before an operator names one.
    pub refused: bool,
    /// What it was told by the source it has connected to, if it must be judged.
    pub told: Option<Told>,
    /// Whether a `SourceRead` is under way.
    pub reading: bool,
    /// Replicas that dump from it.
    pub replicas: BTreeMap<ReplicaId, usize>,
    /// Connections of replicas so far.
    pub last_replica: u64,
    /// Sequence number of the last write.
    pub last_seq: u64,
    /// Effects still to be carried out before it crashes, and the fault that says so.
    pub effects_left: Option<(u64, usize)>,
    /// Faults that wait for their moment.
    pub armed: Armed,
    /// What it said last of its executed set, and of its last applied entry.
    pub executed: GtidSet,
    /// The last applied entry.
    pub applied: u64,
    /// The version that it says the cluster speaks.
    pub speaks: u8,
    /// The segment of the last part it applied, of a transaction that goes on.
    pub part_in: Option<SegmentId>,
    /// Whether it says that it leads.
    pub leads: bool,
    /// When another node confirmed that, if its clock has not ticked since.
    pub confirmed_us: Option<u64>,
    /// When its last `fdatasync` began.
    pub syncing_us: u64,
    /// Since when it runs, and its clock goes.
    pub well_us: Option<u64>,
    /// Since when it does not run.
    pub silent_us: Option<u64>,
    /// Since when it knows members, and that they say how they are.
    pub known_us: BTreeMap<u64, u64>,
    /// What it says is wrong, but for what is shown for long.
    pub findings: Vec<String>,
    /// When it started last.
    pub started_us: u64,
    /// Length of a tick of its clock.
    pub tick_us: u64,
    pub(super) rng: Rng,
}

/// What ends with the process of a node.
#[derive(Default)]
pub struct Process {
    /// Its ticks so far.
    pub ticks: u64,
    /// Whether it was told that its disk is full.
    pub is_full: bool,
    /// Whether it was told that the archive is behind.
    pub is_unarchived: bool,
    /// The commit time of what it applied last, and the tick.
    pub last_commit: Option<(u64, u64)>,
    /// The commit index in its log.
    pub commit_written: Index,
    /// Whether its new index is whole, and it has not heard so.
    pub is_reindexed: bool,
    /// Whether its log ends with a seal.
    pub is_sealed: bool,
    /// The tick of its last patch, and the log's first entry then.
    pub patched: Option<(u64, Index)>,
    /// The last entry of its log, as it said last.
    pub last: u64,
    /// What others have to get before they can take over from its stuck disk.
    pub backlog: Backlog,
    /// Dumps that it has ended.
    pub ended: BTreeSet<ReplicaId>,
    /// Requests that it has not answered.
    pub requests: Requests,
    /// Numbers of its orders that are not answered.
    pub orders: BTreeSet<u64>,
    /// Inputs of its last connection to the source.
    pub of_source: Vec<SourceInput>,
    /// What it saw when it looked at itself.
    pub looks: Looks,
    /// What it has to write into its notes.
    pub unnoted: Unnoted,
}

impl Host {
    /// A machine that has never run.
    pub fn new(seed: u64, number: u64, world: &Settings) -> Host {
        let drift_us = TICK_US * world.drift_ppm / 1_000_000;
        let mut clock = Rng::new(seed, "clock", number);
        Host {
            node: None,
            life: 0,
            knows: world.knows_first(number),
            disk: Disk::new(seed, number),
            damaged: false,
            upkeep: Upkeep::default(),
            wiped: false,
            is_absent: false,
            paced: Paced::default(),
            given_up: false,
            paused: 0,
            walled: false,
            stopped: 0,
            parked: VecDeque::new(),
            heard_us: 0,
            greeting: None,
            shell: Shell::default(),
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
            speaks: 0,
            part_in: None,
            leads: false,
            confirmed_us: None,
            syncing_us: 0,
            well_us: None,
            silent_us: None,
            known_us: BTreeMap::new(),
            findings: Vec::new(),
            started_us: 0,
            tick_us: clock.range(TICK_US - drift_us, TICK_US + drift_us),
            rng: Rng::new(seed, "host", number),
        }
    }

    /// Whether it runs, and nothing is wrong with its clock or its disk.
    pub fn is_well(&self) -> bool {
        let writes = self.disk.stuck == 0 && !self.disk.full && self.disk.slow_us < SLOW_US_MAX;
        let runs = self.node.is_some() && self.paused == 0 && self.stopped == 0;
        runs && !self.damaged
            && !self.wiped
            && !self.disk.index_gone
            && !self.upkeep.is_helpless
            && writes
    }

    /// A client connects to it while it serves.
    pub fn accept(&self, rng: Rng) -> Client {
        Client::new(
            self.greeting.clone().expect("it serves"),
            self.shell.accounts.clone(),
            rng,
        )
    }

    /// Whether it runs and belongs to this start.
    pub fn is(&self, life: u64) -> bool {
        self.node.is_some() && self.life == life
    }
}
