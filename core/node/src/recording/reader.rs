//! Parses a recording.

use std::fmt;

use bytes::Bytes;
use kingbus_log::error::LogError;
use serde::de::DeserializeOwned;

use super::recorder::kind;
use super::{FRAME_BYTES_MAX, HEADER_LEN, MAGIC, Part, VERSION};

/// Reads a recording: `read(offset, len)` returns `len` bytes, fewer only at the end of the file.
pub type Read<'a> = dyn FnMut(u64, usize) -> Result<Bytes, LogError> + 'a;

/// An error from reading a recording.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// The file is not a recording.
    Foreign,
    /// The recording has an unsupported version.
    Version(u32),
    /// The recording is corrupt.
    Corrupt {
        /// Offset in the file.
        offset: u64,
        /// What was found there.
        what: &'static str,
    },
    /// The frame is intact, but this binary cannot decode it.
    Unknown {
        /// Offset in the file.
        offset: u64,
    },
    /// An I/O error.
    Failed(String),
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unreadable::Foreign => f.write_str("not a kingbus recording"),
            Unreadable::Version(version) => write!(
                f,
                "recording format version {version} is not supported; expected {VERSION}"
            ),
            Unreadable::Corrupt { offset, what } => {
                write!(f, "corrupt at offset {offset}: {what}")
            }
            Unreadable::Unknown { offset } => write!(
                f,
                "cannot decode offset {offset}. Replay it with the binary that recorded it"
            ),
            Unreadable::Failed(text) => f.write_str(text),
        }
    }
}

/// A cursor in a recording.
#[derive(Debug, Default)]
pub struct RecordingReader {
    offset: u64,
}

impl RecordingReader {
    /// Returns the offset of the next frame, or the end of the recording after the last one.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the next frame. Returns None if no complete frame remains; [`offset`](Self::offset)
    /// then distinguishes a clean end from a truncated frame.
    pub fn next(&mut self, read: &mut Read<'_>) -> Result<Option<Part>, Unreadable> {
        if self.offset == 0 {
            self.file_header(read)?;
        }
        let offset = self.offset;
        let corrupt = |what| Unreadable::Corrupt { offset, what };
        let header = get(read, offset, HEADER_LEN)?;
        if header.len() < HEADER_LEN {
            return Ok(None);
        }
        if word(&header, 12) != crc32c::crc32c(&header[..12]) {
            return Err(corrupt("frame header checksum mismatch"));
        }
        let len = word(&header, 0) as usize;
        if len > FRAME_BYTES_MAX {
            return Err(corrupt("frame too long"));
        }
        let body = get(read, offset + HEADER_LEN as u64, len)?;
        if body.len() < len {
            return Ok(None);
        }
        if word(&header, 8) != crc32c::crc32c(&body) {
            return Err(corrupt("frame checksum mismatch"));
        }
        let part = part(header[4], &body).ok_or(Unreadable::Unknown { offset })?;
        self.offset += (HEADER_LEN + len) as u64;
        Ok(Some(part))
    }

    fn file_header(&mut self, read: &mut Read<'_>) -> Result<(), Unreadable> {
        let header = get(read, 0, HEADER_LEN)?;
        if header.len() < HEADER_LEN || &header[..8] != MAGIC {
            return Err(Unreadable::Foreign);
        }
        if word(&header, 12) != crc32c::crc32c(&header[..12]) {
            let what = "file header checksum mismatch";
            return Err(Unreadable::Corrupt { offset: 0, what });
        }
        match word(&header, 8) {
            VERSION => self.offset = HEADER_LEN as u64,
            version => return Err(Unreadable::Version(version)),
        }
        Ok(())
    }
}

fn get(read: &mut Read<'_>, offset: u64, len: usize) -> Result<Bytes, Unreadable> {
    read(offset, len).map_err(|error| Unreadable::Failed(error.to_string()))
}

fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn part(kind: u8, body: &[u8]) -> Option<Part> {
    Some(match kind {
        kind::BEGIN => Part::Begin(Box::new(whole(body)?)),
        kind::INPUT => Part::Input(Box::new(whole(body)?)),
        kind::STATE => Part::State(whole(body)?),
        kind::END => Part::End,
        _ => return None,
    })
}

/// Decodes a value that must use all of `body`.
fn whole<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(body).ok()?;
    rest.is_empty().then_some(value)
}
