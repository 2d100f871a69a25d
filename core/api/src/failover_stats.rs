//! Defines the figures on candidates and failovers that a node exports as metrics.

use serde::{Deserialize, Serialize};

/// What this node has measured as the leader. The counts restart with the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FailoverStats {
    /// The candidates other than the source. Empty unless this node is the leader.
    pub candidates: Vec<CandidateLag>,
    /// Failovers that have changed the source.
    pub failovers: u64,
    /// Switchovers that have changed the source.
    pub switchovers: u64,
    /// Failovers and switchovers that were abandoned.
    pub abandoned: u64,
    /// How long writes were unavailable during the last change of the source, in milliseconds.
    pub last_downtime_ms: Option<u64>,
}

/// The replication state of a failover candidate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CandidateLag {
    /// Its `HOST:PORT`.
    pub server: String,
    /// False if it is unreachable, or if its replication is stopped or fails.
    pub replicating: bool,
    /// Age of the oldest stored transaction that it had not applied at its last check, in milliseconds.
    /// Null if that check failed.
    pub lag_ms: Option<u64>,
    /// Why applications should not read from it, whatever its lag. A stopped applier is one reason.
    #[serde(default)]
    pub problem: Option<String>,
    /// Its server ID, which identifies its connection among the replicas. Null if it is unknown.
    #[serde(default)]
    pub server_id: Option<u32>,
}
