//! Defines what the status and `GET /v1/schema` report about the schema history.

use serde::{Deserialize, Serialize};

use crate::string_enum::string_enum;

/// The databases that belong to MySQL or MariaDB itself.
pub const SYSTEM_DATABASES: [&str; 4] =
    ["mysql", "sys", "information_schema", "performance_schema"];

string_enum! {
    /// Where the change stream gets the column names of new rows.
    NameOrigin {
        /// The source has `binlog_row_metadata = FULL`.
        Binlog = "binlog",
        /// The schema history.
        History = "history",
        /// Columns are identified by position.
        None = "none",
    }
}

/// Status of column names and the schema history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SchemaStatus {
    /// Where column names come from: `binlog`, `history` or `none`.
    pub names: NameOrigin,
    /// Whether `kingbus schema remove` has stopped tracking.
    pub stopped: bool,
    /// The leader's latest report.
    pub report: SchemaReport,
}

/// What the leader's schema tracker reports to all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SchemaReport {
    /// Number of tables in the schema history, without system tables. Null if there is no history,
    /// or the leader has not reported yet.
    pub tables: Option<u64>,
    /// How many of them have no known definition.
    pub unknown_tables: u64,
    /// How many of them have foreign key cascades that the source does not write to the binlog.
    pub unlogged_cascades: u64,
    /// The first five tables with such cascades.
    pub unlogged_cascade_tables: Vec<String>,
    /// The statement to run on the source, if the account may not read definitions that are needed.
    pub grant: Option<String>,
    /// Why the last attempt to read the source's schema failed.
    pub error: Option<String>,
}

/// A table on the source.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct KnownTable {
    /// Database name.
    pub database: String,
    /// Table name.
    pub table: String,
    /// Column names; empty if unknown.
    pub columns: Vec<String>,
    /// The columns with their types, and the key. Null if unknown.
    #[serde(default)]
    pub definition: Option<TableDescription>,
    /// Whether foreign key cascades change its rows without the source logging that.
    #[serde(default)]
    pub unlogged_cascades: bool,
}

/// A table's columns and key.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TableDescription {
    /// The columns, in order.
    pub columns: Vec<ColumnDescription>,
    /// The columns of the primary key. Empty if there is none, or the token may not read all of them.
    pub primary_key: Vec<String>,
}

/// A column of a table.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ColumnDescription {
    /// Column name.
    pub name: String,
    /// The type, as `COLUMN_TYPE` in `information_schema`. Null if unknown.
    #[serde(rename = "type")]
    pub column_type: Option<String>,
    /// Whether it accepts NULL. Null if unknown.
    pub nullable: Option<bool>,
}
