//! Extracts the metadata that a node keeps in memory for an entry, which is everything except the
//! payload.

use kingbus_base::checksum::crc32c;
use kingbus_base::types::{Index, Span, Term};
use kingbus_base::version::{Unreadable, Version};
use kingbus_binlog::event::{self, FileFingerprint, Header};
use kingbus_binlog::gtid::{Gtid, GtidSet};
use raft_proto::eraftpb::{Entry, EntryType};
use serde::{Deserialize, Serialize};

use super::catalog::{self, Command};
use super::commit_times::CommitTimes;
use super::index::{ChunkRow, Content, Row};
use crate::chunk::{self, Chunk, Part, Transaction};
use crate::members::Reconfiguration;

/// The number of a transaction's last bytes that identify it.
pub const TAIL_BYTES_MAX: usize = 4_096;

/// The last stored transaction, which a source resends to prove that its history is unchanged. A
/// source that lost its binlog tail may reuse the GTID, but not the commit time or the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastTransaction {
    pub gtid: Gtid,
    /// When the source committed it, in Unix microseconds; 0 before MySQL 8.0.
    pub committed_us: u64,
    /// Absent before cluster version 3.
    pub tail: Option<Tail>,
    /// Whether it spans chunks. It is then requested again only if nothing else proves continuity.
    pub is_large: bool,
}

/// A checksum of a transaction's last bytes. They include its end position, time and XID, and the
/// checksums of its last events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    pub len: u16,
    crc: u32,
}

impl Tail {
    pub fn of(bytes: &[u8]) -> Tail {
        let tail = &bytes[bytes.len().saturating_sub(TAIL_BYTES_MAX)..];
        Tail {
            len: tail.len() as u16,
            crc: crc32c(tail),
        }
    }
}

/// An entry without its payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The entry's future index row.
    pub row: Row,
    /// The entry's effect on the state, apart from the executed set.
    pub change: Change,
    /// The last transaction that ends in the entry.
    pub last: Option<LastTransaction>,
    /// The last of them that is not empty, and its commit time.
    pub last_nonempty: Option<(Gtid, u64)>,
    /// The commit times of the transactions that begin in the entry.
    pub commit_times: CommitTimes,
}

/// An entry's effect on the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// No further effect.
    None,
    /// Changes the catalog.
    Command(Box<Command>),
    /// Changes the membership.
    Members(Box<Reconfiguration>),
    /// Starts a binlog file.
    File {
        /// The file's name.
        name: String,
        /// The amount added to the source's file number.
        raise: u64,
        /// Length of the format description event.
        format_len: u32,
        /// Length of format description and PREVIOUS_GTIDS.
        header_len: u32,
        /// Distinguishes the file from others with the same name.
        mark: FileFingerprint,
        /// Whether its events carry a CRC32.
        checksum: bool,
    },
}

impl Meta {
    /// Checks that a binary whose highest supported version is `knows` can decode an entry.
    pub fn check(entry: &Entry, supported_version: Version) -> Result<(), Unreadable> {
        read_entry(entry, supported_version).map(|_| ())
    }

    /// Decodes an entry's metadata. Fails in the same cases as [`check`](Self::check).
    pub fn of(entry: &Entry, span: Span, supported_version: Version) -> Result<Meta, Unreadable> {
        let (content, change, last, last_nonempty, commit_times) =
            read_entry(entry, supported_version)?;
        let (index, term) = (Index(entry.index), Term(entry.term));
        Ok(Meta {
            row: Row {
                index,
                term,
                span,
                content,
            },
            change,
            last,
            last_nonempty,
            commit_times,
        })
    }
}

/// An entry's index content, followed by the other fields of [`Meta`].
type Read = (
    Content,
    Change,
    Option<LastTransaction>,
    Option<(Gtid, u64)>,
    CommitTimes,
);

fn without_transactions(content: Content, change: Change) -> Read {
    (content, change, None, None, CommitTimes::EMPTY)
}

fn read_entry(entry: &Entry, supported_version: Version) -> Result<Read, Unreadable> {
    match entry.entry_type {
        EntryType::EntryNormal => read_body(&entry.data, supported_version),
        EntryType::EntryConfChangeV2 => Reconfiguration::decode(&entry.data, supported_version)
            .map(|entry| without_transactions(Content::Members, Change::Members(Box::new(entry)))),
        EntryType::EntryConfChange => Err(Unreadable::Later(
            "unknown type of membership change".to_owned(),
        )),
    }
}

fn read_body(body: &[u8], supported_version: Version) -> Result<Read, Unreadable> {
    let Some(kind) = body.first() else {
        return Ok(without_transactions(Content::Empty, Change::None));
    };
    if *kind == catalog::KIND {
        let mut command = Command::decode(body, supported_version)?;
        if let Command::Schemas { new: Some(new), .. } = &mut command {
            // The history is payload, and is read from the log when needed.
            new.history = Vec::new();
        }
        return Ok(without_transactions(
            Content::Command,
            Change::Command(Box::new(command)),
        ));
    }
    if !chunk::is_chunk(body) {
        let what = format!("unknown entry type {kind}");
        return Err(Unreadable::Later(what));
    }
    let chunk = Chunk::parse(body)?;
    let events = &body[chunk.events_from as usize..chunk.events_to as usize];
    let change = match file_header(&chunk, events) {
        Some((format_len, header_len)) => Change::File {
            name: chunk.file.clone(),
            raise: chunk.raise,
            format_len,
            header_len,
            mark: file_mark(events, format_len as usize, header_len as usize),
            checksum: chunk.checksum,
        },
        None if chunk.begins_file => {
            return Err("the chunk is missing its binlog file header".into());
        }
        None => Change::None,
    };
    let ends = matches!(chunk.part, Part::Whole | Part::Last);
    let last = chunk.transactions.last().filter(|_| ends);
    let last = last.map(|last| LastTransaction {
        gtid: last.gtid,
        committed_us: last.commit_timestamp,
        tail: Some(Tail::of(
            &events[last.offset as usize..][..last.len as usize],
        )),
        is_large: chunk.part == Part::Last,
    });
    let begins = matches!(chunk.part, Part::Whole | Part::First);
    let begun = chunk.transactions.iter().filter(|_| begins);
    let times = begun.map(|one| CommitTimes::of(one.committed_us(events)));
    let times = times.fold(CommitTimes::EMPTY, CommitTimes::then);
    Ok((
        Content::Chunk(chunk_row(&chunk, events)),
        change,
        last,
        last.and_then(|_| last_nonempty(&chunk, events)),
        times,
    ))
}

fn last_nonempty(chunk: &Chunk, events: &[u8]) -> Option<(Gtid, u64)> {
    let checksum = chunk.checksum_kind();
    let mut transactions = chunk.transactions.iter();
    let found =
        transactions.rfind(|one| chunk.part != Part::Whole || !one.is_empty(events, checksum));
    found.map(|one| (one.gtid, one.commit_timestamp))
}

/// Whether the events after the last transaction end with a ROTATE.
fn rotates(chunk: &Chunk, events: &[u8]) -> bool {
    let last = chunk.transactions.last();
    let mut at = last.map_or(0, |last| (last.offset + last.len) as usize);
    let mut kind = None;
    while let Some(head) = events.get(at..).and_then(Header::parse) {
        kind = Some(head.kind);
        at += head.len as usize;
    }
    kind == Some(event::kind::ROTATE)
}

/// Returns the length of the format description event at the start of a file's first chunk, without
/// and with PREVIOUS_GTIDS.
fn file_header(chunk: &Chunk, events: &[u8]) -> Option<(u32, u32)> {
    if !chunk.begins_file {
        return None;
    }
    let format = Header::parse(events)?;
    if format.kind != event::kind::FORMAT_DESCRIPTION {
        return None;
    }
    let rest = events.get(format.len as usize..)?;
    let previous = Header::parse(rest).filter(|h| event::kind::is_previous_gtids(h.kind));
    let previous_len = previous.map_or(0, |h| h.len);
    (previous_len as usize <= rest.len()).then_some((format.len, format.len + previous_len))
}

fn file_mark(events: &[u8], format_len: usize, header_len: usize) -> FileFingerprint {
    FileFingerprint::of_format(&events[..format_len]).and_previous(&events[format_len..header_len])
}

fn chunk_row(chunk: &Chunk, events: &[u8]) -> ChunkRow {
    ChunkRow {
        part: chunk.part,
        void: false,
        begins_file: chunk.begins_file,
        epoch: chunk.epoch,
        file_ordinal: chunk.file_ordinal,
        start_position: chunk.start_position,
        end_position: chunk.end_position,
        events_from: chunk.events_from,
        events_to: chunk.events_to,
        gtids: gtids(&chunk.transactions),
        commits: chunk.commits,
        rotates: rotates(chunk, events),
    }
}

/// Collects the GTIDs of a chunk's transactions, which almost always form one range or a few.
fn gtids(transactions: &[Transaction]) -> GtidSet {
    let follows = |a: &Transaction, b: &Transaction| {
        a.gtid.tsid == b.gtid.tsid && a.gtid.gno + 1 == b.gtid.gno
    };
    let mut gtids = GtidSet::new();
    for run in transactions.chunk_by(follows) {
        let (first, last) = (run[0].gtid, run[run.len() - 1].gtid);
        gtids.add_range(first.tsid, first.gno, last.gno);
    }
    gtids
}
