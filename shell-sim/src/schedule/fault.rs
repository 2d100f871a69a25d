//! Defines the faults that a schedule can contain.

use serde::{Deserialize, Serialize};

use super::hardware::Hardware;
use super::{Misbehavior, Upstream};

/// One scheduled fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The start time in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The duration, for faults that have one.
    pub for_ms: u64,
    /// The kind of fault and its parameters.
    pub what: What,
}

impl Fault {
    pub(super) fn new(at_ms: u64, for_ms: u64, what: What) -> Fault {
        Fault {
            at_ms,
            for_ms,
            what,
        }
    }
}

/// Selects a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The node with this ID.
    Node(u64),
    /// The leader of the highest term at that time.
    Leader,
    /// The node after the leader, wrapping around.
    Follower,
}

impl Target {
    /// Returns the zero-based index of the target among `nodes` nodes. If there has been no leader
    /// yet, the first node stands in for it.
    pub fn resolve(self, nodes: usize, leader: Option<usize>) -> usize {
        let leader = leader.unwrap_or(0);
        match self {
            Target::Node(number) => (number.max(1) as usize - 1) % nodes,
            Target::Leader => leader,
            Target::Follower => (leader + 1) % nodes,
        }
    }
}

/// The condition that triggers a fault once its time has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    /// Immediately.
    Now,
    /// As soon as an `fdatasync` is in progress.
    Syncing,
    /// After this many more effects of the node. Later effects are never executed.
    Effects(u64),
    /// As soon as a transaction is partially stored. For a peer connection, in the middle of a
    /// large frame.
    Inside,
    /// During startup, while the node reads its log or just afterwards.
    Starting,
}

/// What a crash does to the index, which is never synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexLoss {
    /// Neither the index nor the log is affected, because only the process died. All writes are
    /// present, whether durable or not.
    AllKept,
    /// The index happens to be complete on disk.
    Kept,
    /// The index loses some of its last writes.
    Suffix,
    /// The index is lost.
    Lost,
}

/// The directions in which a node is isolated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sides {
    /// Incoming and outgoing traffic.
    Both,
    /// Incoming traffic.
    In,
    /// Outgoing traffic.
    Out,
}

impl Sides {
    /// Returns the links to cut in order to isolate `node` among `nodes` nodes.
    pub fn links(self, node: usize, nodes: usize) -> Vec<(usize, usize)> {
        let others = (0..nodes).filter(|peer| *peer != node);
        let both = others.flat_map(|peer| [(node, peer, Sides::In), (peer, node, Sides::Out)]);
        both.filter(|(.., except)| self != *except)
            .map(|(from, to, _)| (from, to))
            .collect()
    }
}

/// A membership change for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// The node joins as a learner.
    Add,
    /// The node joins as a learner and is promoted automatically.
    AddVoter,
    /// The learner becomes a voter.
    Promote,
    /// The voter becomes a learner.
    Demote,
    /// The node leaves the cluster.
    Remove,
}

/// The kind of a fault, with its parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum What {
    /// A node crashes and restarts.
    Crash {
        /// The affected node.
        target: Target,
        /// The trigger condition.
        moment: Moment,
        /// The effect on its index.
        index: IndexLoss,
    },
    /// All nodes crash simultaneously and restart.
    CrashAll {
        /// The effect on their indexes.
        index: IndexLoss,
    },
    /// A node is suspended.
    Pause {
        /// The affected node.
        target: Target,
    },
    /// A node is partitioned from the others.
    Isolate {
        /// The affected node.
        target: Target,
        /// The blocked directions.
        sides: Sides,
    },
    /// Traffic from one node to another is blocked.
    Cut {
        /// The sender.
        from: Target,
        /// The receiver.
        to: Target,
    },
    /// Every `fdatasync` of a node takes longer.
    SlowDisk {
        /// The affected node.
        target: Target,
        /// The added latency in milliseconds.
        by_ms: u64,
    },
    /// A node is restarted with a binary that supports versions up to `version`. It is downgraded
    /// only while another node still runs the older binary.
    Program {
        /// The affected node.
        target: Target,
        /// The highest supported version.
        version: u64,
    },
    /// A node's disk is full.
    FullDisk {
        /// The affected node.
        target: Target,
    },
    /// Hardware fails.
    Hardware(Hardware),
    /// A component stays up but misbehaves.
    Misbehavior(Misbehavior),
    /// The source crashes and restarts.
    SourceCrash,
    /// The connection to the source breaks.
    SourceCut {
        /// The trigger condition.
        moment: Moment,
    },
    /// A node cannot reach the source.
    SourceWall {
        /// The affected node.
        target: Target,
    },
    /// The source rotates its binlog.
    Rotate,
    /// The source commits a transaction of a given size.
    Transaction {
        /// The approximate size.
        bytes: u64,
    },
    /// An event on the source's side.
    Upstream(Upstream),
    /// An operator configures the source again.
    SetSource,
    /// An operator makes these membership changes in one step.
    Members {
        /// The changes, each for a different node.
        changes: Vec<(Change, Target)>,
    },
    /// An operator purges all but the source's newest files.
    Purge {
        /// The number of files to keep besides the newest.
        keep: u64,
    },
    /// All members but one are lost permanently, and an operator forces a new cluster on the
    /// survivor. Spare nodes then join it.
    Recover {
        /// The survivor: this node, or the next one that has all committed entries.
        target: Target,
    },
    /// An operator transfers leadership.
    #[serde(rename = "HandOver")]
    TransferLeadership,
    /// A replica's connection breaks.
    ReplicaCut {
        /// The one-based replica number.
        replica: u64,
        /// The trigger condition.
        moment: Moment,
    },
    /// A replica loses its connection without the node noticing, and reconnects to the same node.
    ReplicaLost {
        /// The one-based replica number.
        replica: u64,
    },
    /// A replica is rebuilt with only the transactions that the store never had.
    ReplicaFresh {
        /// The one-based replica number.
        replica: u64,
    },
    /// A replica is restored from a backup of itself that is missing some old transactions.
    ReplicaHole {
        /// The one-based replica number.
        replica: u64,
    },
    /// A replica reads slowly.
    ReplicaSlow {
        /// The one-based replica number.
        replica: u64,
        /// The delay for each piece of the stream, in milliseconds.
        by_ms: u64,
    },
}

impl What {
    /// Returns the effect on the index of a node that this fault crashes.
    pub fn index_loss(&self) -> IndexLoss {
        match self {
            What::Crash { index, .. } | What::CrashAll { index } => *index,
            _ => IndexLoss::Kept,
        }
    }
}
