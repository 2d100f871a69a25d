//! One node ID of a stream: its disk, its process, and what it has reported.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_base::types::{Index, NodeId, ReplicaId, SegmentId};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::members::Members;
use kingbus_node::{Node, Ticker};

use super::messages::ReplyHandler;
use crate::models::disk::Disk;
use crate::models::protocol::client::Client;
use crate::models::source::Link;
use crate::oracles::{Paced, Requests, ShellState};
use crate::rng::Rng;
use crate::schedule::{Fault, Moment};

/// Converts a node's index, which is zero-based, to its ID.
pub fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

pub fn node_index(id: NodeId) -> usize {
    id.0 as usize - 1
}

/// One incarnation of a node. What is delivered to an earlier one is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId {
    pub node: usize,
    pub life: u64,
}

pub struct SimulatedNode {
    /// The production state machine, while it runs.
    pub core: Option<Box<Node>>,
    /// The number of times that it has started.
    pub life: u64,
    pub started_us: u64,
    pub process: Process,
    /// The initial members in its configuration.
    pub founders: Members,
    /// The highest version that its binary supports.
    pub supported_version: Version,
    pub disk: Disk,
    /// The free space in segments while there is little, and since when.
    pub low_disk: Option<(u64, u64)>,
    /// It was notified that its disk is corrupt, or detected that at startup.
    pub corrupt: bool,
    pub wiped: bool,
    /// Its machine does not run this node ID.
    pub is_absent: bool,
    /// The connection to the source.
    pub link: Option<Link>,
    pub reported: Reported,
    pub impaired: Impaired,
    pub rng: Rng,
    /// The crashes that wait for their moment.
    pub armed: Vec<(Moment, Fault)>,
}

/// What a node said in its latest status.
#[derive(Default)]
pub struct Reported {
    pub executed: GtidSet,
    pub applied: u64,
    pub last: u64,
    pub cluster_version: u8,
    pub leads: bool,
    /// Its disk was wiped, and it does not participate.
    pub has_given_up: bool,
    /// It has corruption of which no other member has a copy.
    pub is_unrepairable: bool,
}

/// When a node last had each kind of problem. Oracles hold it only to what it could know.
#[derive(Default)]
pub struct Impaired {
    pub unresponsive_us: u64,
    /// It was unresponsive for another reason than a pause.
    pub out_of_contact_us: u64,
    pub unhealthy_us: u64,
    pub short_of_space_us: Option<u64>,
    /// The time since which it has been down or paused.
    pub silent_us: Option<u64>,
}

/// The state that ends with a node's process.
#[derive(Default)]
pub struct Process {
    /// Its monotonic clock.
    pub now_ms: u64,
    /// The number of ticks that the core has been given.
    pub ticks: u64,
    pub serves: bool,
    /// The server version and checksum algorithm that it reports to replicas.
    pub greeting: Option<(String, String)>,
    /// The other state that the core has passed to its shell.
    pub shell: ShellState,
    pub requests: Requests,
    /// When it last received a message from another node, or started.
    pub heard_us: u64,
    /// When it last received a message that was out of date after a long delay.
    pub heard_late_us: u64,
    /// When another node confirmed its leadership, if its clock has not ticked since.
    pub confirmed_us: Option<u64>,
    /// When a leader last told it that it is not a member.
    pub removed_us: u64,
    /// The term and the tick of its last heartbeat.
    pub heartbeat: Option<(u64, u64)>,
    /// The tick at which it last refused a pre-vote.
    pub refused_pre_vote: Option<u64>,
    /// When its last `fdatasync` started.
    pub syncing_us: u64,
    /// The commit index in its log.
    pub commit_written: Index,
    /// Whether its log ends with a seal.
    pub is_sealed: bool,
    /// Whether it has met corruption from which it cannot continue.
    pub may_give_up: bool,
    /// Whether it waits for a maintenance job, and whether that has rebuilt its index.
    pub has_job: bool,
    pub is_reindexed: bool,
    /// The sequence number of its last write.
    pub last_seq: u64,
    /// It has reported that it will not replicate until an operator configures a source.
    pub has_refused_source: bool,
    /// The commit time of its last applied transaction, and the tick at which it was applied.
    pub last_commit: Option<(u64, u64)>,
    /// Batches the ticks of a named stream.
    pub(super) ticker: Option<Ticker>,
    pub(super) reply_handlers: BTreeMap<u64, ReplyHandler>,
    pub(super) ended_dumps: BTreeSet<ReplicaId>,
    /// What it has sent to lagging learners in its last term as leader.
    pub(super) paced: Paced,
    /// The segment of the last applied chunk, if its transaction is incomplete.
    pub(super) part_in: Option<SegmentId>,
}

impl SimulatedNode {
    /// Creates an absent node with an empty disk.
    pub fn new(seed: u64, node: usize) -> SimulatedNode {
        SimulatedNode {
            core: None,
            life: 0,
            started_us: 0,
            process: Process::default(),
            founders: Members::default(),
            supported_version: Version::LAST,
            disk: Disk::new(seed, node_id(node).0),
            low_disk: None,
            corrupt: false,
            wiped: false,
            is_absent: true,
            link: None,
            reported: Reported::default(),
            impaired: Impaired::default(),
            rng: Rng::new(seed, "host", node_id(node).0),
            armed: Vec::new(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.core.is_some()
    }

    /// Accepts a client connection. The node must be serving.
    pub fn accept(&self, rng: Rng) -> Client {
        let greeting = self.process.greeting.clone().expect("it serves");
        Client::new(greeting, self.process.shell.accounts.clone(), rng)
    }
}
