//! Verifies the segments against the index.
//!
//! ```text
//! | header, hard state, beginning | entry 7 | entry 8 | hard state, seal || header, .. | entry 9 |
//! '------------- gap -------------'                   '------- gap ------''---- gap ---'
//! ```
//!
//! The index has the position of each entry, so a check can continue after any corruption.
//! Everything between two entries is a gap, including overwritten entries. A gap is attributed to
//! the entry after it.

use kingbus_base::types::{Index, SegmentId, Span};
use kingbus_binlog::gtid::GtidSet;
use serde::{Deserialize, Serialize};

use super::job::{LogPosition, StableLog, Store, batch, record_end, record_start};
use super::record::{Kind, SEGMENT_HEADER_LEN, header_crc};
use super::record_reader::RecordReader;
use super::scan::{UNCHAINED, wrong_header};
use crate::error::LogError;
use crate::state::index::{BinlogFile, Row};

/// The result of a check.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Checked {
    /// The first entry that was read.
    pub first: Index,
    /// The last entry that was read.
    pub last: Index,
    /// Bytes of their bodies.
    pub bytes: u64,
    /// The corrupt ranges, ascending.
    pub flaws: Vec<CorruptRange>,
    /// The entries whose bodies need a repair copy.
    pub lacking: Vec<Row>,
    /// Their binlog file.
    pub file: Option<BinlogFile>,
}

/// Corruption in consecutive entries, or in the gaps before them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorruptRange {
    /// The first entry.
    pub first: Index,
    /// The last entry.
    pub last: Index,
    /// The position of the first bad record.
    pub place: LogPosition,
    /// A description of its corruption.
    pub what: String,
    /// The segment of the last bad record.
    pub reaches: SegmentId,
    /// The first and the last body that cannot be read.
    pub bodies: Option<(Span, Span)>,
    /// The transactions in the unreadable bodies.
    pub gtids: GtidSet,
}

impl CorruptRange {
    /// Whether a body is within the unreadable range.
    pub fn covers(&self, span: Span) -> bool {
        self.bodies
            .is_some_and(|(first, last)| (first..=last).contains(&span))
    }
}

/// The unit that is checked and rewritten as a whole.
pub(super) enum CheckUnit {
    Entry(Row),
    Gap(Gap),
}

/// The records before an entry, within one segment.
pub(super) struct Gap {
    pub(super) before: Index,
    pub(super) from: LogPosition,
    /// None: up to the seal.
    pub(super) to: Option<u64>,
}

/// The entries and gaps of one job, in log order.
pub(super) struct Walk {
    /// The entry before them.
    pub(super) before: Option<Row>,
    pub(super) stretches: Vec<CheckUnit>,
    last: Index,
}

impl Walk {
    /// Fails if the index cannot be read.
    pub(super) fn new(
        log: &StableLog,
        store: &mut dyn Store,
        first: Index,
        last: Index,
    ) -> Result<Walk, LogError> {
        let rows = batch(log, store, first, last)?;
        let before = match first > log.first {
            true => batch(log, store, Index(first.0 - 1), Index(first.0 - 1))?.pop(),
            false => None,
        };
        let mut at = match (&before, log.first_segment) {
            (Some(row), _) => record_end(row.span),
            (None, Some(segment)) => (segment, 0),
            (None, None) => (rows.first().map_or(log.end.0, |row| row.span.segment), 0),
        };
        let next = Index(first.0 + rows.len() as u64);
        let mut walk = Walk {
            before,
            stretches: Vec::new(),
            last: Index(next.0 - 1),
        };
        for row in rows {
            walk.add_gaps(store, row.index, at, record_start(row.span));
            at = record_end(row.span);
            walk.stretches.push(CheckUnit::Entry(row));
        }
        if log.applied < next && next <= last {
            walk.add_gaps(store, next, at, log.end);
            walk.last = next;
        }
        Ok(walk)
    }

    fn add_gaps(
        &mut self,
        store: &mut dyn Store,
        before: Index,
        mut from: LogPosition,
        to: LogPosition,
    ) {
        let mut add = |from, to| {
            self.stretches
                .push(CheckUnit::Gap(Gap { before, from, to }))
        };
        if from.0 < to.0 && from.1 > 0 {
            add(from, None);
            from = (SegmentId(from.0.0 + 1), 0);
        }
        if from.0 < to.0 {
            // A segment ID is skipped if a crash tore the header of that segment.
            let all = store.segments().unwrap_or_default().into_iter();
            all.filter(|id| (from.0..to.0).contains(id))
                .for_each(|id| add((id, 0), None));
            from = (to.0, 0);
        }
        if from < to {
            add(from, Some(to.1));
        }
    }
}

impl Gap {
    /// Verifies the gap. `previous` is the checksum of the preceding header, if known. Returns the
    /// checksum of the gap's last header, or the offset and description of a bad record.
    pub(super) fn check(
        &self,
        log: &StableLog,
        pages: &mut RecordReader<'_>,
        mut previous: Option<u32>,
    ) -> Result<Option<u32>, (u64, String)> {
        let (segment, mut offset) = self.from;
        if offset == 0 {
            let head = pages
                .get(self.from, SEGMENT_HEADER_LEN as usize)
                .map_err(|error| (0, error.to_string()))?;
            if let Some(what) = wrong_header(&head, log.cluster, segment) {
                return Err((0, what.to_string()));
            }
            (offset, previous) = (SEGMENT_HEADER_LEN, Some(header_crc(&head)));
        }
        while self.to.is_none_or(|to| offset < to) {
            let header = pages
                .header((segment, offset))
                .map_err(|error| (offset, error.to_string()))?;
            pages
                .body(&header)
                .map_err(|error| (offset, error.to_string()))?;
            if previous
                .replace(header.crc())
                .is_some_and(|crc| crc != header.previous)
            {
                return Err((offset, UNCHAINED.to_owned()));
            }
            offset += header.record_len();
            if header.kind == Kind::Seal {
                break;
            }
        }
        let leads_on = |to| {
            let next = ((segment, to) < log.end)
                .then(|| pages.header((segment, to)).ok())
                .flatten();
            offset == to && next.is_none_or(|next| Some(next.previous) == previous)
        };
        match self.to.is_none_or(leads_on) {
            true => Ok(previous),
            false => Err((
                self.from.1,
                "the records do not end where the next entry starts".to_owned(),
            )),
        }
    }
}

/// Reads and verifies entries, the gaps before them, and their index data. Fails if the index
/// cannot be read.
pub(super) fn check(
    log: &StableLog,
    store: &mut dyn Store,
    first: Index,
    last: Index,
) -> Result<Checked, LogError> {
    let Walk {
        before,
        stretches,
        last,
    } = Walk::new(log, store, first, last)?;
    let mut at = last;
    while let Some(found) = store
        .checkpoint(at)?
        .filter(|found| found.applied.index >= first)
    {
        at = Index(found.applied.index.0 - 1);
    }
    let file = store.file(first)?;
    let mut checked = Checked {
        first,
        last,
        bytes: 0,
        flaws: Vec::new(),
        lacking: Vec::new(),
        file,
    };
    let mut pages = RecordReader::new(store);
    let mut previous = before.and_then(|row| Some(pages.header_of(&row).ok()?.crc()));
    for stretch in stretches {
        previous = match stretch {
            CheckUnit::Entry(row) => checked.entry(&mut pages, row, previous),
            CheckUnit::Gap(gap) => {
                gap.check(log, &mut pages, previous)
                    .unwrap_or_else(|(offset, what)| {
                        checked.corrupt_range(gap.before, (gap.from.0, offset), what);
                        None
                    })
            }
        };
    }
    Ok(checked)
}

impl Checked {
    /// Returns the checksum of the entry's header, if the entry can be read.
    fn entry(
        &mut self,
        pages: &mut RecordReader<'_>,
        row: Row,
        previous: Option<u32>,
    ) -> Option<u32> {
        let (span, place) = (row.span, record_start(row.span));
        self.bytes += u64::from(span.len);
        match pages.entry(&row) {
            Ok((header, _)) => {
                if previous.is_some_and(|crc| crc != header.previous) {
                    self.corrupt_range(row.index, place, UNCHAINED.to_owned());
                }
                Some(header.crc())
            }
            Err(what) => {
                let corrupt_range = self.corrupt_range(row.index, place, what.to_string());
                if let Some(chunk) = row.chunk() {
                    corrupt_range.gtids.union(&chunk.gtids);
                }
                if span.len > 0 {
                    corrupt_range.bodies =
                        Some((corrupt_range.bodies.map_or(span, |(first, _)| first), span));
                    self.lacking.push(row);
                }
                None
            }
        }
    }

    /// Extends the last corrupt range, or starts a new one.
    fn corrupt_range(
        &mut self,
        entry: Index,
        place: LogPosition,
        what: String,
    ) -> &mut CorruptRange {
        let (first, last, reaches) = (entry, entry, place.0);
        if self
            .flaws
            .last()
            .is_none_or(|corrupt_range| corrupt_range.last.next() < entry)
        {
            self.flaws.push(CorruptRange {
                first,
                last,
                place,
                what,
                reaches,
                bodies: None,
                gtids: GtidSet::new(),
            });
        }
        let corrupt_range = self.flaws.last_mut().expect("there is one");
        (corrupt_range.last, corrupt_range.reaches) = (last, reaches);
        corrupt_range
    }
}
