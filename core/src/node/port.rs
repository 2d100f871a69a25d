//! The ports of [`Node`](super::Node): what comes in, what goes out.
//!
//! `Node` is driven by one thread: `step(Input)`, then `poll()` until `None`. Effects are carried
//! out in the order in which they come out. None of them blocks the node; answers come back as inputs.

mod admin;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::admin::{AdminEffect, AdminInput};
pub use super::failover::order::{Order, Outcome};
use super::members::Members;
use super::raft::peer::Envelope;
pub use super::readers::find::Sought;
use super::state::catalog::{SourceDefinition, SourceFacts, SourceVariables};
use super::state::index::{BinlogFile, Checkpoint, IndexOp, Row};
use crate::accounts::AllAccounts;
use crate::gtid::GtidSet;
use crate::log::{Chore, Done, Settled};
use crate::planted::{Bug, planted};
pub use crate::replica::DumpRequest;
pub use crate::source::{Failure, StoredFile};
use crate::types::{Coordinate, Epoch, Index, NodeId, ReplicaId, SegmentId, Slice, Span};
use crate::version::Version;

/// What a shell tells the node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Input {
    /// [`TICK_MS`](crate::types::TICK_MS) milliseconds have passed.
    Tick,
    /// From another node.
    Peer(PeerInput),
    /// From the connection to the source.
    Source(SourceInput),
    /// From a client connection that asked for a dump.
    Replica(ReplicaInput),
    /// From the disk.
    Disk(DiskInput),
    /// From the operator.
    Admin(AdminInput),
    /// The machine's clock says so many seconds since 1970; told now and then. The age of binlog is judged by
    /// it, and nothing else.
    Clock(u64),
    /// The process stood still for longer than its ticks say. Comes before the next tick.
    Woken,
}

/// From another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant)] // nearly all are the large one
pub enum PeerInput {
    /// A message; it may be lost, late, doubled or out of order, but not altered.
    Message(Envelope),
    /// Messages to this peer are being dropped (no connection, full queue, payload not readable).
    Unreachable(NodeId),
    /// Somebody says to be a node that it is not: who, and what shows it. Nothing else of it was heard.
    Impostor(String),
}

impl PeerInput {
    /// What comes over a connection of node `of`, which has shown who it is: what it says counts for it
    /// alone.
    pub fn over_connection_of(of: NodeId, envelope: Envelope) -> PeerInput {
        let says = envelope.from;
        match says == of || planted(Bug::ImpostorHeard) {
            true => PeerInput::Message(envelope),
            false => PeerInput::Impostor(format!("node {of} sends messages of node {says}")),
        }
    }
}

/// From the connection to the source. Inputs of an epoch that is not the running one are ignored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SourceInput {
    /// Logged in, and these are the source's facts; waits for [`SourceEffect::Dump`].
    Established {
        /// The connection.
        epoch: Epoch,
        /// What the source says of itself.
        facts: SourceFacts,
    },
    /// What the source says of itself in the middle of the stream.
    Looked {
        /// The connection.
        epoch: Epoch,
        /// Its facts.
        facts: SourceFacts,
    },
    /// A chunk (see [`crate::chunk`]) to be stored.
    Chunk {
        /// The connection.
        epoch: Epoch,
        /// Number of the chunk in this connection, from 0, without gap.
        seq: u64,
        /// The encoded chunk.
        body: Bytes,
    },
    /// Whether the source waits for an acknowledgement changes, with the transaction whose chunk comes next.
    Waits {
        /// The connection.
        epoch: Epoch,
        /// Whether it does.
        waits: bool,
    },
    /// The source begins to send what [`SourceEffect::Dump`] asked for.
    Begun {
        /// The connection.
        epoch: Epoch,
    },
    /// The connection ended, or never came to be; the node connects again after a pause.
    Failed {
        /// The connection.
        epoch: Epoch,
        /// Why.
        failure: Failure,
    },
    /// A server has done what it was told, or not.
    Obeyed {
        /// The order.
        number: u64,
        /// Error: why it was not done.
        result: Result<Outcome, String>,
    },
}

/// What the shell does with the source.
#[derive(Clone, Debug, Serialize)]
pub enum SourceEffect {
    /// Open a connection (ending any other): log in, ask for the facts, answer `Established`.
    Connect {
        /// The connection's number, for all its inputs.
        epoch: Epoch,
        /// Where to.
        definition: SourceDefinition,
    },
    /// Ask for all but these GTIDs (COM_BINLOG_DUMP_GTID).
    Dump {
        /// The connection.
        epoch: Epoch,
        /// The GTIDs not to be sent.
        executed: GtidSet,
        /// Those of them that the store lacks: the source has purged them, if they ever were in its binlog.
        doubtful: GtidSet,
        /// Where the store's binlog ends; None when it has none yet.
        stored: Option<StoredFile>,
    },
    /// All chunks up to and with `seq` are committed: acknowledge, go on filling.
    Committed {
        /// The connection.
        epoch: Epoch,
        /// The last committed chunk.
        seq: u64,
    },
    /// Ask the source, on a connection of its own, what it says of itself now; answer `Looked`, or nothing.
    Look {
        /// The running connection.
        epoch: Epoch,
        /// Where to.
        definition: SourceDefinition,
    },
    /// End the connection.
    Disconnect {
        /// The connection.
        epoch: Epoch,
    },
    /// Have a server do something, on a connection of its own; answer `Obeyed`.
    Order {
        /// For the answer.
        number: u64,
        /// Where to.
        definition: SourceDefinition,
        /// What.
        order: Order,
    },
}

/// From a client connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ReplicaInput {
    /// Start a dump. The node answers with `Send`s, or `Refuse`.
    Dump {
        /// The connection.
        replica: ReplicaId,
        /// What it wants.
        request: DumpRequest,
    },
    /// So many bytes of what was sent have left for the socket.
    Drained {
        /// The connection.
        replica: ReplicaId,
        /// Bytes of events (heads and bodies).
        bytes: u64,
    },
    /// The connection is gone.
    Closed {
        /// The connection.
        replica: ReplicaId,
    },
    /// A semi-synchronous replica has everything up to a place. Nothing waits for that; the status says it.
    Acknowledged {
        /// The connection.
        replica: ReplicaId,
        /// The place, as the replica says.
        at: Coordinate,
    },
}

/// Events to a client.
#[derive(Clone, Debug, Serialize)]
pub enum ReplicaEffect {
    /// Frame and send these events, in this order: `head` (whole events made by the node), then
    /// the stored bytes of `body` (whole events, or a piece of one that the next `body` goes on with;
    /// never cut inside an event's 19-byte header).
    Send {
        /// The connection.
        replica: ReplicaId,
        /// Whole events, one after the other; may be empty.
        head: Bytes,
        /// Stored events.
        body: Option<Slice>,
        /// Whether that is all there is: the client waits for the next commit then. Without events it says
        /// so of those before.
        is_all: bool,
    },
    /// Send this error, then close.
    Refuse {
        /// The connection.
        replica: ReplicaId,
        /// MySQL's error number.
        code: u16,
        /// MySQL's SQL state.
        state: &'static str,
        /// The text.
        text: String,
    },
    /// Send what was given, then EOF, then close (end of a non-blocking dump).
    Eof {
        /// The connection.
        replica: ReplicaId,
    },
    /// Close without a word; the node is no longer current.
    Close {
        /// The connection.
        replica: ReplicaId,
    },
}

/// To the disk.
#[derive(Clone, Debug, Serialize)]
pub enum DiskEffect {
    /// Make a segment file of this length, preallocated. Comes before the first write to it.
    Create {
        /// The file.
        segment: SegmentId,
        /// Its length in bytes.
        len: u64,
    },
    /// Write the parts one after the other at `offset`; when `sync`, make this and all earlier
    /// writes durable (also in earlier segments) and answer `Written`. The bytes must be readable
    /// by `Span` from now on.
    Write {
        /// Grows with every write.
        seq: u64,
        /// The file.
        segment: SegmentId,
        /// Where.
        offset: u64,
        /// What; records, each a header part and a body part (which may be missing).
        parts: Vec<Bytes>,
        /// Whether an answer is wanted.
        sync: bool,
    },
    /// Delete all segment files before this one; not synced, some may come back after a crash. What was
    /// to be sent from them is dropped.
    Forget {
        /// The first one that stays.
        before: SegmentId,
    },
    /// Put these into the index, atomically, not synced.
    Index(Vec<IndexOp>),
    /// Answer with the index's rows `from..to`, as many as fit, at least one if there is one.
    ReadRows {
        /// For the answer.
        token: u64,
        /// First index.
        from: Index,
        /// One past the last.
        to: Index,
        /// At most so many rows.
        rows_max: usize,
    },
    /// Answer with the last checkpoint at or before `at`.
    ReadCheckpoint {
        /// For the answer.
        token: u64,
        /// Where to look back from.
        at: Index,
    },
    /// Answer with the last checkpoint of the entries `from..to` whose executed set lies in `has`, see
    /// [`last_within`](super::state::search::last_within).
    FindCheckpoint {
        /// For the answer.
        token: u64,
        /// What a replica has.
        has: GtidSet,
        /// First index.
        from: Index,
        /// One past the last.
        to: Index,
    },
    /// Answer with the last binlog file that starts at or before `at`.
    ReadFile {
        /// For the answer.
        token: u64,
        /// Where to look back from.
        at: Index,
    },
    /// Answer with the first binlog files that start at or after `from`, in their order.
    ReadFiles {
        /// For the answer.
        token: u64,
        /// Where to look from.
        from: Index,
        /// At most so many.
        files_max: usize,
    },
    /// Answer with the bytes of this record's body.
    ReadBody {
        /// For the answer.
        token: u64,
        /// The record.
        span: Span,
    },
    /// Carry this out when the index has all earlier puts, and answer `Done`.
    Chore(Box<(Chore, Settled)>),
}

/// From the disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DiskInput {
    /// All writes up to `seq` are durable.
    Written {
        /// The last one.
        seq: u64,
    },
    /// The disk is full (writes are retried by the shell until there is space) or no longer full.
    Full(bool),
    /// The log cannot be written: the node neither votes nor serves any more.
    Damaged {
        /// Segment, offset, what was found.
        text: String,
    },
    /// Answer to `ReadRows`.
    Rows {
        /// Of the question.
        token: u64,
        /// In the order of their indexes.
        rows: Vec<Row>,
    },
    /// Answer to `ReadCheckpoint` and `FindCheckpoint`.
    Checkpoint {
        /// Of the question.
        token: u64,
        /// None: there is none.
        checkpoint: Option<Box<Checkpoint>>,
    },
    /// Answer to `ReadFile`.
    File {
        /// Of the question.
        token: u64,
        /// None: there is none at or before.
        file: Option<BinlogFile>,
    },
    /// Answer to `ReadFiles`.
    Files {
        /// Of the question.
        token: u64,
        /// In the order of the log; fewer than asked for: there are no more.
        files: Vec<BinlogFile>,
    },
    /// Answer to `ReadBody`.
    Body {
        /// Of the question.
        token: u64,
        /// The body.
        body: Bytes,
    },
    /// So many bytes can still be written; told now and then.
    Free(u64),
    /// A body that somebody wanted does not match its checksum, or cannot be read.
    Unreadable {
        /// The body.
        span: Span,
        /// Segment, offset, what was found.
        text: String,
    },
    /// The index failed, for this reason. It drops puts and questions until a chore has made it anew.
    IndexFailed(String),
    /// So many bytes wait for the index; told while they are many, and once after that.
    Unindexed(usize),
    /// Answer to `Chore`.
    Done(Done),
}

/// Whether client connections are served now. Told whenever it changes, first right after start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Serving {
    /// Yes; greet with this version string, and answer `@@global.binlog_checksum` with this.
    Yes {
        /// The source's version string.
        version: String,
        /// `CRC32` or `NONE`.
        binlog_checksum: String,
        /// How the source writes its binlog.
        variables: SourceVariables,
    },
    /// No: refuse new connections with this text, instead of the handshake's OK.
    No {
        /// Why.
        text: String,
    },
}

/// What the shell must do.
#[derive(Clone, Debug, Serialize)]
pub enum Effect {
    /// Send to another node; may be dropped when its queue is full (then say `Unreachable`).
    /// Entries without data are filled in from their span by the shell, see [`Envelope`].
    Peer(Envelope),
    /// For the connection to the source.
    Source(SourceEffect),
    /// For a client connection.
    Replica(ReplicaEffect),
    /// For the disk.
    Disk(DiskEffect),
    /// For the operator.
    Admin(AdminEffect),
    /// Serving of clients begins or ends.
    Serving(Serving),
    /// Who belongs to the cluster, as far as known. Told whenever it changes, first right after start.
    Members(Members),
    /// Which version the cluster speaks. Told whenever it changes, first right after start.
    Speaks(Version),
    /// The accounts of the log. Told whenever they change, first right after start unless there are none.
    Accounts(AllAccounts),
}
