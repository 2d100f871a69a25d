//! Rewrites corrupt records in place, in sealed segments.
//!
//! An entry's body is restored at the same offset. A gap is replaced by padding, since a later
//! segment repeats what matters in it: the hard state and the log start. Each new header is given
//! the checksum that the next record refers to, so intact neighbors are untouched, and a crash
//! during the repair adds no corruption.

use bytes::Bytes;
use kingbus_base::buffers::BLOCK_BYTES;
use kingbus_base::checksum::crc32c;
use kingbus_base::types::{Index, Term};
use raft_proto::eraftpb::EntryType;

use super::job::{LogPosition, RepairCopy, StableLog, Store, record_end, record_start};
use super::record::{
    Kind, PATCHED, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN, SegmentHeader, header_crc,
};
use super::record_reader::RecordReader;
use super::verify_segments::{CheckUnit, Checked, Gap, Walk, check};
use crate::error::LogError;
use crate::state::index::{Content, Row};

/// The longest body of padding.
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

/// Contiguous bytes. They are written together, because a disk remaps a bad block only when all of
/// it is written.
struct Write {
    at: LogPosition,
    end: LogPosition,
    parts: Vec<Bytes>,
}

struct Patch<'a> {
    log: &'a StableLog,
    pages: RecordReader<'a>,
    /// The checksum of the header before the next entry or gap, if known.
    previous: Option<u32>,
    writes: Vec<Write>,
}

/// Repairs these entries as far as possible, and returns the remaining corruption. Fails if the
/// index cannot be read.
pub(super) fn patch(
    log: &StableLog,
    store: &mut dyn Store,
    (first, last): (Index, Index),
    repair_copies: &[RepairCopy],
) -> Result<Checked, LogError> {
    let walk = Walk::new(log, store, first, last)?;
    let mut pages = RecordReader::new(store);
    let previous = walk
        .before
        .and_then(|row| Some(pages.header_of(&row).ok()?.crc()));
    let mut patch = Patch {
        log,
        pages,
        previous,
        writes: Vec::new(),
    };
    for stretch in &walk.stretches {
        match stretch {
            CheckUnit::Entry(row) if row.span.segment < log.open => patch.entry(row, repair_copies),
            CheckUnit::Gap(gap) if gap.from.0 < log.open => patch.gap(gap),
            CheckUnit::Entry(_) | CheckUnit::Gap(_) => break,
        }
    }
    let Patch { writes, .. } = patch;
    let written = writes
        .into_iter()
        .try_for_each(|write| write.to(store, !repair_copies.is_empty()));
    let mut checked = check(log, store, first, last)?;
    if let (Err(error), Some(corrupt_range)) = (written, checked.flaws.first_mut()) {
        corrupt_range.what = format!(
            "{}, and the repair could not be written: {error}",
            corrupt_range.what
        );
    }
    Ok(checked)
}

impl Write {
    /// Writes the bytes. A bad block may extend past their end; the rest of it is overwritten only
    /// if other copies exist.
    fn to(mut self, store: &mut dyn Store, has_copies: bool) -> Result<(), LogError> {
        let (written, rest) = (store.write(self.at, &self.parts), rest_of_block(self.end.1));
        if written.is_ok() || !has_copies || store.read(self.end, rest.len()).is_ok() {
            return written;
        }
        self.parts.push(rest);
        store.write(self.at, &self.parts)
    }
}

impl Patch<'_> {
    fn entry(&mut self, row: &Row, repair_copies: &[RepairCopy]) {
        let old = self.pages.header_of(row).ok();
        let own = old.and_then(|old| self.pages.body(&old).ok());
        let previous = std::mem::replace(&mut self.previous, old.map(|old| old.crc()));
        let chained = old.filter(|old| previous.is_none_or(|crc| crc == old.previous));
        if chained.is_some() && own.is_some() {
            return;
        }
        let Some(body) = own.or_else(|| proved(row, old, repair_copies)) else {
            return;
        };
        let entry_type = match row.content {
            Content::Members => EntryType::EntryConfChangeV2,
            Content::Empty | Content::Command | Content::Chunk(_) => EntryType::EntryNormal,
        };
        let new = RecordHeader {
            kind: Kind::Entry,
            entry_type: entry_type as u8,
            term: row.term,
            index: row.index,
            ..padding(record_start(row.span), row.index, previous, &body)
        };
        let header = chained.unwrap_or_else(|| self.leading_to(new, record_end(row.span)));
        self.record(&header, body);
    }

    fn gap(&mut self, gap: &Gap) {
        if let Ok(crc) = gap.check(self.log, &mut self.pages, self.previous) {
            self.previous = crc;
            return;
        }
        let ((segment, mut offset), commit) = (gap.from, Index(gap.before.0 - 1));
        if offset == 0 {
            let StableLog { cluster, disk, .. } = *self.log;
            let head = SegmentHeader {
                cluster,
                segment,
                first_index: gap.before,
                disk,
            }
            .encode();
            (offset, self.previous) = (SEGMENT_HEADER_LEN, Some(header_crc(&head)));
            self.add(gap.from, [head]);
        }
        let Some(to) = gap.to else {
            let seal = RecordHeader {
                kind: Kind::Seal,
                ..padding((segment, offset), commit, self.previous, &[])
            };
            self.record(&seal, Bytes::new());
            offset += RECORD_HEADER_LEN;
            return self.add((segment, offset), [rest_of_block(offset)]);
        };
        while offset < to {
            let room = to - offset - RECORD_HEADER_LEN;
            let is_last = room <= ZEROS.len() as u64;
            let body = zeros(if is_last {
                room
            } else {
                ZEROS.len() as u64 - RECORD_HEADER_LEN
            });
            let header = padding((segment, offset), commit, self.previous, &body);
            let header = if is_last {
                self.leading_to(header, (segment, to))
            } else {
                header
            };
            offset += header.record_len();
            self.record(&header, body);
        }
    }

    /// Adjusts the header to have the checksum that the next record refers to. If that record is
    /// corrupt too, it is chained to this one later.
    fn leading_to(&mut self, header: RecordHeader, next: LogPosition) -> RecordHeader {
        match self.pages.header(next) {
            Ok(next) => header.with_crc(next.previous),
            Err(_) => header,
        }
    }

    fn record(&mut self, header: &RecordHeader, body: Bytes) {
        let aligned = zeros(header.record_len() - RECORD_HEADER_LEN - u64::from(header.len));
        self.previous = Some(header.crc());
        self.add(
            (header.segment, header.offset),
            [Bytes::copy_from_slice(&header.encode()), body, aligned],
        );
    }

    fn add(&mut self, at: LogPosition, parts: impl IntoIterator<Item = Bytes>) {
        if self.writes.last().is_none_or(|last| last.end != at) {
            self.writes.push(Write {
                at,
                end: at,
                parts: Vec::new(),
            });
        }
        let write = self.writes.last_mut().expect("there is one");
        for part in parts {
            write.end.1 += part.len() as u64;
            write.parts.push(part);
        }
    }
}

/// Returns the entry's body from a repair copy that matches what is left of the entry: its row and,
/// if readable, its header.
fn proved(row: &Row, old: Option<RecordHeader>, repair_copies: &[RepairCopy]) -> Option<Bytes> {
    if row.span.len == 0 {
        return Some(Bytes::new());
    }
    let is_right = |repair_copy: &&RepairCopy| {
        repair_copy.fits(row)
            && old.is_none_or(|old| old.body_crc == repair_copy.crc)
            && crc32c(&repair_copy.body) == repair_copy.crc
    };
    repair_copies
        .iter()
        .find(is_right)
        .map(|repair_copy| repair_copy.body.clone())
}

impl RepairCopy {
    /// Whether the copy has this entry's index, term and length.
    pub fn fits(&self, row: &Row) -> bool {
        (self.index, self.term, self.body.len()) == (row.index, row.term, row.span.len as usize)
    }
}

fn padding(
    (segment, offset): LogPosition,
    commit: Index,
    previous: Option<u32>,
    body: &[u8],
) -> RecordHeader {
    RecordHeader {
        len: body.len() as u32,
        kind: Kind::Padding,
        entry_type: PATCHED,
        segment,
        term: Term(0),
        index: Index(0),
        commit,
        durable: offset,
        opening: 0,
        body_crc: crc32c(body),
        previous: previous.unwrap_or(0),
        offset,
    }
}

fn rest_of_block(offset: u64) -> Bytes {
    zeros(offset.next_multiple_of(BLOCK_BYTES) - offset)
}

fn zeros(len: u64) -> Bytes {
    Bytes::from_static(&ZEROS[..len as usize])
}
