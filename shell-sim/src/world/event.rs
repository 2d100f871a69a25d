//! Defines the simulation's events.

use bytes::Bytes;
use kingbus_base::types::{Epoch, ReplicaId, Span};
use kingbus_log::Done;
use kingbus_node::io::{DiskEffect, Input, SourceInput};

use super::archiver::Task;

/// A simulation event. Node indexes are zero-based. `life` is the node's incarnation; events for an
/// earlier one are dropped.
#[derive(Debug)]
pub enum Event {
    /// A node's clock ticks.
    Tick { node: usize, life: u64 },
    /// A frame from a node arrives at another.
    Frame {
        from: usize,
        to: usize,
        frame: Bytes,
        connection: u64,
        copy: bool,
    },
    /// A node learns that messages to another are lost.
    Unreachable { node: usize, life: u64, peer: usize },
    /// A task of a node's archiver takes its next step.
    Archiver { node: usize, life: u64, task: Task },
    /// An `fdatasync` completes.
    Synced { node: usize, life: u64 },
    /// A disk read request completes.
    Answer {
        node: usize,
        life: u64,
        question: DiskEffect,
    },
    /// A maintenance job completes.
    Done {
        node: usize,
        life: u64,
        done: Box<Done>,
    },
    /// A node learns that a body cannot be read.
    BodyUnreadable {
        node: usize,
        life: u64,
        span: Span,
        text: String,
    },
    /// An operator restarts a node with a corrupt disk.
    Restart { node: usize, life: u64 },
    /// A node crashes.
    Crash {
        node: usize,
        life: u64,
        fault: usize,
    },
    /// A node starts.
    Start { node: usize },
    /// A login to the source succeeds, or finds the source unreachable.
    SourceLogin {
        node: usize,
        life: u64,
        epoch: Epoch,
    },
    /// The source answers on a second connection.
    SourceLook {
        node: usize,
        life: u64,
        epoch: Epoch,
        source: u64,
    },
    /// Events of the source arrive at a node.
    SourceRead {
        node: usize,
        life: u64,
        epoch: Epoch,
    },
    /// An acknowledgement arrives at the source, unless its connection, `over`, breaks first.
    SourceAck {
        history: usize,
        before: usize,
        by_itself: bool,
        over: Option<(usize, Epoch)>,
    },
    /// The source refuses a node's dump request.
    SourceRefuses {
        node: usize,
        life: u64,
        epoch: Epoch,
        error: &'static str,
    },
    /// A node learns that its connection to the source is gone.
    SourceLost {
        node: usize,
        life: u64,
        epoch: Epoch,
    },
    /// An input arrives at a node.
    Input {
        node: usize,
        life: u64,
        input: Box<Input>,
    },
    /// An input from a closed source connection arrives at a node.
    Late {
        node: usize,
        life: u64,
        input: Box<SourceInput>,
    },
    /// The operator attempts a membership change.
    MemberChangeAttempt,
    /// A client of the source commits.
    Commit,
    /// The source restarts.
    SourceUp,
    /// A node's lease session sends or continues a statement.
    Lease {
        node: usize,
        life: u64,
        epoch: Epoch,
    },
    /// The rival's lease session does.
    Rival,
    /// A replica connects to a node.
    ReplicaConnect { replica: usize },
    /// A replica's request arrives at a node.
    ReplicaDump { replica: usize, conn: u64 },
    /// Bytes arrive at a replica.
    ReplicaBytes {
        replica: usize,
        conn: u64,
        bytes: Bytes,
    },
    /// The node's end of a connection has closed.
    ReplicaEnd {
        replica: usize,
        conn: u64,
        why: &'static str,
    },
    /// Bytes for a replica have drained from a node's send buffer.
    Drained {
        node: usize,
        life: u64,
        id: ReplicaId,
        bytes: u64,
    },
    /// A node learns that a replica is gone.
    ReplicaGone {
        node: usize,
        life: u64,
        id: ReplicaId,
    },
    /// The operator checks for pending work.
    Operator,
    /// Polls every node's status, times out idle connections, and checks for convergence.
    Watch,
    /// A fault starts.
    Fault(usize),
    /// A fault ends.
    FaultOver {
        fault: usize,
        node: usize,
        peer: usize,
    },
    /// All faults are over.
    Heal,
}

impl Event {
    /// Returns the node that must not be paused for this event to be delivered.
    pub fn node(&self) -> Option<usize> {
        match self {
            Event::Tick { node, .. }
            | Event::Unreachable { node, .. }
            | Event::Synced { node, .. }
            | Event::Archiver { node, .. }
            | Event::Input { node, .. }
            | Event::Late { node, .. }
            | Event::Answer { node, .. }
            | Event::BodyUnreadable { node, .. }
            | Event::Done { node, .. }
            | Event::SourceLogin { node, .. }
            | Event::Lease { node, .. }
            | Event::SourceLook { node, .. }
            | Event::SourceRead { node, .. }
            | Event::SourceLost { node, .. }
            | Event::SourceRefuses { node, .. }
            | Event::Drained { node, .. }
            | Event::ReplicaGone { node, .. } => Some(*node),
            Event::Frame { to, .. } => Some(*to),
            Event::Crash { .. }
            | Event::Restart { .. }
            | Event::Start { .. }
            | Event::SourceAck { .. }
            | Event::Commit
            | Event::SourceUp
            | Event::Rival
            | Event::ReplicaConnect { .. }
            | Event::ReplicaDump { .. }
            | Event::ReplicaBytes { .. }
            | Event::ReplicaEnd { .. }
            | Event::Operator
            | Event::MemberChangeAttempt
            | Event::Watch
            | Event::Fault(_)
            | Event::FaultOver { .. }
            | Event::Heal => None,
        }
    }
}
