//! Defines the status of the query server and the sinks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::sink_tables::SinkTable;
use crate::status::json_only;
use crate::string_enum::string_enum;

/// The MySQL server from which snapshots and passed-through statements read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueryServerStatus {
    /// `HOST:PORT`. Null if it follows the source and there is none.
    pub address: Option<String>,
    /// The account on it.
    pub user: String,
    /// Whether it is the current source, whichever server that is.
    pub follows_source: bool,
    /// The leader's latest check. Null before the first one.
    pub health: Option<QueryServerHealth>,
}

/// The result of a check of the query server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueryServerHealth {
    /// Why it cannot be used.
    pub error: Option<String>,
    /// Transactions that the cluster has and the server has not applied.
    pub lag_transactions: u64,
    /// Age of the oldest of them, in milliseconds.
    pub lag_ms: u64,
}

string_enum! {
    /// What a sink is doing.
    SinkState {
        /// The leader is taking it over.
        Starting = "starting",
        Running = "running",
        /// Delivery fails, and is being retried.
        Retrying = "retrying",
        Paused = "paused",
        /// It cannot continue without an operator.
        Stopped = "stopped",
    }
}

/// A destination to which the cluster delivers row changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SinkStatus {
    /// The name of the sink and of its consumer.
    pub name: String,
    /// The brokers, or the scheme and host of the webhook.
    pub destination: String,
    /// `starting`, `running`, `retrying`, `paused` or `stopped`, or `unknown` while this node has no leader.
    pub state: SinkState,
    /// ID of the node that runs it.
    pub node: Option<u64>,
    /// Transactions after its stored position.
    pub lag_transactions: u64,
    /// That node's latest report.
    pub report: SinkReport,
    /// Whether all stale tables are known. That needs a schema history, and a leader.
    #[serde(default)]
    pub tracks_tables: bool,
    /// The tables that are stale, and those that a snapshot is reading now.
    #[serde(default)]
    pub tables: Vec<SinkTable>,
    /// Why its snapshot is suspended.
    pub snapshot_error: Option<String>,
    /// Why Kafka does not fence its earlier producers.
    pub fencing_error: Option<String>,
    /// The cause of its latest dead letter, until that is acknowledged.
    pub dead_letter: Option<String>,
}

/// What the node that runs a sink reports about it. Counts restart when another node takes over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SinkReport {
    /// Why it is retrying or has stopped.
    pub error: Option<String>,
    /// The latest reason why the destination's copy may differ from the source.
    pub warning: Option<String>,
    /// Age of the oldest unacknowledged transaction, in milliseconds. While the source is paused or
    /// unreachable, it is at least the time since the cluster last had all of its transactions.
    pub lag_ms: u64,
    /// Acknowledged records.
    pub records: u64,
    /// Acknowledged records in the last second.
    pub records_per_s: u64,
    /// Failed delivery attempts.
    pub errors: u64,
    /// Records that went to the dead-letter topic.
    pub dead_letters: u64,
    /// Whether it repairs all stale tables by itself, and on time. Only the leader knows that.
    #[serde(default, with = "json_only")]
    #[cfg_attr(feature = "schema", schemars(with = "bool"))]
    pub is_repairing: bool,
    /// The results of its scheduled verifications. Only the leader has them.
    #[serde(default, with = "json_only")]
    #[cfg_attr(feature = "schema", schemars(with = "Verifications"))]
    pub verifications: Verifications,
}

/// How many comparisons of a table with its topic have had each result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Verifications {
    /// The topic had exactly the table's rows.
    pub equal: u64,
    /// It differed, so the table became stale.
    pub different: u64,
    /// The comparison failed, or proved nothing.
    pub not_checked: u64,
    /// Names a table that was not checked in its last two turns, with the reason.
    pub error: Option<String>,
}

/// What a background task of the leader reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CdcReport {
    QueryServer(QueryServerHealth),
    /// The sinks that have started, by name.
    Sinks(BTreeMap<String, SinkReport>),
    /// What is unsafe about each sink and reader token, by its description. Only the leader gets it.
    Unsafe(BTreeMap<String, String>),
}
