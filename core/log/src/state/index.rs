//! Defines the records of the index, which describe the log's entries and their locations. The
//! shell stores the index, and writes to it are never awaited. [`crate::Recovery`] rebuilds it from
//! the segments, the first of which starts with the preceding state (the `Base`).
//!
//! Rows and files are stored exactly as defined here. To add a field, give the type a versioned
//! format in `stored`.

use kingbus_base::types::{Epoch, Index, SegmentId, Span, Term};
use kingbus_base::version::{Unreadable, Version};
use kingbus_binlog::event::FileFingerprint;
use kingbus_binlog::gtid::GtidSet;
use serde::{Deserialize, Serialize};

use super::applied::Applied;
use super::commit_times::CommitTimes;
use super::stored::{self, v1, v2};
use crate::chunk::Part;

/// The index record of one applied entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The entry's log index.
    pub index: Index,
    /// The entry's term.
    pub term: Term,
    /// The location of the entry's body.
    pub span: Span,
    pub content: Content,
}

impl Row {
    /// Returns the entry's chunk if it is part of the stream.
    pub fn chunk(&self) -> Option<&ChunkRow> {
        match &self.content {
            Content::Chunk(chunk) if !chunk.void => Some(chunk),
            Content::Chunk(_) | Content::Empty | Content::Command | Content::Members => None,
        }
    }
}

/// The type of an entry's content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// A new leader's empty entry.
    Empty,
    /// A catalog command.
    Command,
    /// A membership change.
    Members,
    /// A binlog chunk.
    Chunk(ChunkRow),
}

/// The index record of a chunk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkRow {
    /// Whole transactions, or a part of one.
    pub part: Part,
    /// Whether the chunk was rejected and is not part of the stream, for example because it repeats
    /// GTIDs or continues no open transaction.
    pub void: bool,
    /// Whether it starts with the header of a binlog file.
    pub begins_file: bool,
    /// The connection that delivered it.
    pub epoch: Epoch,
    /// Ordinal of its binlog file.
    pub file_ordinal: u64,
    /// Position of its first byte in that file.
    pub start_position: u64,
    /// One past its last byte.
    pub end_position: u64,
    /// Offset of the events in the entry's body.
    pub events_from: u32,
    /// One past the last byte of the events.
    pub events_to: u32,
    /// The GTIDs in the chunk. For a partial transaction, that transaction's GTID.
    pub gtids: GtidSet,
    /// First and last commit time in Unix microseconds, or 0 if unknown.
    pub commits: (u64, u64),
    /// Whether its last event is the ROTATE that ends a file.
    pub rotates: bool,
}

/// A stored binlog file with its size and contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedFile {
    /// The file's index record.
    pub file: BinlogFile,
    /// Size of the file in bytes, as far as it is stored.
    pub bytes: u64,
    /// The transactions in it.
    pub gtids: GtidSet,
    /// Commit time of the last transaction in Unix microseconds, or null if unknown.
    pub last_commit_us: Option<u64>,
    /// The range of its commit times. Absent if it began before cluster version 3.
    pub commit_times: Option<CommitTimes>,
}

/// The index record of one of the source's binlog files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinlogFile {
    /// Increases by one with each file.
    pub ordinal: u64,
    /// The file's name in the cluster.
    pub name: String,
    /// The amount added to the source's file number to form that name.
    pub raise: u64,
    /// The entry that starts the file. Its first events are the format description and
    /// PREVIOUS_GTIDS.
    pub first: Index,
    /// The location of that entry's body.
    pub span: Span,
    /// Offset of the events in that body.
    pub events_from: u32,
    /// Length of the format description event, in bytes.
    pub format_len: u32,
    /// Length of the file's header: format description and PREVIOUS_GTIDS, in bytes.
    pub header_len: u32,
    /// Distinguishes the file from others with the same name.
    pub mark: FileFingerprint,
    /// Whether its events carry a CRC32.
    pub checksum: bool,
    /// Bytes of all entries before it.
    pub log_bytes: u64,
}

impl BinlogFile {
    /// Returns the format description and PREVIOUS_GTIDS events from the body of the file's first
    /// entry.
    pub fn header_in<'a>(&self, body: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let from = self.events_from as usize;
        let header = &body[from..from + self.header_len as usize];
        header.split_at(self.format_len as usize)
    }
}

/// The state after an entry, from which reading the log can resume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// State after entry `applied.index`.
    pub applied: Applied,
    /// The earliest segment that can contain records of later entries.
    pub segment: SegmentId,
    /// Offset in that segment.
    pub offset: u64,
    /// First index of each term up to the checkpoint, ascending.
    pub terms: Vec<(Index, Term)>,
}

impl Checkpoint {
    /// Returns the term of the checkpoint's entry, or 0 before the first entry.
    pub fn term(&self) -> Term {
        let terms = self.terms.iter().rev();
        let mut upto = terms.filter(|(first, _)| *first <= self.applied.index);
        upto.next().map_or(Term(0), |(_, term)| *term)
    }
}

/// A write to the index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum IndexOp {
    /// Insert with key `row.index`.
    Row(Row),
    /// Insert with key `file.first`.
    File(BinlogFile),
    /// Insert with key `checkpoint.applied.index`.
    Checkpoint(Box<Checkpoint>),
    /// Delete the rows, files and checkpoints before this entry, except the checkpoint immediately
    /// before it.
    Forget(Index),
}

impl IndexOp {
    /// Estimates the memory usage. Only the GTID sets can be large.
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

/// Memory used by one interval of a GTID set, if every interval has its own server UUID.
const INTERVAL_BYTES: usize = 256;

/// The prefix byte of a row, a file, or a version 1 checkpoint.
const FIRST: u8 = 2;

macro_rules! stored_as_it_is {
    ($name:ident, $what:literal) => {
        impl $name {
            /// Encodes the record for the index: a version byte, then postcard.
            pub fn encode(&self) -> Vec<u8> {
                stored::encode(&[FIRST], self)
            }

            /// Decodes the output of [`encode`](Self::encode).
            pub fn decode(bytes: &[u8]) -> Result<$name, Unreadable> {
                let (_, body) = stored::version($what, bytes, FIRST, Version::default())?;
                stored::decode(body)
            }
        }
    };
}

stored_as_it_is!(Row, "an index row");
stored_as_it_is!(BinlogFile, "a binlog file in the index");

impl Checkpoint {
    /// Encodes the checkpoint for the index: a version byte, then postcard.
    pub fn encode(&self) -> Vec<u8> {
        stored::encode_state(FIRST, &v2::Checkpoint::from(self), &self.applied)
    }

    /// Decodes the output of [`encode`](Self::encode) of any version.
    pub fn decode(bytes: &[u8]) -> Result<Checkpoint, Unreadable> {
        stored::decode_state("an index checkpoint", bytes, FIRST, Version::LAST)
    }
}

impl stored::State for Checkpoint {
    type V1 = v1::Checkpoint;
    type V2 = v2::Checkpoint;

    fn applied_mut(&mut self) -> Option<&mut Applied> {
        Some(&mut self.applied)
    }
}
