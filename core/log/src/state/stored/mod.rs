//! The forms in which state is kept in the log, the index and snapshots, apart from those it has in memory.
//!
//! Each version has a file, and what is in it never changes: `core/tests/released.rs` holds it against bytes
//! of the program that wrote it first. Numbers, sets, UUIDs and the rows of the index have one form for all
//! versions so far. State is written in the version that its cluster speaks.

pub mod first;
pub mod second;

use kingbus_base::version::{Unreadable, Version};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Bytes before a body, then the body (postcard).
pub fn encode(head: &[u8], body: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(body, head.to_vec()).expect("stored types are always encodable")
}

/// Reads a whole body: a byte more or less is an error.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Unreadable> {
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        Ok((_, more)) => Err(format!("{} bytes longer than it should be", more.len()).into()),
        Err(error) => Err(format!("malformed: {error}").into()),
    }
}

/// A stored thing whose first byte tells its version, with `first` for version 1: the version, and the rest.
pub fn version<'a>(
    what: &'static str,
    bytes: &'a [u8],
    first: u8,
    knows: Version,
) -> Result<(Version, &'a [u8]), Unreadable> {
    let Some((byte, rest)) = bytes.split_first() else {
        return Err(format!("{what} without a byte").into());
    };
    let is = Version((byte.wrapping_sub(first)).wrapping_add(1));
    match is {
        Version(0) => Err(format!("{what} of no version").into()),
        is if is <= knows => Ok((is, rest)),
        is => Err(Unreadable::later(what, is, knows)),
    }
}
