//! Turns row changes into the SQL that reverses them.
//!
//! After an undo, every selected row has its old values and no other row has changed, or the undo says what
//! differs and why.
//!
//! ```text
//! node:    binlog ──> Extractor ──> lines
//! command: lines ──> Planner ──> Plan
//!          lines ──> CascadeOrder ──last line first──> Script ──> SQL, printed or applied in batches
//! ```

#![forbid(unsafe_code)]

pub mod apply;
mod extract;
mod facts;
mod line;
mod order;
mod plan;
mod repeats;
pub mod scan;
mod script;
mod server;

use std::str::FromStr;
use std::sync::Arc;

use kingbus_api::input::named;
use kingbus_base::invalid::InvalidValue;
use kingbus_binlog::gtid::GtidSet;
use kingbus_rows::key::RowKey;
use kingbus_schema::History;
use serde::{Deserialize, Serialize};

pub(crate) use self::extract::Extractor;
pub use self::facts::{add_facts, statements_for_facts};
pub use self::order::CascadeOrder;
pub use self::plan::column_name::ColumnName;
pub use self::plan::{Plan, Planner};
pub use self::script::{
    Forecast, SET_ROLLBACK, SET_STATEMENTS, Script, Section, Statement, Statements,
};
pub use self::server::ServerState;

/// What to undo among the tables of a stream. The stream continues after it, to find later DDL.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// The numbers of the first and the last transaction.
    pub range: (u64, u64),
    /// Only these transactions of the range.
    pub gtids: Option<GtidSet>,
    /// Empty for all.
    pub operations: Vec<Operation>,
    pub keys: Vec<RowKey>,
    /// Only the transactions of this connection to the source.
    pub connection: Option<u32>,
    /// Whether the tables of checksum, heartbeat and schema change tools count.
    pub has_tool_tables: bool,
    /// Says whether the original of a shadow table exists.
    pub history: Option<Arc<History>>,
    pub detail: Detail,
}

/// What the lines of a scan contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Detail {
    #[default]
    Changes,
    /// Also the unchanged values of updates, which takes about twice as long.
    FullRows,
}

/// How to undo it.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub on_conflict: OnConflict,
    pub ignored: Vec<Obstacle>,
    /// The zone for what the server computes or converts, instead of its default.
    pub time_zone: Option<String>,
    /// The columns whose later changes are no conflict, and are kept.
    pub exempt_columns: Vec<ColumnName>,
    /// Whether every row change is a transaction of its own.
    pub commits_each_change: bool,
    /// Whether the range is meant to reach the newest transaction of the source.
    pub is_open_ended: bool,
    /// Whether the result is SQL that someone else runs, perhaps more than once.
    pub is_script: bool,
    /// Whether an earlier run of `--apply` may have reversed the newest changes.
    pub is_resumed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Insert,
    Update,
    Delete,
}

/// What happens to a row that no longer has the values that the change left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnConflict {
    #[default]
    Stop,
    Skip,
    Overwrite,
}

/// A reason why an undo would be incomplete or wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    Ddl,
    Statements,
    Unreadable,
    Cascades,
    Triggers,
    ChangedTables,
    Differences,
    OtherServer,
    ReadOnly,
    Repeats,
    Reruns,
}

impl Options {
    fn ignores(&self, obstacle: Obstacle) -> bool {
        self.ignored.contains(&obstacle)
    }
}

impl Obstacle {
    const NAMES: [(&str, Obstacle); 11] = [
        ("ddl", Obstacle::Ddl),
        ("statements", Obstacle::Statements),
        ("unreadable", Obstacle::Unreadable),
        ("cascades", Obstacle::Cascades),
        ("triggers", Obstacle::Triggers),
        ("changed-tables", Obstacle::ChangedTables),
        ("differences", Obstacle::Differences),
        ("other-server", Obstacle::OtherServer),
        ("read-only", Obstacle::ReadOnly),
        ("repeats", Obstacle::Repeats),
        ("reruns", Obstacle::Reruns),
    ];

    fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

impl FromStr for Operation {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Operation, InvalidValue> {
        named(
            text,
            &[
                ("insert", Operation::Insert),
                ("update", Operation::Update),
                ("delete", Operation::Delete),
            ],
        )
    }
}

impl FromStr for OnConflict {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<OnConflict, InvalidValue> {
        named(
            text,
            &[
                ("stop", OnConflict::Stop),
                ("skip", OnConflict::Skip),
                ("overwrite", OnConflict::Overwrite),
            ],
        )
    }
}

impl FromStr for Obstacle {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Obstacle, InvalidValue> {
        named(text, &Obstacle::NAMES)
    }
}
