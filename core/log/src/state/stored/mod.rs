//! Defines the formats in which state is stored in the log, the index and snapshots, separately
//! from the in-memory types.
//!
//! Each version has its own module, whose formats never change: tests compare them with bytes
//! written by the release that introduced them. Each builds on the earlier ones, so version 6 writes
//! most of them. Numbers, sets, UUIDs and index rows have the same format in all versions.

mod command;
pub(crate) mod delay;
pub(crate) mod v1;
pub(crate) mod v2;
pub(crate) mod v3;
pub(crate) mod v4;
pub(crate) mod v5;
pub(crate) mod v6;

use kingbus_base::version::{Unreadable, Version};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::applied::Applied;
use super::legacy;

/// The cluster version that introduced the CAs of servers and channels.
pub(super) const CAS_VERSION: Version = Version(7);

/// The cluster version from which a removed candidate's differences are kept.
pub const DIFFERENCES_VERSION: Version = Version(7);

/// The first version that records what a promotion has left out.
pub(crate) const PROMOTION_FACTS_VERSION: Version = Version(7);

/// A value that contains an applied state: a base, a checkpoint or the start of a log.
pub(crate) trait State: Sized {
    type V1: DeserializeOwned + Into<Self>;
    type V2: DeserializeOwned + Into<Self>;

    fn applied_mut(&mut self) -> Option<&mut Applied>;
}

/// Recordings contain states. They use the stored layout, because some fields are only in its extensions.
impl Serialize for Applied {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (v2::Applied::from(self), v6::Extensions::of(self)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Applied {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Applied, D::Error> {
        let (part, extensions) = <(v2::Applied, v6::Extensions)>::deserialize(deserializer)?;
        let mut applied = part.into();
        extensions.restore(&mut applied);
        Ok(applied)
    }
}

/// Encodes a state in the layout of version 6, whatever its cluster version is. `first` is the prefix byte
/// of version 1, and `body` contains the version 2 part of `applied`.
pub(crate) fn encode_state(first: u8, body: &impl Serialize, applied: &Applied) -> Vec<u8> {
    let version = applied.cluster_version.max(Version::MINIMUM);
    encode(
        &[first + version.0 - 1],
        &(body, v6::Extensions::of(applied)),
    )
}

/// Decodes a state of any version. `first` is the prefix byte of version 1.
pub(crate) fn decode_state<T: State>(
    what: &'static str,
    bytes: &[u8],
    first: u8,
    supported_version: Version,
) -> Result<T, Unreadable> {
    let (version, body) = version(what, bytes, first, supported_version)?;
    if version < Version::MINIMUM {
        return legacy::layouts::decode(version, body);
    }
    decode_extended(body, v6::Extensions::restore)
}

/// Decodes the version 2 part of a state, and the extensions after it.
pub(crate) fn decode_extended<T: State, E: DeserializeOwned>(
    body: &[u8],
    restore: fn(E, &mut Applied),
) -> Result<T, Unreadable> {
    let (part, extensions): (T::V2, E) = decode(body)?;
    let mut state: T = part.into();
    if let Some(applied) = state.applied_mut() {
        restore(extensions, applied);
    }
    Ok(state)
}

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
