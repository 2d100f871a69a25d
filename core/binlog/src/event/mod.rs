//! Parses the binlog events that kingbus must understand, without panicking on any input, and
//! builds the artificial events that a source generates for replicas. All other events pass through
//! as bytes.
//!
//! "Event" always means the whole event: header, body and the trailing CRC32, if any.

pub mod boundary;
mod collation;
pub mod crc;
mod downgrade;
mod file_extractor;
mod file_fingerprint;
mod format;
mod gtid;
mod header;
mod heartbeat;
mod incident;
pub mod listing;
pub mod mariadb;
mod payload;
mod query;
mod rotate;
mod scn_event;

use crate::gtid::GtidError;
pub use collation::{charset, collation};
pub use downgrade::downgrade;
pub use file_extractor::FileExtractor;
pub use file_fingerprint::FileFingerprint;
pub use format::{
    FormatDescription, dated_after, for_mid_file_start, with_checksum, without_created,
};
pub use gtid::{GtidEvent, parse_previous_gtids};
pub use header::{HEADER_LEN, Header, event_len, flags, kind};
pub use heartbeat::{Heartbeat, make_heartbeat, make_heartbeat_v2};
pub use incident::make_gap_incident;
pub use payload::{PayloadCompression, PayloadHeader};
pub use query::Query;
pub use rotate::{Rotate, file_name, make_rotate, rotate_to};
pub use scn_event::{clock, make_scn_event};

/// The first bytes of every binlog file.
pub const MAGIC: [u8; 4] = [0xfe, b'b', b'i', b'n'];

/// Length of an event's checksum.
pub const CHECKSUM_LEN: usize = 4;

/// The checksum algorithm of a file's events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Checksum {
    None,
    /// CRC32 of the rest, 4 bytes.
    #[default]
    Crc32,
}

impl Checksum {
    /// Returns the length of the checksum in bytes.
    #[inline]
    pub fn trailer_len(self) -> usize {
        match self {
            Checksum::None => 0,
            Checksum::Crc32 => CHECKSUM_LEN,
        }
    }
}

/// An error from parsing an event.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventError {
    /// The event ends before its fields do, or its length does not match the header.
    #[error("the event is truncated")]
    Truncated,
    /// The event is not of the expected kind.
    #[error("unexpected event of type {0}")]
    Kind(u8),
    /// The binlog is of a version other than 4.
    #[error("binlog version {0} is not supported; expected 4")]
    BinlogVersion(u16),
    /// The checksum algorithm is not known.
    #[error("unknown checksum algorithm {0}")]
    ChecksumAlgorithm(u8),
    /// A field has a value that no source writes.
    #[error("invalid value in event field {0}")]
    Field(&'static str),
    /// The GTID set in it is malformed.
    #[error("{0}")]
    Gtid(GtidError),
}

impl From<GtidError> for EventError {
    fn from(e: GtidError) -> Self {
        EventError::Gtid(e)
    }
}

/// Whether the last 4 bytes are the CRC32 of the rest.
///
/// In the format description of an open file, [`flags::IN_USE`] is set after the checksum is
/// computed, so the flag is ignored.
#[inline]
pub fn checksum_ok(event: &[u8]) -> bool {
    let Some((covered, stored)) = event.split_last_chunk::<CHECKSUM_LEN>() else {
        return false;
    };
    checksum_of(covered) == u32::from_le_bytes(*stored)
}

/// Computes the CRC32 of an event, given without its checksum.
#[inline]
fn checksum_of(covered: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    match Header::parse(covered) {
        Some(head) if head.kind == kind::FORMAT_DESCRIPTION && head.flags & flags::IN_USE != 0 => {
            let flags = head.flags & !flags::IN_USE;
            crc.update(&Header { flags, ..head }.encode());
            crc.update(&covered[HEADER_LEN..]);
        }
        _ => crc.update(covered),
    }
    crc.finalize()
}

/// Splits a whole event into header and body, dropping the checksum.
#[inline]
fn split(event: &[u8], checksum: Checksum) -> Result<(Header, &[u8]), EventError> {
    let head = Header::parse(event).ok_or(EventError::Truncated)?;
    if head.len as usize != event.len() {
        return Err(EventError::Truncated);
    }
    let end = event.len().saturating_sub(checksum.trailer_len());
    let body = event.get(HEADER_LEN..end).ok_or(EventError::Truncated)?;
    Ok((head, body))
}

/// Like [`split`], but also checks the kind.
#[inline]
fn split_kind(event: &[u8], kind: u8, checksum: Checksum) -> Result<(Header, &[u8]), EventError> {
    let (head, body) = split(event, checksum)?;
    if head.kind == kind {
        Ok((head, body))
    } else {
        Err(EventError::Kind(head.kind))
    }
}

/// Builds an event from a header and a body, optionally with a CRC32.
fn make(head: Header, body: &[u8], checksum: bool) -> Vec<u8> {
    let len = HEADER_LEN + body.len() + if checksum { CHECKSUM_LEN } else { 0 };
    let head = Header {
        len: u32::try_from(len).expect("made events are short"),
        ..head
    };
    let mut event = Vec::with_capacity(len);
    event.extend_from_slice(&head.encode());
    event.extend_from_slice(body);
    if checksum {
        let crc = checksum_of(&event);
        event.extend_from_slice(&crc.to_le_bytes());
    }
    assert_eq!(event.len(), len);
    event
}

/// Decodes hex, as used in the recordings of real sessions.
#[cfg(test)]
fn unhex(text: &str) -> Vec<u8> {
    let byte = |i| u8::from_str_radix(&text[i..i + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(byte).collect()
}
