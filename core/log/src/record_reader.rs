//! Reads individual records from segments that may be corrupt anywhere.

use bytes::Bytes;

use super::job::{LogPosition, Store, record_start};
use super::record::{Kind, RECORD_HEADER_LEN, RecordHeader};
use crate::error::LogError;
use crate::state::index::Row;

/// Bytes read at once.
const AHEAD_BYTES: usize = 256 << 10;

/// A record reader with read-ahead. Errors describe the corruption.
pub(super) struct RecordReader<'a> {
    store: &'a mut dyn Store,
    start: LogPosition,
    bytes: Bytes,
    /// Set after a read error. It disables read-ahead, so that a bad sector does not affect its
    /// neighbors.
    is_careful: bool,
}

impl RecordReader<'_> {
    pub(super) fn new(store: &mut dyn Store) -> RecordReader<'_> {
        RecordReader {
            store,
            start: LogPosition::default(),
            bytes: Bytes::new(),
            is_careful: false,
        }
    }

    /// Reads exactly `len` bytes.
    pub(super) fn get(&mut self, at: LogPosition, len: usize) -> Result<Bytes, LogError> {
        let end = (self.start.0, self.start.1 + self.bytes.len() as u64);
        if at < self.start || end < (at.0, at.1 + len as u64) {
            let ahead = if self.is_careful {
                len
            } else {
                len.max(AHEAD_BYTES)
            };
            self.bytes = match self.store.read(at, ahead) {
                Err(_) if ahead > len => {
                    self.is_careful = true;
                    self.store.read(at, len)?
                }
                read => read?,
            };
            self.start = at;
        }
        let from = (at.1 - self.start.1) as usize;
        match from + len <= self.bytes.len() {
            true => Ok(self.bytes.slice(from..from + len)),
            false => Err(LogError::Truncated),
        }
    }

    /// Reads the header at a position and verifies that it was written there.
    pub(super) fn header(&mut self, at: LogPosition) -> Result<RecordHeader, LogError> {
        match RecordHeader::parse(&self.get(at, RECORD_HEADER_LEN as usize)?) {
            Some(header) if (header.segment, header.offset) == at => Ok(header),
            Some(_) => Err(LogError::Misdirected),
            None => Err(LogError::HeaderChecksum),
        }
    }

    /// Reads and verifies the body that follows a header.
    pub(super) fn body(&mut self, header: &RecordHeader) -> Result<Bytes, LogError> {
        let body = self.get(
            (header.segment, header.offset + RECORD_HEADER_LEN),
            header.len as usize,
        )?;
        match header.body_is(&body) {
            true => Ok(body),
            false => Err(LogError::BodyChecksum),
        }
    }

    /// Reads an entry's header and verifies it against the index row.
    pub(super) fn header_of(&mut self, row: &Row) -> Result<RecordHeader, LogError> {
        let header = self.header(record_start(row.span))?;
        match (header.kind, header.index, header.term, header.len)
            == (Kind::Entry, row.index, row.term, row.span.len)
        {
            true => Ok(header),
            false => Err(LogError::IndexMismatch),
        }
    }

    /// Reads an entry's header and body.
    pub(super) fn entry(&mut self, row: &Row) -> Result<(RecordHeader, Bytes), LogError> {
        let header = self.header_of(row)?;
        Ok((header, self.body(&header)?))
    }
}
