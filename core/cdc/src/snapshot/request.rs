//! Defines what a snapshot asks of its readers, and their replies.

use std::sync::Arc;

use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_schema::Name;

use super::{Chunk, Layout, Target};

/// A snapshot has this many [readers](super::Reader), each with at most one connection.
pub const READERS_MAX: usize = 3;

#[derive(Debug)]
pub struct Request {
    /// The index of the reader that must execute it. That reader is idle.
    pub reader: usize,
    /// The server must have applied these transactions first.
    pub floor: GtidSet,
    pub target: Arc<Target>,
    pub read: Read,
    /// How long to wait first, after a failure.
    pub pause_ms: u64,
    /// Whether live changes wait for the reply.
    pub is_urgent: bool,
}

#[derive(Debug)]
pub enum Read {
    /// Find what would end the snapshot, before it starts. It is not retried, and tolerates lag.
    Check,
    /// List the tables, starting at this one.
    Tables(Option<Name>),
    Layout(Name),
    Select(Select),
    /// Continue the reader's scan.
    Fetch {
        limit: u64,
    },
}

/// A statement that reads rows within the key range of its [`Target`].
#[derive(Clone, Debug)]
pub struct Select {
    pub table: Name,
    pub columns: Vec<String>,
    pub has_key: bool,
    /// The rows follow this key or start of a key, in the text protocol. Empty at the table's start.
    pub after: Vec<Vec<u8>>,
    /// The highest value of the key's first column.
    pub until: Option<i128>,
    /// The most rows in the chunk.
    pub limit: u64,
    /// A scan selects the whole table in any order. The rest of its result is fetched later.
    pub is_scan: bool,
    pub sql: String,
}

#[derive(Debug)]
pub struct Reply {
    pub watermarks: Watermarks,
    pub found: Found,
}

/// The state of the server that a read has seen.
#[derive(Clone, Debug, Default)]
pub struct Watermarks {
    /// It reflects at least these transactions.
    pub low: GtidSet,
    /// It reflects at most these.
    pub high: GtidSet,
    /// The node's newest transaction, by which the stream has passed `high`.
    pub scn: Scn,
}

#[derive(Debug)]
pub enum Found {
    Tables(Vec<Name>),
    Layout(Box<Layout>),
    Chunk(Chunk),
    /// The table does not exist.
    NoTable,
    /// The statement does not fit the table any more.
    Outdated,
    /// The scan cannot continue, for this reason.
    Interrupted(String),
}

/// Why a read is being retried.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delay {
    pub text: String,
    /// Whether the server works, but lacks the floor.
    pub is_lag: bool,
}
