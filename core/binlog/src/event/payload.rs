//! Parses TRANSACTION_PAYLOAD, which holds a compressed transaction without its GTID event.

use kingbus_base::reader::Reader;

use super::{Checksum, EventError, Header, kind};

/// Fields of the header (`Transaction_payload_event` of MySQL): code, length and value of each,
/// all three length-encoded.
const FIELD_END: u64 = 0;
const FIELD_PAYLOAD_SIZE: u64 = 1;
const FIELD_COMPRESSION: u64 = 2;
const FIELD_UNCOMPRESSED_SIZE: u64 = 3;

/// How a payload is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadCompression {
    /// Uncompressed (255).
    None,
    /// zstd (0).
    Zstd,
    /// An unknown algorithm; the event is still forwarded.
    Other(u64),
}

/// The header of a TRANSACTION_PAYLOAD event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayloadHeader {
    pub compression: PayloadCompression,
    /// Total length of the contained events; 0 if unknown.
    pub uncompressed_size: u64,
    /// Length of the payload in the event.
    pub payload_size: u64,
    /// Offset of the payload from the start of the event.
    pub payload_offset: usize,
}

impl PayloadHeader {
    /// Parses the header from an event or a prefix of it; 100 bytes are enough.
    pub fn parse(event: &[u8], checksum: Checksum) -> Result<PayloadHeader, EventError> {
        let head = Header::parse(event).ok_or(EventError::Truncated)?;
        if head.kind != kind::TRANSACTION_PAYLOAD {
            return Err(EventError::Kind(head.kind));
        }
        let mut payload = PayloadHeader {
            compression: PayloadCompression::None,
            uncompressed_size: 0,
            payload_size: 0,
            payload_offset: 0,
        };
        let mut r = Reader::new(event);
        r.bytes(super::HEADER_LEN).ok_or(EventError::Truncated)?;
        loop {
            let code = r.lenenc().ok_or(EventError::Truncated)?;
            if code == FIELD_END {
                break;
            }
            let value = r.lenenc_bytes().ok_or(EventError::Truncated)?;
            let number = Reader::new(value).lenenc();
            let number = number.ok_or(EventError::Field("payload header"));
            match code {
                FIELD_PAYLOAD_SIZE => payload.payload_size = number?,
                FIELD_COMPRESSION => payload.compression = compression(number?),
                FIELD_UNCOMPRESSED_SIZE => payload.uncompressed_size = number?,
                _ => {}
            }
        }
        payload.payload_offset = event.len() - r.len();
        let room = u64::from(head.len)
            .checked_sub((payload.payload_offset + checksum.trailer_len()) as u64)
            .ok_or(EventError::Truncated)?;
        if payload.payload_size != room {
            return Err(EventError::Field("payload size"));
        }
        Ok(payload)
    }
}

fn compression(code: u64) -> PayloadCompression {
    match code {
        0 => PayloadCompression::Zstd,
        255 => PayloadCompression::None,
        other => PayloadCompression::Other(other),
    }
}
