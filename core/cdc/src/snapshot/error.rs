//! Defines the errors of reading a snapshot.

use kingbus_base::invalid::InvalidValue;
use kingbus_rows::error::KeyError;

use crate::Unreadable;
use crate::error::TableError;

/// The last key is part of the position.
pub(super) const KEY_BYTES_MAX: usize = 8 << 10;

const KEYLESS: &str =
    "Without a key, a table must be InnoDB, and cannot be read by key range or with --lines rows";

/// Why a snapshot cannot read the requested rows.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Request(#[from] InvalidValue),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Table(#[from] TableError),
    #[error("{}", .0.text)]
    Row(Unreadable),
    #[error(
        "{table} was created or renamed without DDL in the binlog, so it may have hidden data. Run `kingbus \
         schema snapshot` if the source has it too. Otherwise add '!{table}**' to the tables"
    )]
    UnknownTable { table: String },
    #[error(
        "this stream excludes {database}.{table}. Include it, or cancel the request with `kingbus \
         consumers snapshot NAME --cancel`"
    )]
    Excluded { database: String, table: String },
    #[error("the query server's account may not read {database}.*. Grant SELECT, or exclude it")]
    Revoked { database: String },
    #[error(
        "the query server has the replication filter {field}={rules}, so rows may be missing. Choose a \
         server without filters"
    )]
    Filtered { field: String, rules: String },
    #[error(
        "{pattern} matches no table on the query server that the consumer may read. Check its spelling \
         and case"
    )]
    NoMatch { pattern: String },
    #[error(
        "{table} is system-versioned, which snapshots do not support. Exclude it with !{table}"
    )]
    Versioned { table: String },
    #[error("{table} has a column of an unsupported type")]
    UnsupportedType { table: String },
    #[error(
        "{table} has no primary key or NOT NULL unique key. Add one, or add '!{table}' to --tables. \
         {KEYLESS}"
    )]
    NoKey { table: String },
    #[error(
        "a column of the primary key of {table} is excluded. Include it, or exclude the table. \
         {KEYLESS}"
    )]
    KeyExcluded { table: String },
    #[error(
        "a MariaDB replica can read a table without a key only with log_bin and log_slave_updates. \
         Enable them on the query server, or exclude the table"
    )]
    UnloggedUpdates,
    #[error("the source has binlog_row_image = {image}. Set it to FULL")]
    RowImage { image: String },
    #[error(
        "the query server's account may not see its replication filters. Grant it REPLICATION CLIENT, \
         or on MariaDB SLAVE MONITOR"
    )]
    FiltersHidden,
    #[error(
        "the account '{user}' on the query server lacks the SELECT privilege on {tables}. Name the \
         databases or tables with --tables, and grant it on those"
    )]
    Denied { user: String, tables: String },
    #[error("the query server reports error {code}: {message}")]
    Server { code: u16, message: String },
    #[error("the position has a malformed key")]
    MalformedKey,
    #[error(
        "a column of the primary key of {table} is masked, which only a sink can read, and only with a \
         hash. Change the mask, or add '!{table}' to the table patterns"
    )]
    KeyHidden { table: String },
    #[error(
        "{table} has another primary key on the query server than on the source, so its rows would arrive \
         twice. Give it the same one on both, or choose another query server"
    )]
    OtherKey { table: String },
    #[error("{text:?} is not a value of the column {column}")]
    Bound { text: String, column: String },
    #[error("the query server sent a malformed row")]
    MalformedRow,
    #[error("a key of {database}.{table} is longer than {KEY_BYTES_MAX} bytes")]
    KeyTooLong { database: String, table: String },
}
