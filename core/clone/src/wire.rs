//! Defines the packets of the clone protocol, as in MySQL's `plugin/clone/include/clone.h` and
//! `storage/innobase/include/clone0desc.h`.
//!
//! After `COM_CLONE`, each payload starts with its type. The plugin's integers are little-endian, and
//! InnoDB's are big-endian.

use kingbus_base::text::printable;
use kingbus_protocol::packet::{HEADER_LEN, PACKET_BYTES_MAX, parse_header, write_packet};

/// The MySQL command after which a session speaks this protocol.
pub const COM_CLONE: u8 = 0x20;

pub(crate) const INIT: u8 = 1;
pub(crate) const EXECUTE: u8 = 4;
pub(crate) const ACK: u8 = 5;
pub(crate) const EXIT: u8 = 6;

/// The payload with which a recipient ends a connection.
pub const EXIT_COMMAND: [u8; 1] = [EXIT];

pub(crate) const LOCATORS: u8 = 1;
pub(crate) const DESCRIPTOR: u8 = 2;
pub(crate) const COLLATION: u8 = 6;
pub(crate) const COMPLETE: u8 = 99;
const ERROR: u8 = 100;
const SERVER_ERROR: u8 = 0xff;

/// The version that MySQL has had since 8.0.27.
pub(crate) const PROTOCOL_VERSION: u32 = 0x0102;
pub(crate) const DESCRIPTOR_VERSION: u32 = 100;
pub(crate) const INNODB: u8 = 12;

const STATE_DESCRIPTOR: u32 = 3;
const STARTS_STATE: u16 = 1;
const ACKNOWLEDGES_STATE: u16 = 2;

/// A descriptor follows the payload's type, its engine and the index of its locator.
pub(crate) const DESCRIPTOR_AT: usize = 3;

/// A payload holds at most one block of a file, which is far smaller.
const PAYLOAD_BYTES_MAX: usize = 4 * PACKET_BYTES_MAX;

/// `ER_UNKNOWN_ERROR`, which a recipient does not take for a network error that it could resume after.
const UNKNOWN_ERROR: u32 = 1105;

/// `ER_QUERY_INTERRUPTED` and `ER_CLONE_TOO_MANY_CONCURRENT_CLONES`.
const BUSY: [u32; 2] = [1317, 3634];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloneError {
    #[error(
        "The donor reports error {code}: {message}{}",
        if BUSY.contains(code) { "\nAnother clone may be running or ending. Try again later." } else { "" }
    )]
    Donor { code: u32, message: String },
    #[error(
        "The donor uses {what} {version:#x}, which this release does not know. Use --method dump."
    )]
    UnknownVersion { what: &'static str, version: u32 },
    #[error("A packet of the clone is malformed.")]
    Malformed,
    #[error("The clone has ended early.")]
    Truncated,
}

/// What a donor sends.
pub(crate) enum Response<'a> {
    /// The engines' locators, as an acknowledgement repeats them.
    Locators(&'a [u8]),
    /// The start or the end of a stage of the copy.
    State {
        payload: &'a [u8],
        is_end: bool,
    },
    /// Another descriptor, which its data may follow.
    Descriptor,
    Complete,
    /// Data, a plugin or a setting.
    Other,
}

impl<'a> Response<'a> {
    /// Returns the first response in `bytes` and its length with the headers, once it is there whole.
    pub(crate) fn first_in(bytes: &'a [u8]) -> Result<Option<(Response<'a>, usize)>, CloneError> {
        let (mut end, mut payload) = (0, None);
        loop {
            let Some((len, _)) = parse_header(&bytes[end..]) else {
                return Ok(None);
            };
            if end + len > PAYLOAD_BYTES_MAX {
                return Err(CloneError::Malformed);
            }
            let Some(part) = bytes.get(end + HEADER_LEN..end + HEADER_LEN + len) else {
                return Ok(None);
            };
            end += HEADER_LEN + len;
            let first = *payload.get_or_insert(part);
            if len < PACKET_BYTES_MAX {
                return Ok(Some((Response::parse(first)?, end)));
            }
        }
    }

    fn parse(payload: &'a [u8]) -> Result<Response<'a>, CloneError> {
        let (kind, body) = payload.split_first().ok_or(CloneError::Malformed)?;
        match *kind {
            LOCATORS => {
                let (version, locators) = body.split_first_chunk().ok_or(CloneError::Malformed)?;
                require(
                    "protocol version",
                    u32::from_le_bytes(*version),
                    PROTOCOL_VERSION,
                )?;
                Ok(Response::Locators(locators))
            }
            DESCRIPTOR => Response::of_descriptor(payload),
            COMPLETE => Ok(Response::Complete),
            ERROR => {
                let (code, message) = body.split_first_chunk().ok_or(CloneError::Malformed)?;
                Err(donor_error(u32::from_le_bytes(*code), message))
            }
            SERVER_ERROR => {
                let ([low, high, _state @ ..], message) =
                    body.split_first_chunk::<8>().ok_or(CloneError::Malformed)?;
                Err(donor_error(
                    u16::from_le_bytes([*low, *high]).into(),
                    message,
                ))
            }
            _ => Ok(Response::Other),
        }
    }

    /// A descriptor starts with its version, its length and its type. A state ends with its flags.
    fn of_descriptor(payload: &'a [u8]) -> Result<Response<'a>, CloneError> {
        let field = |nth: usize| {
            let bytes = payload
                .get(DESCRIPTOR_AT + 4 * nth..)
                .and_then(<[u8]>::first_chunk);
            bytes
                .copied()
                .map(u32::from_be_bytes)
                .ok_or(CloneError::Malformed)
        };
        require("descriptor version", field(0)?, DESCRIPTOR_VERSION)?;
        if field(2)? != STATE_DESCRIPTOR {
            return Ok(Response::Descriptor);
        }
        let flags = u16::from_be_bytes(*payload.last_chunk().ok_or(CloneError::Malformed)?);
        Ok(Response::State {
            payload,
            is_end: flags & (STARTS_STATE | ACKNOWLEDGES_STATE) == 0,
        })
    }
}

/// Whether `bytes` has the whole response to an acknowledgement.
pub fn is_complete(mut bytes: &[u8]) -> Result<bool, CloneError> {
    while let Some((response, len)) = Response::first_in(bytes)? {
        if let Response::Complete = response {
            return Ok(true);
        }
        bytes = &bytes[len..];
    }
    Ok(false)
}

/// Returns a state with only the flag that acknowledges it.
pub(crate) fn acknowledged(state: &[u8]) -> Vec<u8> {
    [&state[..state.len() - 2], &ACKNOWLEDGES_STATE.to_be_bytes()].concat()
}

/// Returns the packet with which a donor fails a command.
pub fn error_packet(message: &str) -> Vec<u8> {
    packet(
        &[
            &[ERROR][..],
            &UNKNOWN_ERROR.to_le_bytes(),
            message.as_bytes(),
        ]
        .concat(),
    )
}

/// Every packet has the sequence number 0.
pub(crate) fn packet(payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write_packet(&mut out, &mut 0, payload);
    out
}

fn require(what: &'static str, version: u32, known: u32) -> Result<(), CloneError> {
    if version != known {
        return Err(CloneError::UnknownVersion { what, version });
    }
    Ok(())
}

fn donor_error(code: u32, message: &[u8]) -> CloneError {
    let message = printable(&String::from_utf8_lossy(message)).into_owned();
    CloneError::Donor { code, message }
}
