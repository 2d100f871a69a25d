//! Derives the plan of a run from its seed: sizes, speeds and timed faults, all chosen before the
//! run.

use std::fmt;

use kingbus_platform::os::Disk;
use kingbus_sim::rng::Rng;
use kingbus_sim::schedule::Settings;

use super::streams::StreamPlan;

/// The number of nodes.
pub const NODES: usize = 3;
/// The number of replicas.
pub const REPLICAS: usize = 2;

/// The minimum and maximum length of the fault phase, in milliseconds.
const FAULTS_MS: (u64, u64) = (6_000, 12_000);

/// The time within which a node must shut down when asked to.
pub const STOPPED_MS_MAX: u64 = 2_500;

/// The plan of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// Settings for the source and the replicas.
    pub settings: Settings,
    /// The maximum latency of a TCP segment, in milliseconds.
    pub latency_ms_max: u64,
    /// The behavior of the nodes' disks.
    pub disk: Disk,
    /// The block size at which a crash tears writes. With 0, writes are lost whole.
    pub torn_bytes: u64,
    /// Length of a segment file.
    pub segment_bytes: u64,
    /// The probability that a replica disconnects after a transaction, in parts per million.
    pub leave_ppm: u64,
    /// When all faults end.
    pub heal_ms: u64,
    /// The faults, each with its start time in milliseconds.
    pub faults: Vec<(u64, Fault)>,
    /// With `None` there is no archive and nothing is purged.
    pub archive: Option<ArchivePlan>,
    /// The streams besides the default one.
    pub streams: Vec<StreamPlan>,
}

/// The behavior of the archive.
#[derive(Clone, Copy, Debug, Default)]
pub struct ArchivePlan {
    /// The probability of each kind of request failure, in parts per million.
    pub fault_ppm: u64,
    /// The maximum latency of a request that does not hang, in milliseconds.
    pub ms_max: u64,
    /// Object lock: objects cannot be replaced or deleted.
    pub locks: bool,
    /// The nodes have an encryption key.
    pub encrypts: bool,
    /// `archive.keep_for`, in seconds.
    pub keep_s: Option<u64>,
    /// `archive.required`.
    pub is_required: bool,
    /// Whether retention knows of the archive. Only a test of the oracle turns that off.
    pub is_known: bool,
}

/// A turmoil host name.
pub type Host = String;

/// A fault that lasts `ms` milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Nodes lose power simultaneously, and with it all unsynced data.
    Crash {
        /// One-based node IDs.
        nodes: Vec<usize>,
        /// No connection is reset, so peers notice nothing until the nodes are back.
        silent: bool,
        /// Their indexes are lost too.
        index_lost: bool,
        ms: u64,
    },
    /// A node is shut down gracefully and restarted afterwards.
    Stop {
        /// The one-based node ID.
        node: usize,
        ms: u64,
    },
    /// Traffic between two hosts is held and delivered afterwards.
    Hold { a: Host, b: Host, ms: u64 },
    /// Traffic from one host to the other is dropped, which breaks the affected connections.
    Lose {
        from: Host,
        to: Host,
        /// Drops traffic in the reverse direction too.
        both: bool,
        ms: u64,
    },
    /// The link between two hosts is slow.
    Slow {
        a: Host,
        b: Host,
        /// One-way latency.
        latency_ms: u64,
        ms: u64,
    },
    /// The source crashes.
    SourceCrash { ms: u64 },
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Crash {
                nodes,
                silent,
                index_lost,
                ms,
            } => {
                write!(f, "crash of {nodes:?} for {ms} ms")?;
                f.write_str(if *silent { ", silent" } else { "" })?;
                f.write_str(if *index_lost { ", index lost" } else { "" })
            }
            Fault::Stop { node, ms } => write!(f, "stop of node {node} for {ms} ms"),
            Fault::Hold { a, b, ms } => write!(f, "hold {a} and {b} for {ms} ms"),
            Fault::Lose { from, to, both, ms } => {
                let way = if *both { "and" } else { "to" };
                write!(f, "lose from {from} {way} {to} for {ms} ms")
            }
            Fault::Slow {
                a,
                b,
                latency_ms,
                ms,
            } => write!(f, "slow {a} and {b}, {latency_ms} ms, for {ms} ms"),
            Fault::SourceCrash { ms } => write!(f, "crash of the source for {ms} ms"),
        }
    }
}

/// Name of a node's host.
pub fn node_host(node: usize) -> Host {
    format!("node{node}")
}

/// Name of a replica's host.
pub fn replica_host(replica: usize) -> Host {
    format!("replica{replica}")
}

/// Name of the source's host.
pub const SOURCE_HOST: &str = "source";
/// Name of the operator's host.
pub const OPERATOR_HOST: &str = "operator";
/// Name of the host that claims a false node identity.
pub const IMPOSTOR_HOST: &str = "impostor";

impl Plan {
    /// Generates the plan for a seed. The probabilities are random too, and may be 0.
    pub fn new(seed: u64) -> Plan {
        let mut rng = Rng::new(seed, "ring2", 0);
        let settings = Settings {
            history: rng.range(0, 30),
            commit_us: *rng.pick(&[10_000, 30_000, 100_000]),
            clients: *rng.pick(&[0, 1, 8, 8]),
            transaction_bytes_max: *rng.pick(&[300, 3_000, 60_000]),
            huge_ppm: *rng.pick(&[0, 0, 10_000]),
            rare_ppm: *rng.pick(&[0, 100_000]),
            after_commit: rng.below(2),
            ack_timeout_ms: *rng.pick(&[0, 0, 1_000]),
            tagged_ppm: *rng.pick(&[0, 200_000]),
            rotate_ppm: *rng.pick(&[0, 10_000, 100_000]),
            replica_holes: *rng.pick(&[0, 0, 6, 7]),
            ..Settings::default()
        };
        let settings = Settings {
            replica_holes: settings.replica_holes.min(settings.history),
            ..settings
        };
        let heal_ms = rng.range(FAULTS_MS.0, FAULTS_MS.1);
        let count = rng.range(0, 12);
        let mut faults: Vec<_> = (0..count)
            .map(|_| (rng.range(1_500, heal_ms - 500), Fault::draw(&mut rng)))
            .collect();
        faults.sort_by_key(|(at_ms, _)| *at_ms);
        Plan {
            seed,
            settings,
            latency_ms_max: *rng.pick(&[1, 5, 20]),
            disk: Disk {
                ms_max: *rng.pick(&[0, 3, 15, 40]),
                lies: false,
            },
            torn_bytes: *rng.pick(&[0, 512, 4096]),
            segment_bytes: *rng.pick(&[256 << 10, 1 << 20]),
            leave_ppm: *rng.pick(&[0, 1_000, 20_000]),
            heal_ms,
            faults,
            archive: None,
            streams: StreamPlan::draw_all(seed, heal_ms),
        }
    }

    /// Adds an archive. The nodes purge everything they can, and one replica often restarts from
    /// scratch.
    pub fn with_archive(mut self) -> Plan {
        let mut rng = Rng::new(self.seed, "ring2 archive", 0);
        // The object store models a single archive.
        self.streams.clear();
        self.settings.rotate_ppm = self.settings.commit_us * 2;
        self.archive = Some(ArchivePlan {
            fault_ppm: *rng.pick(&[0, 10_000, 30_000, 100_000]),
            ms_max: *rng.pick(&[0, 5, 40]),
            locks: rng.chance(250_000),
            encrypts: rng.chance(500_000),
            keep_s: *rng.pick(&[None, Some(1), Some(4)]),
            is_required: true,
            is_known: true,
        });
        self
    }

    /// Removes all faults.
    pub fn calm(self) -> Plan {
        let faults = Vec::new();
        Plan { faults, ..self }
    }
}

impl Fault {
    fn draw(rng: &mut Rng) -> Fault {
        let (first, second) = two_nodes(rng);
        match rng.below(13) {
            0..=3 => Fault::Crash {
                nodes: vec![first],
                silent: rng.chance(300_000),
                index_lost: rng.chance(300_000),
                ms: rng.range(10, 4_000),
            },
            4 => Fault::Crash {
                nodes: vec![first, second],
                silent: false,
                index_lost: rng.chance(300_000),
                ms: rng.range(10, 3_000),
            },
            5 => Fault::Crash {
                nodes: (1..=NODES).collect(),
                silent: false,
                index_lost: rng.chance(300_000),
                ms: rng.range(10, 3_000),
            },
            6 => Fault::Hold {
                a: node_host(first),
                b: any_other(rng, second),
                ms: rng.range(50, 5_000),
            },
            7 | 8 => Fault::Lose {
                from: node_host(first),
                to: node_host(second),
                both: rng.chance(500_000),
                ms: rng.range(50, 5_000),
            },
            9 => Fault::Stop {
                node: first,
                ms: rng.range(STOPPED_MS_MAX, 5_000),
            },
            10 => Fault::Slow {
                a: node_host(first),
                b: node_host(second),
                latency_ms: rng.range(20, 200),
                ms: rng.range(500, 5_000),
            },
            _ => Fault::SourceCrash {
                ms: rng.range(10, 3_000),
            },
        }
    }
}

fn two_nodes(rng: &mut Rng) -> (usize, usize) {
    let first = rng.below(NODES as u64);
    let second = (first + rng.range(1, NODES as u64 - 1)) % NODES as u64;
    (first as usize + 1, second as usize + 1)
}

/// Picks the host of `node`, the source or a replica.
fn any_other(rng: &mut Rng, node: usize) -> Host {
    match rng.below(3) {
        0 => node_host(node),
        1 => SOURCE_HOST.to_owned(),
        _ => replica_host(rng.range(1, REPLICAS as u64) as usize),
    }
}
