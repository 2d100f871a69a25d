//! Defines the requests that manage streams, and the paths within a stream.

use kingbus_platform::config::new_source::NewSource;
use serde::{Deserialize, Serialize};

/// A stream to create.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewStream {
    /// Up to 32 lowercase letters, digits, `-` and `_`.
    pub name: String,
    /// Its source, as for `PUT /v1/source`.
    pub source: Option<NewSource>,
    /// The nodes that store it. By default they are chosen by zone and load.
    pub nodes: Option<Vec<u64>>,
    /// The number of nodes: 3 (the default), 5 or 1.
    pub copies: Option<usize>,
    /// A MySQL port of its own, on each of its nodes.
    pub port: Option<u16>,
    /// Ingest pauses while this many bytes of binlog are retained.
    pub quota_bytes: Option<u64>,
    /// Whether to reuse another stream's former name or port, whose replicas would then read this stream.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_old_replicas: bool,
}

/// The settings of a stream that are to change.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StreamSettings {
    /// Its own MySQL port, or 0 for none.
    pub port: Option<u16>,
    /// Its quota, or 0 for none.
    pub quota_bytes: Option<u64>,
    /// Whether to reuse another stream's former port, whose replicas would then read this stream.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_old_replicas: bool,
}

/// Where a stream is to move.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StreamMove {
    /// All its nodes after the move. By default they are chosen by zone and load.
    pub nodes: Option<Vec<u64>>,
    /// The number of nodes: 3, 5 or 1. By default it stays the same.
    pub copies: Option<usize>,
}

/// The copy of a stream to discard and fetch again.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StreamRebuild {
    /// The node that has the copy.
    pub node: u64,
}

/// Marks an unversioned route. The command line needs those, because they wait for the result.
pub const AS_IS: &str = "unversioned";

/// Returns the path of a route in a stream.
pub fn in_stream(name: &str, path: &str) -> String {
    match path.strip_prefix("/v1") {
        Some(rest) => format!("/v1/streams/{name}{rest}"),
        None => format!("/v1/streams/{name}/{AS_IS}{path}"),
    }
}
