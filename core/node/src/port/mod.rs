//! The ports of [`Node`](super::Node): what comes in, what goes out.
//!
//! `Node` is driven by one thread: `step(Input)`, then `poll()` until `None`. Effects are carried
//! out in the order in which they come out. None of them blocks the node; answers come back as inputs.

mod admin;

use bytes::Bytes;
use kingbus_api::dump::DumpRequest;
use kingbus_api::facts::{SourceFacts, SourceVariables};
use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{Coordinate, Epoch, NodeId, ReplicaId, Slice, Span};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;
pub use kingbus_log::DiskEffect;
use kingbus_log::Done;
use kingbus_log::members::Members;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::index::{BinlogFile, Checkpoint, Row};
use kingbus_protocol::accounts::AllAccounts;
pub use kingbus_source::{Failure, StoredFile};
use serde::{Deserialize, Serialize};

pub use self::admin::{AdminEffect, AdminInput, ListedFile};
pub use super::failover::order::{Order, Outcome};
use super::raft::peer::Envelope;

/// What a shell tells the node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Input {
    /// [`TICK_MS`](kingbus_base::types::TICK_MS) milliseconds have passed.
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
    /// A chunk (see [`kingbus_log::chunk`]) to be stored.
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
