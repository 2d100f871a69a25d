//! Defines the I/O that a reader asks for, and its results.

use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_rows::sql;
use kingbus_schema::Name;

use crate::snapshot::{Chunk, Delay, Rows, Select};

/// Any call except `Wait`, `Report` and `Disconnect` may fail. Only `Unavailable` errors are retried.
#[derive(Clone, Debug)]
pub enum Call {
    /// Yields `Done` at this time.
    Wait { until_ms: u64 },
    /// Passes this to [`Changes::delay_read`](crate::Changes::delay_read), and yields `Done`.
    Report(Delay),
    /// Yields `Settings`.
    Settings,
    /// Replaces the connection with one to the configured server, and yields `Connected`.
    Connect,
    /// Closes the connection if there is one, kills its statement, and yields `Done`.
    Disconnect,
    /// Yields the server's current `Gtids`, even inside a view.
    Executed(Watermark),
    /// Waits until the node has these transactions, and yields its newest `Scn`.
    Locate(GtidSet),
    /// Yields `Rows` or `Error`.
    Query(Query),
    /// Yields `Chunk` or `Error`.
    Select(Select),
    /// Yields the next `Chunk` of the scan, which may be empty, or `Error`.
    Fetch { limit: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Watermark {
    Low,
    High,
}

#[derive(Debug)]
pub enum Answer {
    Done,
    Settings {
        /// Whether there is a connection to the server and account that are configured now.
        is_connected: bool,
        /// The source's `binlog_row_image`, if it is known.
        row_image: Option<String>,
    },
    Connected(Server),
    Gtids(GtidSet),
    Scn(Scn),
    /// Both are empty for a statement without a result.
    Rows {
        columns: Vec<String>,
        rows: Rows,
    },
    Chunk(Chunk),
    Error {
        code: u16,
        message: String,
    },
}

#[derive(Clone, Debug, Default)]
pub struct Server {
    /// Its UUID or server ID.
    pub identity: String,
    pub is_source: bool,
    pub flavor: Flavor,
    pub user: String,
}

/// A statement with a small result. An empty result is fine, unless its columns are given here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// Sets variables of the session.
    Set(&'static str),
    /// Lists the replication filters with `SHOW ... STATUS`.
    Replication(&'static str),
    Filters,
    /// Has a row if a MariaDB replica does not log what it applies.
    UnloggedUpdates,
    Grants,
    /// Database and name of each base table that meets a condition on `TABLE_SCHEMA` and `TABLE_NAME`.
    Tables(String),
    /// Those with a key. A join would take minutes on MySQL 5.7.
    KeyedTables(String),
    /// Tests the `SELECT` privilege.
    Probe(Name),
    Begin,
    /// Until `Rollback`, `Select` sees the rows as they are now.
    BeginView,
    Rollback,
    /// Holds off DDL until `Rollback`. Fails if the table is gone (1146), or a column is denied.
    Open(Name),
    /// Name, data type, column type, character set, collation, `COLUMN_KEY`, `IS_NULLABLE` and `EXTRA`.
    Columns(Name),
    /// Name and DDL.
    Ddl(Name),
    /// The columns of `SHOW INDEX`.
    Indexes(Name),
    /// Estimated rows, table type and engine.
    Status(Name),
    /// The transactions that MySQL is committing. Their rows are visible before they count as executed.
    Owned,
}

impl Query {
    pub fn sql(&self) -> String {
        match self {
            Query::Set(variables) => format!("SET SESSION {variables}"),
            Query::Replication(subject) => format!("SHOW {subject} STATUS"),
            Query::Filters => "SELECT FILTER_NAME, FILTER_RULE \
                 FROM performance_schema.replication_applier_filters"
                .to_owned(),
            Query::UnloggedUpdates => {
                "SELECT 1 FROM DUAL WHERE NOT (@@log_bin AND @@log_slave_updates)".to_owned()
            }
            Query::Grants => "SHOW GRANTS".to_owned(),
            Query::Tables(condition) => format!(
                "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES \
                 WHERE TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED'){condition}"
            ),
            Query::KeyedTables(condition) => format!(
                "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.COLUMNS \
                 WHERE COLUMN_KEY = 'PRI'{condition}"
            ),
            Query::Probe(name) => format!("SELECT 1 FROM {} LIMIT 0", sql::table(name)),
            Query::Begin => "BEGIN".to_owned(),
            Query::BeginView => "START TRANSACTION WITH CONSISTENT SNAPSHOT".to_owned(),
            Query::Rollback => "ROLLBACK AND NO CHAIN NO RELEASE".to_owned(),
            Query::Open(name) => format!(
                "SELECT 1 FROM (SELECT * FROM {}) AS t WHERE FALSE",
                sql::table(name)
            ),
            Query::Columns(name) => format!(
                "SELECT COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, CHARACTER_SET_NAME, COLLATION_NAME, COLUMN_KEY, \
                 IS_NULLABLE, EXTRA FROM information_schema.COLUMNS {} ORDER BY ORDINAL_POSITION",
                of_table(name)
            ),
            Query::Ddl(name) => format!("SHOW CREATE TABLE {}", sql::table(name)),
            Query::Indexes(name) => format!("SHOW INDEX FROM {}", sql::table(name)),
            Query::Status(name) => format!(
                "SELECT TABLE_ROWS, TABLE_TYPE, ENGINE FROM information_schema.TABLES {}",
                of_table(name)
            ),
            Query::Owned => "SELECT @@GLOBAL.gtid_owned".to_owned(),
        }
    }
}

fn of_table((database, table): &Name) -> String {
    format!(
        "WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {}",
        sql::text(database),
        sql::text(table)
    )
}
