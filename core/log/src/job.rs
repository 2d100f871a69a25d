//! Runs background jobs on the stored log: checks, repairs and index rebuilds. The node issues one
//! job at a time, and the shell runs it alongside the log writer. See docs/internals/repair.md.

use bytes::Bytes;
use kingbus_base::types::{DiskId, Index, SegmentId, Span, Term};
use kingbus_binlog::gtid::Uuid;
use serde::{Deserialize, Serialize};

use super::patch;
use super::record::{RECORD_HEADER_LEN, record_len};
use super::record_reader::RecordReader;
use super::reindex::{self, Reindexed};
use super::verify_segments::{self, Checked};
use crate::error::LogError;
use crate::state::index::{BinlogFile, Checkpoint, IndexOp, Row};

/// Maximum entries per job.
pub const JOB_ROWS_MAX: usize = 1_024;

/// A job takes no more entries once it has this many bytes.
const JOB_BYTES_MAX: u64 = 1 << 20;

/// A segment, and an offset in it.
pub type LogPosition = (SegmentId, u64);

/// Access to a node's segments and index. Errors carry the system's message.
pub trait Store {
    /// Lists the existing segments, ascending.
    fn segments(&mut self) -> Result<Vec<SegmentId>, LogError>;
    /// Reads `len` bytes from the disk itself, bypassing caches; fewer only at the end of the file.
    fn read(&mut self, at: LogPosition, len: usize) -> Result<Bytes, LogError>;
    /// Writes durably into a sealed segment, creating it if it is missing.
    fn write(&mut self, at: LogPosition, parts: &[Bytes]) -> Result<(), LogError>;
    /// Returns the rows `from..to`.
    fn rows(&mut self, from: Index, to: Index) -> Result<Vec<Row>, LogError>;
    /// Returns the last checkpoint at or before an entry.
    fn checkpoint(&mut self, at: Index) -> Result<Option<Checkpoint>, LogError>;
    /// Returns the last binlog file that starts at or before an entry.
    fn file(&mut self, at: Index) -> Result<Option<BinlogFile>, LogError>;
    /// Empties the index. From then on the shell drops the node's index writes and read requests.
    fn clear_index(&mut self) -> Result<(), LogError>;
    /// Writes these operations to the index.
    fn put(&mut self, ops: Vec<IndexOp>) -> Result<(), LogError>;
    /// Resumes serving the node's index writes and read requests.
    fn resume_index(&mut self);
    /// Stores the notes for [`Recovered::notes`](super::Recovered::notes). Losing them is harmless.
    fn keep_notes(&mut self, notes: &[u8]);
}

/// The part of a log that no longer changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct StableLog {
    pub cluster: Uuid,
    pub disk: DiskId,
    /// The first entry.
    pub first: Index,
    /// The first segment; None: a purge is about to delete those before the first entry.
    pub first_segment: Option<SegmentId>,
    /// The last applied entry.
    pub applied: Index,
    /// Everything before this position is durable, and no entry there is waiting to be applied.
    pub end: LogPosition,
    /// The segments before this one are sealed.
    pub open: SegmentId,
}

/// A copy of an entry's body, from another node or from the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairCopy {
    /// The entry.
    pub index: Index,
    /// Its term, which with the index identifies the same body on every node.
    pub term: Term,
    /// The CRC32C with which it was stored.
    pub crc: u32,
    pub body: Bytes,
}

/// A background job. Entry ranges are inclusive, and a job may stop before the end of its range.
#[derive(Clone, Debug, Serialize)]
pub enum Job {
    /// Checks these entries and the gap before each. The index after `applied` stands for the rest
    /// of the log.
    Check(Index, Index),
    /// Checks from the first entry at or after this position.
    CheckAt(LogPosition),
    /// Rewrites the corrupt parts of these entries, then checks them.
    Patch(Index, Index, Vec<RepairCopy>),
    /// Reads these entries for another node. The rows are those of unapplied entries.
    Lend(Index, Index, Vec<Row>),
    /// Runs the next step of an index rebuild.
    Reindex {
        /// The progress of earlier steps; None for the first step.
        read: Option<Reindexed>,
        /// The end of the durable log.
        durable: LogPosition,
        /// Bytes of log between two checkpoints.
        checkpoint_bytes: u64,
    },
    /// Stores the node's notes.
    Note(Bytes),
}

/// The result of a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Done {
    /// From `Check`, `CheckAt` and `Patch`.
    Checked(Box<Checked>),
    /// From `Lend`: the intact entries, and the first unreadable body.
    Lent(Vec<RepairCopy>, Option<Span>),
    /// From `Reindex`: the progress; None when the index is complete.
    Reindexed(Option<Reindexed>),
    /// From `Reindex`: this segment cannot be read, and why.
    Stuck(SegmentId, String),
    /// From `Note`.
    Noted,
    /// The index cannot be used, for this reason.
    IndexFailed(String),
}

impl Job {
    /// Runs the job.
    pub fn carry_out(self, log: &StableLog, store: &mut dyn Store) -> Done {
        let checked = |checked| Done::Checked(Box::new(checked));
        let done = match self {
            Job::Check(first, last) => verify_segments::check(log, store, first, last).map(checked),
            Job::CheckAt(place) => locate(log, store, place)
                .and_then(|first| verify_segments::check(log, store, first, log.applied.next()))
                .map(checked),
            Job::Patch(first, last, repair_copies) => {
                patch::patch(log, store, (first, last), &repair_copies).map(checked)
            }
            Job::Lend(first, last, unapplied) => {
                read_repair_copies(log, store, (first, last), &unapplied)
            }
            Job::Reindex {
                read,
                durable,
                checkpoint_bytes,
            } => reindex::reindex(log, store, read, durable, checkpoint_bytes),
            Job::Note(notes) => {
                store.keep_notes(&notes);
                Ok(Done::Noted)
            }
        };
        done.unwrap_or_else(|error| Done::IndexFailed(error.to_string()))
    }
}

/// Returns the position of the record that holds this body.
pub fn record_start(span: Span) -> LogPosition {
    (span.segment, span.offset - RECORD_HEADER_LEN)
}

/// Returns the position of the following record.
pub(super) fn record_end(span: Span) -> LogPosition {
    (
        span.segment,
        record_start(span).1 + record_len(span.len as usize),
    )
}

/// Returns the rows of as many of these entries as fit in one job, all from one binlog file.
pub(super) fn batch(
    log: &StableLog,
    store: &mut dyn Store,
    first: Index,
    last: Index,
) -> Result<Vec<Row>, LogError> {
    let to = last
        .min(log.applied)
        .next()
        .0
        .clamp(first.0, first.0 + JOB_ROWS_MAX as u64);
    let (mut rows, mut bytes, mut from) = (Vec::new(), 0, first.0);
    while from < to {
        // Read few rows at first: with large entries, a few fill the job.
        let next = to.min(from + 4 + 2 * rows.len() as u64);
        let more = store.rows(Index(from), Index(next))?;
        if !more.iter().map(|row| row.index.0).eq(from..next) {
            return Err(LogError::MissingEntries { from, to: next - 1 });
        }
        for row in more {
            let begins_file = row.chunk().is_some_and(|chunk| chunk.begins_file);
            if row.index > first && (bytes >= JOB_BYTES_MAX || begins_file) {
                return Ok(rows);
            }
            bytes += u64::from(row.span.len);
            rows.push(row);
        }
        from = next;
    }
    Ok(rows)
}

/// Returns the first entry that ends after a position.
fn locate(log: &StableLog, store: &mut dyn Store, place: LogPosition) -> Result<Index, LogError> {
    let (mut low, mut high) = (log.first, log.applied.next());
    while low < high {
        let middle = Index(u64::midpoint(low.0, high.0));
        match record_end(batch(log, store, middle, middle)?[0].span) <= place {
            true => low = middle.next(),
            false => high = middle,
        }
    }
    Ok(low)
}

fn read_repair_copies(
    log: &StableLog,
    store: &mut dyn Store,
    (first, last): (Index, Index),
    unapplied: &[Row],
) -> Result<Done, LogError> {
    let rows = batch(log, store, first, last)?;
    let mut pages = RecordReader::new(store);
    let (mut repair_copies, mut unreadable, mut bytes) = (Vec::new(), None, 0);
    for row in rows.iter().chain(unapplied) {
        if bytes >= JOB_BYTES_MAX {
            break;
        }
        bytes += u64::from(row.span.len);
        match pages.entry(row) {
            Ok((header, body)) => repair_copies.push(RepairCopy {
                index: row.index,
                term: row.term,
                crc: header.body_crc,
                body,
            }),
            // An unapplied entry may not have been written yet.
            Err(_) if row.index > log.applied => {}
            Err(_) => unreadable = unreadable.or(Some(row.span)),
        }
    }
    Ok(Done::Lent(repair_copies, unreadable))
}
