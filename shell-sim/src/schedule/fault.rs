//! Defines the faults that a schedule can contain.

use std::fmt;

use super::hardware::Hardware;
use super::syntax::{Syntax, SyntaxError, Words};
use super::workload::WorkloadFault;
use super::{Misbehavior, Upstream, syntax};
use crate::engine::Channel;

/// One scheduled fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The start time in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The duration, for faults that have one.
    pub for_ms: u64,
    /// The kind of fault and its parameters.
    pub what: What,
    /// From `at_ms` on, the fault waits for this probe.
    pub when: Option<&'static str>,
    /// The fault ends early at this probe.
    pub until: Option<&'static str>,
    /// The ID of the stream that it strikes. Otherwise that is the one which hit the probe, or the
    /// default stream.
    pub stream: Option<u64>,
}

impl Fault {
    pub fn new(at_ms: u64, for_ms: u64, what: What) -> Fault {
        Fault {
            at_ms,
            for_ms,
            what,
            when: None,
            until: None,
            stream: None,
        }
    }

    pub fn when(self, probe: &'static str) -> Fault {
        Fault {
            when: Some(probe),
            ..self
        }
    }
}

/// Selects a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The node with this ID.
    Node(u64),
    /// The leader of the highest term at that time.
    Leader,
    /// The node after the leader, wrapping around.
    Follower,
    /// The node on whose machine the awaited probe was hit.
    Involved,
}

impl Target {
    /// Returns the zero-based index of the target among `nodes` nodes. If there has been no leader
    /// yet, the first node stands in for it.
    pub fn resolve(self, nodes: usize, leader: Option<usize>) -> usize {
        let leader = leader.unwrap_or(0);
        match self {
            Target::Node(number) => (number.max(1) as usize - 1) % nodes,
            Target::Leader | Target::Involved => leader,
            Target::Follower => (leader + 1) % nodes,
        }
    }
}

/// The condition that triggers a fault once its time has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// The member gets another address.
    Update,
}

/// The membership changes of one step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberChanges(pub Vec<(Change, Target)>);

impl Syntax for MemberChanges {
    fn parse(words: &mut Words<'_>) -> Result<MemberChanges, SyntaxError> {
        let mut changes = Vec::new();
        while changes.is_empty() || words.next_if_eq(&"and").is_some() {
            changes.push((Change::parse(words)?, Target::parse(words)?));
        }
        Ok(MemberChanges(changes))
    }
}

impl fmt::Display for MemberChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let changes = self
            .0
            .iter()
            .map(|(change, target)| format!("{change} {target}"));
        f.write_str(&Vec::from_iter(changes).join(" and "))
    }
}

/// The kind of a fault, with its parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// A node crashes and restarts.
    Crash {
        target: Target,
        moment: Moment,
        index: IndexLoss,
    },
    /// All nodes crash simultaneously and restart.
    CrashAll {
        index: IndexLoss,
    },
    /// A node is suspended.
    Pause {
        target: Target,
    },
    /// A node is partitioned from the others.
    Isolate {
        target: Target,
        sides: Sides,
    },
    /// Traffic from one node to another is blocked.
    Cut {
        from: Target,
        to: Target,
    },
    /// Every `fdatasync` of a node takes longer.
    SlowDisk {
        target: Target,
        by_ms: u64,
    },
    /// A node is restarted with a binary that supports versions up to `version`. It is rolled
    /// back only while the upgrade has not been finalized.
    Program {
        target: Target,
        version: u64,
    },
    /// A node's disk is full.
    FullDisk {
        target: Target,
    },
    /// What a machine sends or receives on one channel is delayed, in order.
    Hold {
        channel: Channel,
        target: Target,
    },
    Workload(WorkloadFault),
    /// Hardware fails.
    Hardware(Hardware),
    /// A component stays up but misbehaves.
    Misbehavior(Misbehavior),
    /// The source crashes and restarts.
    SourceCrash,
    /// The connection to the source breaks.
    SourceCut {
        moment: Moment,
    },
    /// A node cannot reach the source.
    SourceWall {
        target: Target,
    },
    /// The source rotates its binlog.
    Rotate,
    /// The source commits a transaction of a given size.
    Transaction {
        bytes: u64,
    },
    /// An event on the source's side.
    Upstream(Upstream),
    /// An operator configures the source again.
    SetSource,
    /// An operator makes these membership changes in one step.
    Members {
        /// The changes, each for a different node.
        changes: MemberChanges,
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
    TransferLeadership,
    /// A replica's connection breaks.
    ReplicaCut {
        replica: u64,
        moment: Moment,
    },
    /// A replica loses its connection without the node noticing, and reconnects to the same node.
    ReplicaLost {
        replica: u64,
    },
    /// A replica is rebuilt with only the transactions that the store never had.
    ReplicaFresh {
        replica: u64,
    },
    /// A replica is restored from a backup of itself that is missing some old transactions.
    /// In MariaDB, it is missing all after some point.
    ReplicaHole {
        replica: u64,
    },
    /// A replica reads slowly.
    ReplicaSlow {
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

syntax! {
    What, "fault";
    "crash" [target moment "index" index] => Crash { target, moment, index },
    "crash-all" ["index" index] => CrashAll { index },
    "pause" [target] => Pause { target },
    "hold" [channel target] => Hold { channel, target },
    "isolate" [target sides] => Isolate { target, sides },
    "cut" [from "to" to] => Cut { from, to },
    "slow-disk" [target "by" by_ms] => SlowDisk { target, by_ms },
    "full-disk" [target] => FullDisk { target },
    "program" [target "version" version] => Program { target, version },
    "source-crash" [] => SourceCrash,
    "source-cut" [moment] => SourceCut { moment },
    "source-wall" [target] => SourceWall { target },
    "rotate" [] => Rotate,
    "transaction" [bytes] => Transaction { bytes },
    "set-source" [] => SetSource,
    "members" [changes] => Members { changes },
    "purge" ["keep" keep] => Purge { keep },
    "hand-over" [] => TransferLeadership,
    "recover" [target] => Recover { target },
    "replica-cut" [replica moment] => ReplicaCut { replica, moment },
    "replica-lost" [replica] => ReplicaLost { replica },
    "replica-fresh" [replica] => ReplicaFresh { replica },
    "replica-hole" [replica] => ReplicaHole { replica },
    "replica-slow" [replica "by" by_ms] => ReplicaSlow { replica, by_ms },
    else Hardware(Hardware),
    else Misbehavior(Misbehavior),
    else Upstream(Upstream),
    else Workload(WorkloadFault),
}

syntax! {
    Target, "target";
    "node" [id] => Node(id),
    "leader" [] => Leader,
    "follower" [] => Follower,
    "involved" [] => Involved,
}

syntax! {
    Moment, "moment";
    "now" [] => Now,
    "syncing" [] => Syncing,
    "effects" [count] => Effects(count),
    "inside" [] => Inside,
    "starting" [] => Starting,
}

syntax! {
    IndexLoss, "state of the index";
    "all-kept" [] => AllKept,
    "kept" [] => Kept,
    "suffix" [] => Suffix,
    "lost" [] => Lost,
}

syntax! {
    Sides, "direction";
    "both" [] => Both,
    "in" [] => In,
    "out" [] => Out,
}

syntax! {
    Change, "membership change";
    "add" [] => Add,
    "add-voter" [] => AddVoter,
    "promote" [] => Promote,
    "demote" [] => Demote,
    "remove" [] => Remove,
    "update" [] => Update,
}
