//! Scans the records of one segment, and distinguishes a torn tail from corruption.

use bytes::Bytes;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::SegmentId;
use kingbus_base::version::Unreadable;
use kingbus_binlog::gtid::Uuid;

use super::record::{
    ALIGNMENT, Kind, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN, SegmentHeader,
    header_crc, unknown_kind,
};
use crate::error::LogError;

/// Bytes read at once.
const WINDOW_BYTES: usize = 4 << 20;

/// Unwritten space in a segment, which is skipped in bulk.
static EMPTY: [u8; 4096] = [0; 4096];

/// How far the injected bug searches for a record after a bad one.
const CLAIM_BYTES_INJECTED: usize = 1024;

/// The error for a record that breaks the checksum chain.
pub(super) const UNCHAINED: &str = "broken checksum chain";

/// Reads a segment: `read(offset, len)` returns `len` bytes, fewer only at the end of the file.
pub(crate) type Read<'a> = dyn FnMut(u64, usize) -> Result<Bytes, LogError> + 'a;

/// Stored bytes that have changed since they became durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    pub segment: SegmentId,
    pub offset: u64,
    /// What was found there.
    pub what: String,
    /// True if this is not corruption, but data from a newer binary, which is needed to continue.
    /// Nothing may be deleted.
    pub later: bool,
}

impl std::fmt::Display for Corruption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let is = match self.later {
            true => "cannot be read",
            false => "is corrupt",
        };
        write!(
            f,
            "segment {} {is} at offset {}: {}",
            self.segment, self.offset, self.what
        )
    }
}

/// How a segment ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tail {
    /// Sealed; the offset after the seal.
    Sealed(u64),
    /// Not sealed: the offset after the last complete record, and the checksum of its header.
    /// Anything beyond was never acknowledged.
    Open(u64, u32),
    /// The segment header was not fully written.
    Nothing,
}

/// A part of a segment in memory.
struct Window<'a, 'b> {
    read: &'a mut Read<'b>,
    start: u64,
    /// Bytes read at once.
    ahead: usize,
    bytes: Bytes,
}

impl Window<'_, '_> {
    /// Returns the bytes at `offset`, fewer than `len` only at the end of the file.
    fn get(&mut self, offset: u64, len: usize) -> Result<Bytes, LogError> {
        let inside =
            offset >= self.start && offset + len as u64 <= self.start + self.bytes.len() as u64;
        if !inside {
            // The read-ahead may have hit a bad sector beyond the needed bytes.
            let read = (self.read)(offset, len.max(self.ahead)).or_else(|_| {
                self.ahead = 0;
                (self.read)(offset, len)
            });
            self.bytes = match injected(Bug::ReadErrorCutAsTail) {
                true => read.unwrap_or_default(),
                false => read?,
            };
            self.start = offset;
        }
        let from = ((offset - self.start) as usize).min(self.bytes.len());
        let to = (from + len).min(self.bytes.len());
        Ok(self.bytes.slice(from..to))
    }
}

/// Scans a segment from its header or from a record. `each` receives every complete record: header,
/// body offset and body. `last` means that no later segment exists, so the tail may be torn.
pub(crate) fn scan(
    cluster: Uuid,
    (segment, mut offset): (SegmentId, u64),
    last: bool,
    read: &mut Read<'_>,
    each: &mut dyn FnMut(&RecordHeader, u64, Bytes) -> Result<(), Unreadable>,
) -> Result<Tail, Corruption> {
    let corruption = |offset, what: Unreadable| Corruption {
        segment,
        offset,
        what: what.to_string(),
        later: what.is_later(),
    };
    let mut window = Window {
        read,
        start: 0,
        ahead: WINDOW_BYTES,
        bytes: Bytes::new(),
    };
    let mut previous = if offset == 0 {
        let head = window
            .get(0, SEGMENT_HEADER_LEN as usize)
            .map_err(|e| corruption(0, e.to_string().into()))?;
        if let Some(what) = wrong_header(&head, cluster, segment) {
            return if last && !what.is_later() && !claimed_durable(&mut window, segment, 0)? {
                Ok(Tail::Nothing)
            } else {
                Err(corruption(0, what))
            };
        }
        offset = SEGMENT_HEADER_LEN;
        header_crc(&head)
    } else {
        let head = window
            .get(offset, RECORD_HEADER_LEN as usize)
            .map_err(|e| corruption(offset, e.to_string().into()))?;
        RecordHeader::parse(&head).map_or(0, |header| header.previous)
    };
    loop {
        let record = record_at(&mut window, segment, offset, previous);
        match record.map_err(|e| corruption(offset, e.to_string().into()))? {
            Ok((header, crc, body)) => {
                previous = crc;
                each(&header, offset + RECORD_HEADER_LEN, body)
                    .map_err(|e| corruption(offset, e))?;
                offset += header.record_len();
                if header.kind == Kind::Seal {
                    return Ok(Tail::Sealed(offset));
                }
            }
            Err(what)
                if last && !what.is_later() && !claimed_durable(&mut window, segment, offset)? =>
            {
                return Ok(Tail::Open(offset, previous));
            }
            Err(what) => return Err(corruption(offset, what)),
        }
    }
}

pub(super) fn wrong_header(head: &[u8], cluster: Uuid, segment: SegmentId) -> Option<Unreadable> {
    match SegmentHeader::parse(head) {
        Err(what) => Some(what),
        Ok(header) if header.segment != segment => {
            Some(format!("its header has segment number {}", header.segment).into())
        }
        Ok(header) if header.cluster != cluster => {
            let other = header.cluster;
            Some(
                format!("it belongs to cluster {other}, but this node belongs to {cluster}").into(),
            )
        }
        Ok(_) => None,
    }
}

/// A header, its checksum and the body, or the error.
type Record = Result<(RecordHeader, u32, Bytes), Unreadable>;

fn record_at(
    window: &mut Window<'_, '_>,
    segment: SegmentId,
    offset: u64,
    previous: u32,
) -> Result<Record, LogError> {
    let head = window.get(offset, RECORD_HEADER_LEN as usize)?;
    let Some(header) = RecordHeader::parse(&head) else {
        let later = unknown_kind(&head, (segment, offset, previous));
        return Ok(Err(
            later.unwrap_or_else(|| "record header checksum mismatch".into())
        ));
    };
    if header.segment != segment || header.offset != offset {
        return Ok(Err("misdirected record".into()));
    }
    if header.previous != previous {
        return Ok(Err(UNCHAINED.into()));
    }
    let body = window.get(offset + RECORD_HEADER_LEN, header.len as usize)?;
    Ok(if header.body_is(&body) {
        Ok((header, header_crc(&head), body))
    } else {
        Err("record body checksum mismatch".into())
    })
}

/// Whether a later record says that the byte at `offset` was durable.
fn claimed_durable(
    window: &mut Window<'_, '_>,
    segment: SegmentId,
    offset: u64,
) -> Result<bool, Corruption> {
    let mut at = offset.next_multiple_of(ALIGNMENT);
    let len = match injected(Bug::ClaimSoughtNearby) {
        true => CLAIM_BYTES_INJECTED,
        false => WINDOW_BYTES,
    };
    loop {
        let block = window.get(at, len).map_err(|error| Corruption {
            segment,
            offset: at,
            what: error.to_string(),
            later: false,
        })?;
        let mut from = 0;
        // No header begins in zeros, whatever follows them.
        while block.get(from..from + EMPTY.len()) == Some(&EMPTY[..]) {
            from += EMPTY.len();
        }
        while let Some(head) = block.get(from..from + RECORD_HEADER_LEN as usize) {
            // Skip empty space without computing a checksum.
            if head[4] != 0
                && RecordHeader::parse(head)
                    .is_some_and(|h| claims(&h, segment, at + from as u64, offset))
            {
                return Ok(true);
            }
            from += ALIGNMENT as usize;
        }
        if block.len() < WINDOW_BYTES {
            return Ok(false);
        }
        at += from as u64;
    }
}

/// Whether a header found at `at` was written there, and says that the byte at `offset` was
/// durable.
fn claims(header: &RecordHeader, segment: SegmentId, at: u64, offset: u64) -> bool {
    header.segment == segment && header.offset == at && header.durable > offset
}
