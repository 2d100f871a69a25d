//! Work on stored bytes that nobody waits for: checks, repairs, and a new index. The node gives out one chore
//! at a time, and a shell runs it beside the log's writer. See docs/internals/repair.md.

use bytes::Bytes;
use kingbus_base::types::{DiskId, Index, SegmentId, Span, Term};
use kingbus_binlog::gtid::Uuid;
use serde::{Deserialize, Serialize};

use super::check::{self, Checked};
use super::pages::Pages;
use super::patch;
use super::record::{RECORD_HEADER_LEN, record_len};
use super::reindex::{self, Reindexed};
use crate::state::index::{BinlogFile, Checkpoint, IndexOp, Row};

/// Entries of one chore.
pub const CHORE_ROWS_MAX: usize = 1_024;

/// A chore takes no further entry once it has so many bytes.
const CHORE_BYTES_MAX: u64 = 1 << 20;

/// A segment, and an offset in it.
pub type Place = (SegmentId, u64);

/// A node's segments and index. Errors say what the system said.
pub trait Store {
    /// The segments that exist, ascending.
    fn segments(&mut self) -> Result<Vec<SegmentId>, String>;
    /// `len` bytes as the disk itself has them, fewer only at the end of the file.
    fn read(&mut self, at: Place, len: usize) -> Result<Bytes, String>;
    /// Writes durably into a sealed segment, which is made if it is missing.
    fn write(&mut self, at: Place, parts: &[Bytes]) -> Result<(), String>;
    /// The rows `from..to`.
    fn rows(&mut self, from: Index, to: Index) -> Result<Vec<Row>, String>;
    /// The last checkpoint at or before an entry.
    fn checkpoint(&mut self, at: Index) -> Result<Option<Checkpoint>, String>;
    /// The last binlog file that begins at or before an entry.
    fn file(&mut self, at: Index) -> Result<Option<BinlogFile>, String>;
    /// Empties the index. From here on the shell drops the node's puts and questions.
    fn clear_index(&mut self) -> Result<(), String>;
    /// Puts these into the index.
    fn put(&mut self, ops: Vec<IndexOp>) -> Result<(), String>;
    /// The index takes the node's puts and questions again.
    fn resume_index(&mut self);
    /// Keeps these for [`Recovered::notes`](super::Recovered::notes). Their loss does no harm.
    fn keep_notes(&mut self, notes: &[u8]);
}

/// The part of a log that does not change any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Settled {
    /// The cluster.
    pub cluster: Uuid,
    /// The disk.
    pub disk: DiskId,
    /// The first entry.
    pub first: Index,
    /// The first segment; None: a purge is about to delete those before the first entry.
    pub first_segment: Option<SegmentId>,
    /// The last applied entry.
    pub applied: Index,
    /// Everything before this place is durable, and no entry there is still to be applied.
    pub end: Place,
    /// The segments before this one are sealed.
    pub open: SegmentId,
}

/// The body of an entry, from another node or from the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spare {
    /// The entry.
    pub index: Index,
    /// Its term: with the index, it names the same body on every node.
    pub term: Term,
    /// The CRC32C with which it was stored.
    pub crc: u32,
    /// The body.
    pub body: Bytes,
}

/// What is to be done. A range of entries includes both ends, and a chore may stop before the last one.
#[derive(Clone, Debug, Serialize)]
pub enum Chore {
    /// Reads these entries, and what lies before each. The one behind `applied` stands for the rest.
    Check(Index, Index),
    /// Checks from the entry at or behind this place on.
    CheckAt(Place),
    /// Rewrites what is damaged of these entries, then checks them.
    Patch(Index, Index, Vec<Spare>),
    /// Reads these entries for another node. The rows are of those that are not applied.
    Lend(Index, Index, Vec<Row>),
    /// Makes the next part of a new index.
    Reindex {
        /// How far earlier parts are; None: this is the first part.
        read: Option<Reindexed>,
        /// The end of what is durable.
        durable: Place,
        /// Bytes of log between two checkpoints.
        checkpoint_bytes: u64,
    },
    /// Keeps the node's notes.
    Note(Bytes),
}

/// What came of a chore.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Done {
    /// Of `Check`, `CheckAt` and `Patch`.
    Checked(Box<Checked>),
    /// Of `Lend`: the sound entries, and the first body that is not.
    Lent(Vec<Spare>, Option<Span>),
    /// Of `Reindex`: how far it is; None: the index is whole.
    Reindexed(Option<Reindexed>),
    /// Of `Reindex`: this segment cannot be read, and why.
    Stuck(SegmentId, String),
    /// Of `Note`.
    Noted,
    /// The index cannot be used, for this reason.
    IndexFailed(String),
}

impl Chore {
    /// Does it.
    pub fn carry_out(self, log: &Settled, store: &mut dyn Store) -> Done {
        let checked = |checked| Done::Checked(Box::new(checked));
        let done = match self {
            Chore::Check(first, last) => check::check(log, store, first, last).map(checked),
            Chore::CheckAt(place) => locate(log, store, place)
                .and_then(|first| check::check(log, store, first, log.applied.next()))
                .map(checked),
            Chore::Patch(first, last, spares) => {
                patch::patch(log, store, (first, last), &spares).map(checked)
            }
            Chore::Lend(first, last, unapplied) => lend(log, store, (first, last), &unapplied),
            Chore::Reindex {
                read,
                durable,
                checkpoint_bytes,
            } => reindex::reindex(log, store, read, durable, checkpoint_bytes),
            Chore::Note(notes) => {
                store.keep_notes(&notes);
                Ok(Done::Noted)
            }
        };
        done.unwrap_or_else(Done::IndexFailed)
    }
}

/// Where the record of a body begins.
pub fn record_start(span: Span) -> Place {
    (span.segment, span.offset - RECORD_HEADER_LEN)
}

/// Where the next record begins.
pub(super) fn record_end(span: Span) -> Place {
    (
        span.segment,
        record_start(span).1 + record_len(span.len as usize),
    )
}

/// The rows of as many of these entries as one chore takes. They are of one binlog file.
pub(super) fn batch(
    log: &Settled,
    store: &mut dyn Store,
    first: Index,
    last: Index,
) -> Result<Vec<Row>, String> {
    let to = last
        .min(log.applied)
        .next()
        .0
        .clamp(first.0, first.0 + CHORE_ROWS_MAX as u64);
    let (mut rows, mut bytes, mut from) = (Vec::new(), 0, first.0);
    while from < to {
        // Of long entries, a few are enough.
        let next = to.min(from + 4 + 2 * rows.len() as u64);
        let more = store.rows(Index(from), Index(next))?;
        if !more.iter().map(|row| row.index.0).eq(from..next) {
            return Err(format!(
                "it lacks rows of the entries {from} to {}",
                next - 1
            ));
        }
        for row in more {
            let begins_file = row.chunk().is_some_and(|chunk| chunk.begins_file);
            if row.index > first && (bytes >= CHORE_BYTES_MAX || begins_file) {
                return Ok(rows);
            }
            bytes += u64::from(row.span.len);
            rows.push(row);
        }
        from = next;
    }
    Ok(rows)
}

/// The first entry that ends behind a place.
fn locate(log: &Settled, store: &mut dyn Store, place: Place) -> Result<Index, String> {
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

fn lend(
    log: &Settled,
    store: &mut dyn Store,
    (first, last): (Index, Index),
    unapplied: &[Row],
) -> Result<Done, String> {
    let rows = batch(log, store, first, last)?;
    let mut pages = Pages::new(store);
    let (mut spares, mut unreadable, mut bytes) = (Vec::new(), None, 0);
    for row in rows.iter().chain(unapplied) {
        if bytes >= CHORE_BYTES_MAX {
            break;
        }
        bytes += u64::from(row.span.len);
        match pages.entry(row) {
            Ok((header, body)) => spares.push(Spare {
                index: row.index,
                term: row.term,
                crc: header.body_crc,
                body,
            }),
            // One that is not applied may not be written yet.
            Err(_) if row.index > log.applied => {}
            Err(_) => unreadable = unreadable.or(Some(row.span)),
        }
    }
    Ok(Done::Lent(spares, unreadable))
}
