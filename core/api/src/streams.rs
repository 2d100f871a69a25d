//! Defines stream names, what a node knows about its copy of a stream, and the overview of all streams.

use std::collections::BTreeMap;

use kingbus_base::invalid::InvalidValue;
use kingbus_base::text::printable;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use serde::{Deserialize, Serialize};

use crate::alert::{Alert, AlertStatus, Severity};
use crate::states::{Commits, SourceState};
use crate::string_enum::string_enum;

/// The stream that every node has, and that is meant when none is named.
pub const DEFAULT: &str = "default";

/// Maximum number of streams besides [`DEFAULT`].
pub const STREAMS_MAX: usize = 500;

const NAME_BYTES_MAX: usize = 32;

/// Checks a stream name. It must be usable as it is in a login name, a URL and a file name.
pub fn parse_name(name: &str) -> Result<String, InvalidValue> {
    let is_plain = |c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '_');
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.chars().all(is_plain)
        && !name.starts_with(['-', '_']);
    if !is_valid {
        return Err(InvalidValue::new(format!(
            "'{:.64}' is not a valid stream name. Use up to {NAME_BYTES_MAX} lowercase \
             letters, digits, '-' and '_', starting with a letter or digit.",
            printable(name)
        )));
    }
    Ok(name.to_owned())
}

/// From this cluster version on, all nodes accept the password that is derived for a stream.
pub const STREAM_PASSWORD_VERSION: u8 = 7;

/// Returns the name with which `user` logs in to a stream on the shared MySQL port.
pub fn login_name(user: &str, stream: &str) -> String {
    let suffix = format!("@{stream}");
    match stream == DEFAULT || user.ends_with(&suffix) {
        true => user.to_owned(),
        false => format!("{user}{suffix}"),
    }
}

/// The part of a copy's state that its node sends to all other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySummary {
    pub is_leader: bool,
    pub term: u64,
    pub serving: bool,
    pub voters: Vec<NodeId>,
    pub source: Option<SourceSummary>,
    pub replicas: u64,
    pub retained_bytes: u64,
    pub alerts: Vec<Alert>,
    #[serde(skip)]
    pub details: CopyDetails,
}

/// The part of a summary that travels in the report's trailer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyDetails {
    /// The disk space that this copy may still use.
    pub free_bytes: Option<u64>,
    /// Only a leader with a source has this and `failover`.
    pub commits: Option<Commits>,
    pub failover: Option<FailoverReadiness>,
}

string_enum! {
    /// What would happen if a stream's source failed now.
    FailoverReadiness {
        /// A candidate would replace it automatically.
        Ready = "ready",
        /// There is a usable candidate, but automatic failover is disabled.
        Manual = "manual",
        /// An alert says why no candidate could replace it.
        Blocked = "blocked",
        /// No candidate is configured.
        Unconfigured = "none",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceSummary {
    /// `HOST:PORT`.
    pub address: String,
    /// The server UUID and the version of the last source that was accepted.
    pub identity: Option<(Uuid, String)>,
    pub state: SourceState,
    pub lag_ms: Option<u64>,
}

/// The state of this node's copy of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyStatus {
    pub summary: CopySummary,
    /// The members of the Raft group, with their addresses.
    pub members: BTreeMap<NodeId, String>,
    /// Bytes of log so far, including purged ones.
    pub log_bytes: u64,
    /// Whether it has applied what the leader had committed a moment ago.
    pub is_current: bool,
    /// Whether another member has shown that it has lost its data.
    pub is_wiped: bool,
    /// Whether it leads, no membership change is in progress, and a quorum knows of the last one.
    pub is_stable_leader: bool,
    pub placement_version: u64,
    pub registry_version: u64,
    pub cluster_version: Version,
}

string_enum! {
    /// Whether a stream's copies are where they belong.
    StreamState {
        /// It has not elected its first leader yet.
        Creating = "creating",
        /// Copies are being added or removed.
        Moving = "moving",
        /// It has all its copies.
        Ready = "ready",
    }
}

/// The response of `GET /v1/streams`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Overview {
    /// The streams, by name. `default` is omitted while it is unused and others exist.
    pub streams: Vec<StreamOverview>,
    /// The nodes of the cluster.
    pub nodes: Vec<NodeOverview>,
    /// The alerts of all streams, most severe first. Those with the same name and node are merged.
    pub alerts: Vec<MergedAlert>,
}

impl Overview {
    pub fn stream(&self, name: &str) -> Option<&StreamOverview> {
        self.streams.iter().find(|stream| stream.name == name)
    }
}

/// A stream in the overview.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StreamOverview {
    /// The stream's name.
    pub name: String,
    /// Its ID, which is never reused.
    pub id: u64,
    /// `creating`, `moving` or `ready`.
    pub state: StreamState,
    /// The nodes that it is placed on.
    pub nodes: Vec<u64>,
    /// The nodes that serve its replicas now.
    pub serving: Vec<u64>,
    /// The node that leads it. Null if it has no leader.
    pub leader: Option<u64>,
    /// `HOST:PORT` of its source.
    pub source: Option<String>,
    /// The state of replication from the source. Null without a leader.
    pub source_state: Option<SourceState>,
    /// Lag behind the source in milliseconds, or null if unknown.
    pub lag_ms: Option<u64>,
    /// Number of clients that read its binlog, on all nodes.
    pub replicas: u64,
    /// Bytes of binlog on each of its nodes.
    pub retained_bytes: u64,
    /// Ingest pauses at this many retained bytes.
    pub quota_bytes: Option<u64>,
    /// The disk space that it may still use on the fullest of its reachable nodes.
    #[serde(default)]
    pub free_bytes: Option<u64>,
    /// What commits on its source wait for, as in the status. Null without a source or a leader.
    #[serde(default)]
    pub commits: Option<Commits>,
    /// `ready` for automatic failover, `manual`, `blocked`, or `none` without candidates. Null without a
    /// source or a leader.
    #[serde(default)]
    pub failover: Option<FailoverReadiness>,
    /// Its own MySQL port.
    pub port: Option<u16>,
    /// The severity of its most severe alert.
    pub severity: Option<Severity>,
}

/// A node in the overview.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeOverview {
    /// Its `cluster.id`.
    pub node: u64,
    /// Its `cluster.zone`.
    pub zone: Option<String>,
    /// Whether it has reported recently.
    pub reachable: bool,
    /// Whether streams are kept off it.
    pub drained: bool,
    /// Number of streams that it stores, besides `default`.
    pub streams: u64,
    /// Number of those that it leads.
    pub leaders: u64,
    /// Number of clients that read binlog from it, in all streams. Null if it is unreachable.
    #[serde(default)]
    pub replicas: Option<u64>,
    /// Bytes of binlog that it stores, in all streams. Null if it is unreachable.
    #[serde(default)]
    pub retained_bytes: Option<u64>,
    /// Its free disk space. Null if unknown.
    #[serde(default)]
    pub free_bytes: Option<u64>,
    /// `HOST:PORT` of its admin port, once it has reported.
    pub admin: Option<String>,
}

/// An alert, with all the streams that have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MergedAlert {
    /// The alert of the first stream.
    pub alert: AlertStatus,
    /// The affected streams. Empty if the alert concerns a node as a whole.
    pub streams: Vec<String>,
}

/// Adds `--stream` to the commands that a message suggests, so that they do not act on the default stream.
pub fn with_stream_option(text: &str, stream: &str) -> String {
    const OF_CLUSTER: [&str; 7] = [
        "archive streams",
        "check-config",
        "init",
        "members",
        "serve",
        "stream",
        "upgrade",
    ];
    let needs_it = |command: &str| {
        !command.contains("--stream")
            && !command.contains("--all-streams")
            && !OF_CLUSTER.iter().any(|name| command.starts_with(name))
    };
    let parts =
        text.split('`')
            .enumerate()
            .map(|(nth, part)| match part.strip_prefix("kingbus ") {
                Some(command) if nth % 2 == 1 && needs_it(command) => {
                    format!("{part} --stream {stream}")
                }
                Some(_) | None => part.to_owned(),
            });
    parts.collect::<Vec<_>>().join("`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_safe_in_paths_and_logins() {
        for name in ["a", "7", "eu-west_shard-007", &"x".repeat(32)] {
            assert_eq!(parse_name(name).as_deref(), Ok(name));
        }
        for name in [
            "",
            "..",
            "a.b",
            "a/b",
            "a@b",
            "a+b",
            "-a",
            "A",
            "ä",
            "a\n",
            &"x".repeat(33),
        ] {
            assert!(
                parse_name(name).is_err_and(|text| !text.to_string().contains('\n')),
                "{name}"
            );
        }
    }
}
