//! The index: what the log's entries are and where they lie. Held by the shell, never waited for, rebuilt
//! by [`crate::Recovery`] from the segments, the first of which begins with the state before it
//! (`base.rs`).
//!
//! Rows and files are stored as they are here: one that needs another field becomes a type of its own in
//! `stored`.

use kingbus_base::types::{Epoch, Index, SegmentId, Span, Term};
use kingbus_base::version::{Unreadable, Version};
use kingbus_binlog::event::FileMark;
use kingbus_binlog::gtid::GtidSet;
use serde::{Deserialize, Serialize};

use super::applied::Applied;
use super::stored::{self, first, second};
use crate::chunk::Part;

/// One applied entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// Its place in the log.
    pub index: Index,
    /// Its term.
    pub term: Term,
    /// Its body.
    pub span: Span,
    /// What it carries.
    pub content: Content,
}

impl Row {
    /// Its binlog, if that is part of the stream.
    pub fn chunk(&self) -> Option<&ChunkRow> {
        match &self.content {
            Content::Chunk(chunk) if !chunk.void => Some(chunk),
            Content::Chunk(_) | Content::Empty | Content::Command | Content::Members => None,
        }
    }
}

/// What an entry carries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Nothing: the first entry of a leader.
    Empty,
    /// A catalog command.
    Command,
    /// A change of the members.
    Members,
    /// Binlog.
    Chunk(ChunkRow),
}

/// What the index says of a chunk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkRow {
    /// Whole transactions, or a part of one.
    pub part: Part,
    /// Not part of the stream: its GTIDs were in the log before, or it continues nothing.
    pub void: bool,
    /// Begins with the header of a binlog file.
    pub begins_file: bool,
    /// The connection that brought it.
    pub epoch: Epoch,
    /// The binlog file.
    pub file_ordinal: u64,
    /// Position of its first byte in that file.
    pub start_position: u64,
    /// One past its last byte.
    pub end_position: u64,
    /// Range of the events in the entry's body.
    pub events_from: u32,
    /// One past the last byte of the events.
    pub events_to: u32,
    /// The GTIDs in it; of a part: the transaction's.
    pub gtids: GtidSet,
    /// First and last commit, microseconds since 1970, 0 where unknown.
    pub commits: (u64, u64),
    /// Its last event is the ROTATE at the end of a file.
    pub rotates: bool,
}

/// A binlog file of the source, as far as the store has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinlogFile {
    /// Grows by one with each file.
    pub ordinal: u64,
    /// Its name in the store.
    pub name: String,
    /// How far the number in it is above the one that the source gave.
    pub raise: u64,
    /// The entry that begins it; its first events are the format description and PREVIOUS_GTIDS.
    pub first: Index,
    /// That entry's body.
    pub span: Span,
    /// Where the events begin in it.
    pub events_from: u32,
    /// Length of the format description event, in bytes.
    pub format_len: u32,
    /// Length of the file's header: format description and PREVIOUS_GTIDS, in bytes.
    pub header_len: u32,
    /// What tells it from another one of the same name.
    pub mark: FileMark,
    /// Whether its events carry a CRC32.
    pub checksum: bool,
    /// Bytes of all entries before it.
    pub log_bytes: u64,
}

impl BinlogFile {
    /// Format description and PREVIOUS_GTIDS, in the body of the entry that begins the file.
    pub fn header_in<'a>(&self, body: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let from = self.events_from as usize;
        let header = &body[from..from + self.header_len as usize];
        header.split_at(self.format_len as usize)
    }
}

/// The state after an entry, from which the log can be read on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// State after entry `applied.index`.
    pub applied: Applied,
    /// Where the records of later entries begin at the earliest.
    pub segment: SegmentId,
    /// Offset in that segment.
    pub offset: u64,
    /// First index of each term in the log up to there, ascending.
    pub terms: Vec<(Index, Term)>,
}

impl Checkpoint {
    /// Term of the entry it is after; 0 before the first.
    pub fn term(&self) -> Term {
        let terms = self.terms.iter().rev();
        let mut upto = terms.filter(|(first, _)| *first <= self.applied.index);
        upto.next().map_or(Term(0), |(_, term)| *term)
    }
}

/// One change of the index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum IndexOp {
    /// Put by `row.index`.
    Row(Row),
    /// Put by `file.first`.
    File(BinlogFile),
    /// Put by `checkpoint.applied.index`.
    Checkpoint(Box<Checkpoint>),
    /// Delete what is of entries before this one: rows, files, and the checkpoints before the one
    /// directly before it.
    Forget(Index),
}

impl IndexOp {
    /// About how much memory it takes. What has no small bound in it is its sets of GTIDs.
    pub fn bytes(&self) -> usize {
        let of = |set: &GtidSet| set.intervals() * INTERVAL_BYTES;
        let held = match self {
            IndexOp::Row(row) => row.chunk().map_or(0, |chunk| of(&chunk.gtids)),
            IndexOp::File(file) => file.name.len(),
            IndexOp::Checkpoint(checkpoint) => {
                let of = |state: &Applied| {
                    size_of::<Checkpoint>()
                        + of(&state.executed)
                        + of(&state.purged)
                        + of(&state.skipped)
                };
                let base = checkpoint
                    .applied
                    .base
                    .as_ref()
                    .map_or(0, |base| of(&base.applied));
                of(&checkpoint.applied) + base + size_of_val(&checkpoint.terms[..])
            }
            IndexOp::Forget(_) => 0,
        };
        size_of::<IndexOp>() + held
    }
}

/// Memory of an interval in a set of GTIDs, where each has a server's UUID of its own.
const INTERVAL_BYTES: usize = 256;

/// What stands before a row or a file, and before a checkpoint of version 1.
const FIRST: u8 = 2;

macro_rules! stored_as_it_is {
    ($name:ident, $what:literal) => {
        impl $name {
            /// For the index: a byte for the version, then postcard.
            pub fn encode(&self) -> Vec<u8> {
                stored::encode(&[FIRST], self)
            }

            /// Reads what [`encode`](Self::encode) made.
            pub fn decode(bytes: &[u8]) -> Result<$name, Unreadable> {
                let (_, body) = stored::version($what, bytes, FIRST, Version::FIRST)?;
                stored::decode(body)
            }
        }
    };
}

stored_as_it_is!(Row, "a row of the index");
stored_as_it_is!(BinlogFile, "a file of the index");

impl Checkpoint {
    /// For the index: a byte for the version that the log spoke, then postcard.
    pub fn encode(&self) -> Vec<u8> {
        match self.applied.speaks {
            Version::FIRST => stored::encode(&[FIRST], &first::Checkpoint::from(self)),
            _ => stored::encode(&[FIRST + 1], &second::Checkpoint::from(self)),
        }
    }

    /// Reads what [`encode`](Self::encode) made.
    pub fn decode(bytes: &[u8]) -> Result<Checkpoint, Unreadable> {
        match stored::version("a checkpoint of the index", bytes, FIRST, Version::LAST)? {
            (Version::FIRST, body) => stored::decode::<first::Checkpoint>(body).map(Into::into),
            (_, body) => stored::decode::<second::Checkpoint>(body).map(Into::into),
        }
    }
}
