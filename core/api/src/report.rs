//! What a member says of itself to the others, once a second.

use kingbus_base::types::{Coordinate, NodeId};
use kingbus_binlog::gtid::GtidSet;
use serde::{Deserialize, Serialize};

use super::finding::{Finding, Kind};
use crate::status::SourceStatus;

/// How a node is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Its role, as `role` of the status.
    pub role: String,
    /// Whether replicas are served.
    pub serving: bool,
    /// Raft term.
    pub term: u64,
    /// Last entry that counts.
    pub applied: u64,
    /// Bytes of the log up to there, purged ones too.
    pub log_bytes: u64,
    /// Transactions that the store has or had.
    pub transactions: u64,
    /// For how many milliseconds it lacks something that the leader has.
    pub behind_ms: u64,
    /// `ok`, `nearly full`, `full` or `damaged`.
    pub disk: String,
    /// Of a learner: whether it has read back what it was given, and knows of no damage.
    #[serde(default)]
    pub checked: bool,
    /// Bytes of binlog on the disk.
    pub kept_bytes: u64,
    /// Bytes that the disk has left.
    pub free_bytes: Option<u64>,
    /// Seconds until the disk is full, if binlog comes as it came within the last day.
    pub full_in_s: Option<u64>,
    /// Version of the program.
    pub program: String,
    /// What its clock says, in seconds since 1970.
    pub unix_s: Option<u64>,
    /// The source, if it leads.
    pub source: Option<SourceStatus>,
    /// Clients that read binlog.
    pub replicas: Vec<ReplicaReport>,
    /// What is wrong with it.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Of a node that cannot open its log, for this reason.
    pub fn of_damaged(node: NodeId, text: &str) -> Report {
        Report {
            role: "damaged".to_owned(),
            serving: false,
            term: 0,
            applied: 0,
            log_bytes: 0,
            transactions: 0,
            behind_ms: 0,
            disk: "damaged".to_owned(),
            checked: false,
            kept_bytes: 0,
            free_bytes: None,
            full_in_s: None,
            program: env!("CARGO_PKG_VERSION").to_owned(),
            unix_s: None,
            source: None,
            replicas: Vec::new(),
            findings: vec![Finding {
                kind: Kind::DiskDamaged,
                node: node.0,
                for_ms: 0,
                text: format!("node {node}: {text}"),
            }],
        }
    }
}

/// A client that reads binlog from a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// User and address.
    pub client: String,
    /// Its server id.
    pub server_id: u32,
    /// Its UUID.
    pub uuid: Option<String>,
    /// `locating`, `streaming` or `waiting` (for the source to go on).
    pub state: String,
    /// For how many milliseconds it was not sent all there is.
    pub behind_ms: u64,
    /// Up to where it was sent everything.
    pub sent: Option<Coordinate>,
    /// Up to where it has everything, if it is semi-synchronous.
    pub acknowledged: Option<Coordinate>,
    /// GTIDs that its node has and it was not sent; null: it began at a place that it named, and is behind.
    pub lacks: Option<GtidSet>,
}

/// A member, as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// Its number.
    pub node: u64,
    /// Where other nodes reach it.
    pub address: String,
    /// For how many milliseconds nothing was heard of it.
    pub silent_ms: u64,
    /// How many milliseconds a message to it and back takes; None: not known, or this node.
    #[serde(default)]
    pub round_trip_ms: Option<u64>,
    /// What it said last.
    pub report: Option<Report>,
}
