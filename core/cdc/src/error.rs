//! Defines the errors of decoding a transaction.

use std::fmt;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::budget::Exhausted;
use kingbus_rows::error::RowError;
use kingbus_schema::Name;

/// Why a transaction cannot be decoded. It is small, because every event returns a `Result`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("{0}")]
    Memory(Box<Exhausted>),
    #[error("the compressed transaction is truncated or corrupt")]
    CorruptPayload,
    #[error("the transaction uses an unknown compression algorithm")]
    UnknownCompression,
    #[error("malformed table map")]
    MalformedTableMap,
    #[error("the event has {mib} MiB, which exceeds the limit of {mib_max} MiB")]
    EventTooLarge { mib: usize, mib_max: usize },
}

/// Why a table's rows cannot be shown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    #[error("{0}")]
    Map(Box<RowError>),
    #[error(
        "columns of {database}.{table} cannot be excluded, because their names are unknown; see \
         `kingbus status`"
    )]
    NamesUnknown { database: String, table: String },
    #[error(
        "{database}.{table} has a temporal column in MariaDB 5.3's format, whose precision is unknown. \
         Grant REFERENCES to the replication account, and run `kingbus schema snapshot`"
    )]
    PrecisionUnknown { database: String, table: String },
    #[error(
        "DDL that bypassed the binlog has moved columns of {database}.{table}, so this change could show a \
         hidden value under another name. A sink gets past such changes with --on-stale skipped=resnapshot. \
         To prevent them, set binlog_row_metadata = FULL, which MySQL has since 8.0"
    )]
    ColumnsMoved { database: String, table: String },
    #[error(
        "the binlog has no column names for {database}.{table}, and the source can no longer confirm their \
         order at that time, so this change could show a hidden value under another name. A sink gets past \
         such changes with --on-stale skipped=resnapshot. To prevent them, set binlog_row_metadata = FULL, \
         which MySQL has since 8.0"
    )]
    OrderLost { database: String, table: String },
    #[error(
        "the source has not confirmed the definition of {database}.{table}, which exclusions and masks \
         depend on. Check that the source is up, and that kingbus's account has REFERENCES on the table"
    )]
    Unchecked { database: String, table: String },
    #[error("all columns of {database}.{table} are excluded; exclude the table instead")]
    AllExcluded { database: String, table: String },
    #[error(
        "{database}.{table} lacks an excluded or masked column, which may have been renamed. Put its new \
         name in the pattern, or remove the pattern if the column was dropped"
    )]
    HiddenColumnMissing { database: String, table: String },
    #[error(
        "DDL that bypassed the binlog may have given the values of a hidden column of {table} to another \
         column. If it has, hide that one from every sink and token. Then run `kingbus schema snapshot \
         --reveal '{pattern}'`"
    )]
    HiddenColumnVanished { table: String, pattern: String },
    #[error(
        "{table} may have the rows of {excluded}, which is excluded. In the tables of the sink or token, add \
         '!{table}' to exclude it too, or '{table}' to deliver it. If it is listed already, add \
         '{table}*' as well"
    )]
    RelativeOfExcluded { table: String, excluded: String },
    #[error(
        "{table} may have hidden data under another name, and kingbus could not read its definition. If the \
         table exists, grant REFERENCES on it to kingbus's account. Otherwise, in the tables of the sink or \
         token, add '!{table}' to exclude it, or '{table}' to deliver it"
    )]
    UnknownOrigin { table: String },
    #[error("{0}")]
    Misspelled(String),
    #[error("the masked column {column} of {database}.{table} has a malformed value")]
    Unhashable {
        database: String,
        table: String,
        column: String,
    },
}

impl TableError {
    pub fn relative_of_excluded(table: &Name, excluded: &Name) -> TableError {
        TableError::RelativeOfExcluded {
            table: format!("{}.{}", table.0, table.1),
            excluded: format!("{}.{}", excluded.0, excluded.1),
        }
    }
}

/// The error for a change that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// The transaction's SCN.
    pub scn: u64,
    pub text: String,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "transaction {}: {}", self.scn, self.text)
    }
}

impl From<Unreadable> for Refusal {
    fn from(error: Unreadable) -> Refusal {
        let text = format!(
            "{}. To continue without this change, resume with errors=skip (--skip-errors)",
            error.to_string().trim_end_matches('.')
        );
        Refusal::new(ErrorCode::Rejected, text)
    }
}
