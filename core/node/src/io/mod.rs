//! Defines the inputs and effects of [`Node`](super::Node).
//!
//! One thread drives `Node`: `step(Input)`, then `poll()` until `None`. Effects are executed in the
//! order in which they are returned. None of them blocks the node; results come back as inputs.

mod admin;
mod audit;
mod spare;

use bytes::Bytes;
use kingbus_api::dump::DumpRequest;
use kingbus_api::dump_errors::DumpError;
use kingbus_api::facts::{SourceFacts, SourceVariables};
use kingbus_base::types::{Coordinate, Epoch, NodeId, ReplicaId, Slice, Span};
use kingbus_binlog::gtid::GtidSet;
use kingbus_failover::{Task, TaskResult};
pub use kingbus_log::DiskEffect;
use kingbus_log::Done;
use kingbus_log::members::Members;
use kingbus_log::state::catalog::SourceDefinition;
pub use kingbus_log::state::index::ListedFile;
use kingbus_log::state::index::{BinlogFile, Checkpoint, Row};
use kingbus_protocol::accounts::AllAccounts;
use kingbus_source::lease::{Claim, LeaseReport};
pub use kingbus_source::{Failure, StoredFile};
use serde::{Deserialize, Serialize};

pub use self::admin::{AdminEffect, AdminInput};
pub use self::audit::{Action, is_stream_deletion};
pub use self::spare::{SpareId, SpareOrder, SpareReport, Takeover};
use crate::consensus::envelope::Envelope;
pub use crate::events::Event;
use crate::links::LinkState;
pub use crate::readers::pacing::PacedReaders;

/// An input from the shell to the node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Input {
    /// [`TICK_MS`](kingbus_base::types::TICK_MS) milliseconds have passed.
    Tick,
    /// From another node.
    Peer(PeerInput),
    /// From the source connection.
    Source(SourceInput),
    /// From a client connection that requested a dump.
    Replica(ReplicaInput),
    /// From the disk.
    Disk(DiskInput),
    /// From the operator.
    Admin(AdminInput),
    /// The wall clock in Unix seconds, reported periodically. It is used only to determine the age
    /// of binlog.
    Clock(u64),
    /// The process was suspended for longer than its ticks show. Delivered before the next tick.
    Resumed,
}

/// An input from another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant)] // nearly all are the large one
pub enum PeerInput {
    /// A message. Messages may be lost, delayed, duplicated or reordered, but not altered.
    Message(Envelope),
    /// Messages to this peer are being dropped (no connection, full queue, payload not readable).
    Unreachable(NodeId),
    /// A peer claimed to be a different node. The text says which peer and what the evidence is.
    /// Its message was dropped.
    IdentityMismatch(String),
    /// The state of a busy or congested link, every [`LINK_TICKS`](crate::links::LINK_TICKS) ticks.
    Link(LinkState),
}

impl PeerInput {
    /// Converts a message from the authenticated connection of node `of` into an input. The message
    /// is accepted only if its sender is `of`.
    pub fn over_connection_of(of: NodeId, envelope: Envelope) -> PeerInput {
        let says = envelope.from;
        match says == of {
            true => PeerInput::Message(envelope),
            false => {
                PeerInput::IdentityMismatch(format!("node {of} is sending messages as node {says}"))
            }
        }
    }
}

/// An input from the source connection. Inputs from any epoch but the current one are ignored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SourceInput {
    /// The session has logged in and queried the source's facts. It now waits for
    /// [`SourceEffect::Dump`].
    Established { epoch: Epoch, facts: SourceFacts },
    /// The result of querying the source's state during streaming.
    Probed { epoch: Epoch, facts: SourceFacts },
    /// A chunk (see [`kingbus_log::chunk`]) to be stored.
    Chunk {
        epoch: Epoch,
        /// Sequence number of the chunk within this connection, consecutive from 0.
        seq: u64,
        /// The encoded chunk.
        body: Bytes,
    },
    /// The source starts or stops waiting for acknowledgements, beginning with the transaction in
    /// the next chunk.
    Waits { epoch: Epoch, waits: bool },
    /// The source has started sending the binlog requested by [`SourceEffect::Dump`].
    Begun { epoch: Epoch },
    /// The state of this cluster's lease on the source has changed.
    Lease { epoch: Epoch, report: LeaseReport },
    /// The connection ended or could not be established. The node reconnects after a delay.
    Failed { epoch: Epoch, failure: Failure },
    /// A task is about to change something, and waits for [`SourceEffect::Permit`].
    AwaitsPermit { number: u64 },
    /// The result of [`SourceEffect::Task`].
    TaskFinished { number: u64, result: TaskResult },
    /// From a spare connection.
    Spare { id: SpareId, report: SpareReport },
    /// The result of [`SourceEffect::CheckEmpty`].
    CheckedEmpty {
        epoch: Epoch,
        empty: kingbus_source::Substitutes,
    },
}

/// An effect on the source connection.
#[derive(Clone, Debug, Serialize)]
pub enum SourceEffect {
    /// Open a connection, closing any other. Log in, obtain the lease, query the facts, and reply
    /// with `Established`.
    Connect {
        /// Identifies the connection in all of its inputs.
        epoch: Epoch,
        definition: SourceDefinition,
        claim: Claim,
        /// Replaces the login.
        takeover: Option<Takeover>,
    },
    /// Request all binlog except these GTIDs (COM_BINLOG_DUMP_GTID).
    Dump {
        epoch: Epoch,
        /// The GTIDs that the source must not send.
        executed: GtidSet,
        /// The subset that the cluster does not have. The source has purged them, if they were ever
        /// in its binlog.
        doubtful: GtidSet,
        /// The end of the stored binlog, or `None` if nothing is stored yet.
        stored: Option<StoredFile>,
    },
    /// All chunks up to and including `seq` are committed. Acknowledge them and continue reading.
    Committed {
        epoch: Epoch,
        /// The last committed chunk.
        seq: u64,
    },
    /// Query the source's current state on a separate connection. Reply with `Probed`, or with
    /// `Failed` if the epoch is 0 and the server answered with an error.
    Probe {
        /// Identifies the current dump connection.
        epoch: Epoch,
        definition: SourceDefinition,
    },
    /// Close the connection.
    Disconnect { epoch: Epoch },
    /// Run a task of the failover reconciler. Reply with `TaskFinished`.
    Task { number: u64, task: Task },
    /// Answers `AwaitsPermit`. No answer means that the permit is denied.
    Permit { number: u64, is_granted: bool },
    /// For a spare connection.
    Spare { id: SpareId, order: SpareOrder },
    /// Run a search for substitutes on a separate connection, unless one of this epoch is still running.
    /// Reply with `CheckedEmpty`, unless it fails.
    CheckEmpty {
        epoch: Epoch,
        definition: SourceDefinition,
        question: Box<kingbus_source::SubstituteQuestion>,
    },
}

/// An input from a client connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ReplicaInput {
    /// Start a dump. The node responds with `Send` effects or with `Refuse`.
    Dump {
        replica: ReplicaId,
        request: DumpRequest,
    },
    /// Some of the sent bytes have been written to the socket.
    Drained {
        replica: ReplicaId,
        /// Bytes of events (heads and bodies).
        bytes: u64,
    },
    /// The connection was closed.
    Closed { replica: ReplicaId },
    /// A semi-sync replica acknowledged a position. Nothing waits for this; it is only shown in the
    /// status.
    Acknowledged {
        replica: ReplicaId,
        /// The position that the replica reported.
        at: Coordinate,
    },
}

/// An effect on a client connection.
#[derive(Clone, Debug, Serialize)]
pub enum ReplicaEffect {
    /// Frame and send these events in order: first `head` (whole events generated by the node),
    /// then the stored bytes of `body`. A body holds whole events, or part of an event that
    /// continues in the next `body`. It is never split inside an event's 19-byte header.
    Send {
        replica: ReplicaId,
        /// Zero or more whole events, concatenated.
        head: Bytes,
        /// Stored events.
        body: Option<Slice>,
        /// Whether the client is now caught up and waits for the next commit. If there are no
        /// events, this refers to those sent earlier.
        is_all: bool,
    },
    /// Send this error, then close.
    Refuse {
        replica: ReplicaId,
        reason: DumpError,
        /// MySQL error number.
        code: u16,
        /// SQLSTATE value.
        state: &'static str,
        text: String,
    },
    /// Send the queued events, then EOF, then close (end of a non-blocking dump).
    Eof { replica: ReplicaId },
    /// Close without sending an error, because the node's data is stale or unreadable.
    Close { replica: ReplicaId },
}

/// An input from the disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DiskInput {
    /// All writes up to `seq` are durable.
    Written { seq: u64 },
    /// The disk became full, or is no longer full. The shell retries writes until there is space.
    Full(bool),
    /// The log is corrupt or cannot be written. The node stops voting and serving.
    Corrupt {
        /// The segment, the offset and the error.
        text: String,
    },
    /// Reply to `ReadRows`.
    Rows {
        token: u64,
        /// In index order.
        rows: Vec<Row>,
    },
    /// Reply to `ReadCheckpoint` and `FindCheckpoint`.
    Checkpoint {
        token: u64,
        /// `None` if no checkpoint matches.
        checkpoint: Option<Box<Checkpoint>>,
    },
    /// Reply to `ReadFile`.
    File {
        token: u64,
        /// `None` if no file starts at or before the requested index.
        file: Option<BinlogFile>,
    },
    /// Reply to `ReadFiles`.
    Files {
        token: u64,
        /// In log order. Fewer files than requested means that there are no more.
        files: Vec<BinlogFile>,
    },
    /// Reply to `ReadBody`.
    Body { token: u64, body: Bytes },
    /// Free space in bytes, reported periodically.
    Free(u64),
    /// A requested body failed its checksum or could not be read.
    Unreadable {
        span: Span,
        /// The segment, the offset and the error.
        text: String,
    },
    /// The index failed with this error. It drops writes and read requests until a job has rebuilt
    /// it.
    IndexFailed(String),
    /// Bytes waiting to be indexed. Reported while the backlog is large, and once more afterwards.
    Unindexed(usize),
    /// Reply to `Job`.
    Done(Done),
    /// The length of new segments has changed.
    SegmentBytes(u64),
}

/// Whether the node is serving clients. Reported at startup and on every change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Serving {
    /// The node is serving. Use this version string in the handshake, and this value for
    /// `@@global.binlog_checksum`.
    Yes {
        /// The source's version string.
        version: String,
        /// `CRC32` or `NONE`.
        binlog_checksum: String,
        /// The source's binlog settings.
        variables: SourceVariables,
    },
    /// The node is not serving. Refuse new connections with this error instead of the handshake's
    /// OK packet.
    No { text: String },
}

/// An effect that the shell must execute.
#[derive(Clone, Debug, Serialize)]
pub enum Effect {
    /// Send a message to another node. The shell may drop it if the queue is full, and must then
    /// report `Unreachable`. The shell fills in entries without data from their span; see
    /// [`Envelope`].
    Peer(Envelope),
    /// For the source connection.
    Source(SourceEffect),
    /// For a client connection.
    Replica(ReplicaEffect),
    /// For the disk.
    Disk(DiskEffect),
    /// For the operator.
    Admin(AdminEffect),
    /// The node starts or stops serving clients.
    Serving(Serving),
    /// The known membership. Reported at startup and on every change.
    Members(Members),
    /// The accounts stored in the log. Reported on every change, and at startup if there are any.
    Accounts(AllAccounts),
    /// The node's state has changed. The node does not depend on what the shell does with this.
    Event(Event),
}
