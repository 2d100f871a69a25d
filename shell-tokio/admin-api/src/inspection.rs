//! Defines the requests and responses that search row changes and undo them.

use serde::{Deserialize, Serialize};

use crate::request::{Endpoint, Raw, at};

/// Query parameters of `GET /v1/top`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TopQuery {
    /// The first transaction, as a time or another position.
    /// Default: `1 hour ago`
    pub since: Option<String>,
    /// The end of the range.
    /// Default: `latest`
    pub until: Option<String>,
    /// Table patterns.
    /// Default: all
    pub tables: Option<String>,
    /// The length of each list.
    /// Default: 10
    pub limit: Option<usize>,
}

/// Query parameters of `GET /v1/row-history`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct HistoryQuery {
    /// `DATABASE.TABLE`.
    pub table: String,
    /// The primary key: `7`, `7,abc`, `id=7,code=abc`, or JSON.
    pub key: String,
    /// The first transaction, as a time or another position. `earliest` includes the archive.
    /// Default: the oldest one on the node
    pub since: Option<String>,
    /// The end of the range.
    /// Default: `latest`
    pub until: Option<String>,
    /// Also return the row as it was at this time, or after this SCN or GTID.
    pub as_of: Option<String>,
    /// Leave out the changes of other connections to the source.
    pub connection: Option<u32>,
    /// Scan the binlog even if the row index has the table.
    #[serde(default)]
    pub scan: bool,
}

/// The row index of one node.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RowIndexStatus {
    /// The table patterns. Null if there is no index.
    pub tables: Option<String>,
    /// The number of stored transactions that it covers.
    pub transactions: u64,
    /// The number that it does not cover yet.
    pub lag_transactions: u64,
    /// Its size on disk.
    pub bytes: u64,
    /// Why it is not being built.
    pub error: Option<String>,
}

/// Body of `PUT /v1/row-index`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct IndexedTables {
    /// Table patterns, such as `shop.*,!shop.log`.
    pub tables: String,
}

/// Query parameters of an undo.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct UndoQuery {
    /// A GTID, a GTID set or an SCN.
    pub target: Option<String>,
    /// The start of a range, instead of `target`.
    pub since: Option<String>,
    /// Its end.
    /// Default: `latest`
    pub until: Option<String>,
    /// Table patterns.
    /// Default: all
    pub tables: Option<String>,
    /// A list of `insert`, `update` and `delete`.
    /// Default: all
    pub operations: Option<String>,
    /// Primary keys, one per line.
    /// Default: all
    pub keys: Option<String>,
    /// Only the transactions of this connection to the source.
    /// Default: all
    pub connection: Option<u32>,
    /// `stop`, `skip` or `overwrite`.
    /// Default: `stop`
    pub on_conflict: Option<String>,
    /// A list of obstacles to ignore, as for `kingbus undo --ignore`.
    pub ignore: Option<String>,
    /// A list of columns whose later changes are no conflict, as for `kingbus undo --exempt-columns`.
    pub exempt_columns: Option<String>,
    /// The time zone for generated columns, triggers and altered columns.
    /// Default: the server's
    pub time_zone: Option<String>,
}

impl UndoQuery {
    /// Returns the text whose hash identifies this undo in its state file. The path is not routed, but
    /// stored hashes include it.
    pub fn identity(&self) -> String {
        let endpoint: Endpoint<(), UndoQuery, (), Raw> = at("GET /v1/undo/rows");
        endpoint.query(self).target()
    }

    /// Whether the range is meant to reach the newest transaction of the source.
    pub fn is_open_ended(&self) -> bool {
        let is_latest =
            |until: &str| matches!(&*until.trim().to_ascii_lowercase(), "latest" | "now");
        self.target.is_none() && self.until.as_deref().is_none_or(is_latest)
    }
}

/// An undo.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UndoSql {
    /// The affected rows, and any warnings.
    pub summary: String,
    /// The script for the `mysql` client.
    pub sql: String,
}
