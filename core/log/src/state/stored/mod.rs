//! Defines the formats in which state is stored in the log, the index and snapshots, separately
//! from the in-memory types.
//!
//! Each version has its own module, whose formats never change: tests compare them with bytes
//! written by the release that introduced them. So far, numbers, sets, UUIDs and index rows have
//! the same format in all versions. State is written in the current cluster version.

mod command;
pub(crate) mod v1;
pub(crate) mod v2;
pub(crate) mod v3;
pub(crate) mod v4;
pub(crate) mod v5;
pub(crate) mod v6;

use kingbus_base::version::{Unreadable, Version};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Encodes `head` followed by `body` (postcard).
pub(crate) fn encode(head: &[u8], body: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(body, head.to_vec()).expect("stored types are always encodable")
}

/// Decodes a complete body. Missing or trailing bytes are an error.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Unreadable> {
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        Ok((_, more)) => Err(format!("{} unexpected trailing bytes", more.len()).into()),
        Err(error) => Err(format!("malformed: {error}").into()),
    }
}

/// Splits a stored value into its version and the remaining bytes. The first byte encodes the
/// version, with `first` standing for version 1.
pub(crate) fn version<'a>(
    what: &'static str,
    bytes: &'a [u8],
    first: u8,
    supported_version: Version,
) -> Result<(Version, &'a [u8]), Unreadable> {
    let Some((byte, rest)) = bytes.split_first() else {
        return Err(format!("{what} is empty").into());
    };
    let is = Version((byte.wrapping_sub(first)).wrapping_add(1));
    match is {
        Version(0) => Err(format!("{what} has an invalid format version").into()),
        is if is <= supported_version => Ok((is, rest)),
        is => Err(Unreadable::later(what, is, supported_version)),
    }
}
