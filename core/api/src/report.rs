//! Defines the health report that each member sends to the others once per second.

use kingbus_base::types::{Coordinate, NodeId};
use kingbus_binlog::gtid::GtidSet;
use serde::{Deserialize, Serialize};

use super::alert::{Alert, Kind};
use crate::failover_stats::CandidateLag;
use crate::states::{DiskState, NodeRole, ReplicaState};
use crate::status::{SourceStatus, json_only};

/// A node's health report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Report {
    /// The node's role, with the same values as `role` in the status.
    pub role: NodeRole,
    /// Whether the node is serving replicas.
    pub serving: bool,
    /// Raft term.
    pub term: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Size of the log up to the applied index in bytes, including purged entries.
    pub log_bytes: u64,
    /// Number of transactions in the cluster, including purged ones.
    pub transactions: u64,
    /// How long the node has been lagging behind the leader, in milliseconds.
    pub behind_ms: u64,
    /// `ok`, `nearly full`, `full` or `damaged`.
    pub disk: DiskState,
    /// For a learner: whether it has verified the data it received and found no corruption.
    #[serde(default)]
    pub checked: bool,
    /// Bytes of binlog on disk.
    pub kept_bytes: u64,
    /// Free disk space in bytes.
    pub free_bytes: Option<u64>,
    /// Estimated seconds until the disk is full, at the growth rate of the last day.
    pub full_in_s: Option<u64>,
    /// Version of the kingbus binary.
    pub program: String,
    /// The node's clock, in Unix seconds.
    pub unix_s: Option<u64>,
    /// Status of the source. Present only on the leader.
    pub source: Option<SourceStatus>,
    /// Clients that are reading binlog from the node.
    pub replicas: Vec<ReplicaReport>,
    /// The node's alerts.
    #[serde(rename = "findings")]
    pub alerts: Vec<Alert>,
    /// The replication state of the candidates other than the source. Present only on the leader.
    #[serde(default, with = "json_only")]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<CandidateLag>"))]
    pub candidates: Vec<CandidateLag>,
}

impl Report {
    /// Builds the report of a node that cannot open its log. `text` is the reason.
    pub fn for_corrupt_node(node: NodeId, text: &str) -> Report {
        Report {
            role: NodeRole::Corrupt,
            serving: false,
            term: 0,
            applied: 0,
            log_bytes: 0,
            transactions: 0,
            behind_ms: 0,
            disk: DiskState::Corrupt,
            checked: false,
            kept_bytes: 0,
            free_bytes: None,
            full_in_s: None,
            program: env!("CARGO_PKG_VERSION").to_owned(),
            unix_s: None,
            source: None,
            replicas: Vec::new(),
            alerts: vec![Alert {
                kind: Kind::DiskCorrupt,
                node: node.0,
                for_ms: 0,
                text: format!("Node {node}: {text}"),
            }],
            candidates: Vec::new(),
        }
    }
}

/// A client that reads binlog from a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplicaReport {
    /// User and address.
    pub client: String,
    /// The client's server ID.
    pub server_id: u32,
    /// The client's server UUID.
    pub uuid: Option<String>,
    /// `locating`, `streaming` or `waiting` (for new binlog from the source).
    pub state: ReplicaState,
    /// Send lag in milliseconds: how long the node has had binlog that the client has not been sent.
    /// It says nothing about what a replica has applied.
    pub behind_ms: u64,
    /// Position up to which everything has been sent.
    pub sent: Option<Coordinate>,
    /// Position up to which the client has acknowledged, if it uses semi-sync.
    pub acknowledged: Option<Coordinate>,
    /// GTIDs that the node has but has not sent to the client. Null if the client started from a
    /// binlog position and is lagging.
    pub lacks: Option<GtidSet>,
    /// The replica's `report_host:report_port`, if it has set `report_host`.
    #[serde(default, with = "json_only")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    pub name: Option<String>,
}

/// A member, as seen by this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeReport {
    /// Node ID.
    pub node: u64,
    /// Address at which other nodes reach it.
    pub address: String,
    /// Time since its last report, in milliseconds.
    pub silent_ms: u64,
    /// Round-trip time in milliseconds. Null if unknown, and for this node itself.
    #[serde(default)]
    pub round_trip_ms: Option<u64>,
    /// Its latest health report.
    pub report: Option<Report>,
}
