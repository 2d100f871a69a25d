//! Defines the results of `kingbus top` and `kingbus history`, and what an undo needs to know of a table.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The largest transactions and the busiest tables of a range.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Top {
    /// The transactions that changed the most rows, largest first.
    pub transactions: Vec<TopTransaction>,
    /// The tables with the most row changes, busiest first.
    pub tables: Vec<TableChanges>,
    /// The latest transactions whose effect cannot be counted, such as DDL and statement-format writes.
    pub uncounted: Vec<TopTransaction>,
    /// The GTID of the latest DDL that is not among them because it changes no table, such as a `GRANT`.
    pub other_ddl: Option<String>,
    /// The connections to the source that changed the most rows, busiest first.
    #[serde(default)]
    pub connections: Vec<TopConnection>,
    /// How many statement-format writes to unrelated tables, such as a checksum tool's, were left out.
    #[serde(default)]
    pub unrelated_statements: u64,
    /// Whether the requested start is before the oldest available transaction.
    #[serde(default)]
    pub start_purged: bool,
}

/// What one connection to the source changed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopConnection {
    /// Its ID, as in `SHOW PROCESSLIST`.
    pub connection: u32,
    /// The number of its transactions that changed rows.
    pub transactions: u64,
    /// The number of row changes.
    pub rows: u64,
    /// The first of those transactions.
    pub first_scn: Scn,
    /// Its commit time.
    pub first_at: String,
    /// The last of them.
    pub last_scn: Scn,
    /// Its commit time.
    pub last_at: String,
    /// The changes of the first 16 tables that it wrote.
    pub tables: Vec<TableChanges>,
}

/// A transaction and what it changed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopTransaction {
    /// Its sequence change number.
    pub scn: Scn,
    /// Its GTID.
    pub gtid: String,
    /// Its commit time.
    pub at: String,
    /// The ID of its connection to the source. Null unless the binlog has it.
    pub connection: Option<u32>,
    /// The number of row changes.
    pub rows: u64,
    /// The changes by table.
    pub tables: Vec<TableChanges>,
    /// The start of the statement that changed the most rows. Null unless the binlog has it.
    pub statement: Option<String>,
}

/// The row changes of one table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TableChanges {
    /// Database name.
    pub database: String,
    /// Table name.
    pub table: String,
    /// Inserted rows.
    pub inserts: u64,
    /// Updated rows.
    pub updates: u64,
    /// Deleted rows.
    pub deletes: u64,
}

impl TableChanges {
    pub fn rows(&self) -> u64 {
        self.inserts + self.updates + self.deletes
    }

    pub fn add(&mut self, other: &TableChanges) {
        self.inserts += other.inserts;
        self.updates += other.updates;
        self.deletes += other.deletes;
    }
}

/// Values by column name, exactly as the change stream writes them.
pub type Values = BTreeMap<String, Box<RawValue>>;

#[cfg(feature = "schema")]
type ValuesSchema = Option<BTreeMap<String, serde_json::Value>>;

/// The changes of one row.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RowHistory {
    /// The changes, oldest first.
    pub changes: Vec<RowChange>,
    /// The first transaction that was searched.
    pub first_scn: Scn,
    /// Whether older changes, or further keys of the row, were left out.
    pub truncated: bool,
    /// How many statement-format writes to unrelated tables, such as a checksum tool's, were left out.
    #[serde(default)]
    pub unrelated_statements: u64,
    /// Whether the requested start is before the oldest available transaction.
    #[serde(default)]
    pub start_purged: bool,
    /// A former name of the table in the searched range. The changes under that name are left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renamed_from: Option<String>,
    /// Whether a foreign key can change the table's rows without the source logging that.
    #[serde(default)]
    pub unlogged_cascades: bool,
    /// Whether the row index was used.
    pub indexed: bool,
    /// The row at the requested time.
    pub as_of: Option<RowState>,
    /// A warning if the stored binlog may lack the source's newest transactions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<String>,
}

/// A change of a row, or an event that may have changed it without a row image.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RowChange {
    /// The transaction's sequence change number.
    pub scn: Scn,
    /// Its GTID.
    pub gtid: String,
    /// Its commit time.
    pub at: String,
    /// The ID of its connection to the source. Null unless the binlog has it.
    pub connection: Option<u32>,
    /// `insert`, `update` or `delete`; otherwise `ddl`, `truncate`, `statement`, `rollback`, `incident` or
    /// `unreadable`.
    pub op: String,
    /// The primary key before the change, or that of an inserted row.
    #[cfg_attr(feature = "schema", schemars(with = "ValuesSchema"))]
    pub key: Option<Values>,
    /// The row before the change.
    #[cfg_attr(feature = "schema", schemars(with = "ValuesSchema"))]
    pub before: Option<Values>,
    /// The row after the change.
    #[cfg_attr(feature = "schema", schemars(with = "ValuesSchema"))]
    pub after: Option<Values>,
    /// The changed columns, in the table's order.
    #[serde(default)]
    pub columns: Vec<String>,
    /// The statement or the reason, for an event without a row image.
    pub text: Option<String>,
}

/// A row at some time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RowState {
    /// Whether the row existed. Null if the searched binlog does not tell.
    pub exists: Option<bool>,
    /// Its values.
    #[cfg_attr(feature = "schema", schemars(with = "ValuesSchema"))]
    pub row: Option<Values>,
    /// Whether DDL, a statement, a partial row image or an unlogged cascade may hide a change.
    pub uncertain: bool,
}

/// What the binlog does not say about a table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TableFacts {
    /// The name, `EXTRA` and generation expression of each column. Empty if the table is missing, or hidden
    /// from the account.
    pub columns: Vec<Vec<String>>,
    /// The name and event of each trigger.
    pub triggers: Vec<Vec<String>>,
    /// Whether the account may see triggers.
    pub sees_triggers: bool,
    /// The storage engine.
    pub engine: String,
    /// The foreign keys of which it is the parent or the child.
    pub foreign_keys: BTreeSet<ForeignKey>,
    /// Whether the account may see the foreign keys of all tables.
    pub sees_foreign_keys: bool,
    /// The indexes by name.
    pub indexes: BTreeMap<String, Index>,
    /// Whether it is one of MariaDB's system-versioned tables.
    pub is_versioned: bool,
    /// The server's estimate of its row count.
    pub rows: u64,
}

/// A foreign key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ForeignKey {
    /// The name of the constraint.
    pub name: String,
    /// The database and name of the referencing table.
    pub child: (String, String),
    /// The referencing columns.
    pub child_columns: Vec<String>,
    /// The database and name of the referenced table.
    pub parent: (String, String),
    /// The referenced columns.
    pub parent_columns: Vec<String>,
    /// What a delete of the parent does.
    pub on_delete: ReferentialAction,
    /// What a change of the referenced columns does.
    pub on_update: ReferentialAction,
}

/// What a foreign key does to the children of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum ReferentialAction {
    /// The statement fails.
    #[default]
    Restrict,
    /// They are deleted or updated too.
    Cascade,
    /// Their references become NULL.
    SetNull,
}

/// An index of a table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Index {
    /// Whether it is a primary or unique key.
    pub is_unique: bool,
    /// The column names. An expression has an empty name.
    pub columns: Vec<String>,
}

/// Where the binlog of an undo comes from.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UndoSource {
    /// What tells the source from other servers. Null if it cannot be asked.
    pub server: Option<String>,
    /// A warning if the stored binlog may lack the source's newest transactions.
    pub stale: Option<String>,
}
