//! Models the machine that a node runs on: the state that outlives the process, and what the
//! simulation has observed about it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_base::types::{ReplicaId, TICK_MS};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::io::Input;
use kingbus_sim::models::disk::Disk;
use kingbus_sim::rng::Rng;
use kingbus_sim::schedule::Settings;
use tokio::sync::{Notify, mpsc, watch};

use crate::armed::Armed;

const TICK_US: u64 = TICK_MS * 1_000;

/// A node's machine.
pub struct Host {
    pub disk: Disk,
    /// Number of starts so far. Tasks left over from an earlier incarnation have no effect.
    pub life: u64,
    /// The highest version that its binary supports.
    pub supported_version: Version,
    /// The node's input queue, while it is running.
    pub inbox: Option<mpsc::Sender<Input>>,
    /// Whether a firewall blocks its access to the sources.
    pub source_unreachable: watch::Sender<bool>,
    /// It stays down until something starts it.
    pub down: bool,
    /// Number of faults that are pausing it.
    pub paused: u32,
    /// Number of faults that are stopping its clock.
    pub stopped: u32,
    /// It was told that its disk is corrupt, or detected that at startup.
    pub corrupt: bool,
    /// Its disk was wiped.
    pub wiped: bool,
    /// It has reported that its disk was wiped, and has withdrawn from the cluster.
    pub given_up: bool,
    /// When it last received a message from another node, started or resumed.
    pub heard_us: u64,
    /// Whether it serves replicas.
    pub serves: bool,
    /// The replicas that are dumping from it.
    pub conns: BTreeMap<ReplicaId, Conn>,
    /// Number of replica connections so far.
    pub last_replica: u64,
    /// Sequence number of the last write.
    pub last_seq: u64,
    /// The number of effects to execute before it crashes, and the fault that causes the crash.
    pub effects_left: Option<(u64, usize)>,
    /// Crashes that are waiting for their trigger.
    pub armed: Armed,
    /// The version and checksum algorithm that it reports to replicas.
    pub greeting: Option<(String, String)>,
    /// The executed set in its last status.
    pub executed: GtidSet,
    /// The applied index in its last status.
    pub applied: u64,
    /// The cluster version in its last status.
    pub cluster_version: u8,
    /// Signaled when there is something to sync.
    pub wants_sync: Arc<Notify>,
    /// Length of a tick of its clock.
    pub tick_us: u64,
    /// Randomness for anything that no other model covers.
    pub rng: Rng,
}

/// The node's side of a replica connection.
pub struct Conn {
    /// One-based replica number.
    pub replica: u64,
    /// The send queue.
    pub out: mpsc::UnboundedSender<Out>,
    /// The replica's executed set at the time of its request.
    pub executed: GtidSet,
    /// Bytes sent but not yet consumed.
    pub outstanding: u64,
}

/// An item to send to a replica.
pub enum Out {
    /// Events.
    Data(Bytes),
    /// A final error, with the GTIDs that the node has purged.
    Refused(GtidSet),
    /// End of the stream.
    End,
}

impl Host {
    /// Creates a machine that has never run.
    pub fn new(seed: u64, number: u64, world: &Settings) -> Host {
        let drift_us = TICK_US * world.drift_ppm / 1_000_000;
        let mut clock = Rng::new(seed, "clock", number);
        Host {
            disk: Disk::new(seed, number),
            life: 0,
            supported_version: world.initial_version(number),
            inbox: None,
            source_unreachable: watch::Sender::new(false),
            down: false,
            paused: 0,
            stopped: 0,
            corrupt: false,
            wiped: false,
            given_up: false,
            heard_us: 0,
            serves: false,
            conns: BTreeMap::new(),
            last_replica: 0,
            last_seq: 0,
            effects_left: None,
            armed: Armed::default(),
            greeting: None,
            executed: GtidSet::new(),
            applied: 0,
            cluster_version: 0,
            wants_sync: Arc::new(Notify::new()),
            tick_us: clock.range(TICK_US - drift_us, TICK_US + drift_us),
            rng: Rng::new(seed, "ring3", number),
        }
    }

    /// Whether the node is running in this incarnation.
    pub fn is(&self, life: u64) -> bool {
        self.inbox.is_some() && self.life == life
    }

    /// Records that the process has stopped.
    pub fn stop(&mut self) {
        self.inbox = None;
        self.serves = false;
        self.conns.clear();
        self.last_seq = 0;
        self.effects_left = None;
        self.paused = 0;
        self.corrupt = false;
        self.given_up = false;
        self.down = true;
    }
}
