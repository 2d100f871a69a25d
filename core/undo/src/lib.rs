//! Turns row changes into the SQL that reverses them.
//!
//! ```text
//! node: binlog ──> Extractor ──lines──> command: Plan ──> temporary file ──last line first──> Script
//! ```
//!
//! | line | meaning |
//! |---|---|
//! | `T` JSON | the next table |
//! | `O` JSON | an obstacle |
//! | `I`, `U`, `D` | a row: its table's index, then a literal for each column, all separated by tabs |
//! | `G` text | the end of a transaction |
//! | `K` JSON | a requested key that no row has |
//! | `E` JSON | the end of the scan, with its range |
//!
//! An update has two literals for each column. The second is empty if the value is unchanged, and then so
//! is the first, unless it identifies the row.

#![forbid(unsafe_code)]

mod extract;
mod facts;
mod plan;
pub mod scan;
mod script;

use std::str::FromStr;

use kingbus_api::input::named;
use kingbus_base::invalid::InvalidValue;
use kingbus_binlog::gtid::GtidSet;
use kingbus_rows::key::RowKey;
use kingbus_schema::Name;
use serde::{Deserialize, Serialize};

pub(crate) use self::extract::Extractor;
pub use self::facts::{add_facts, statements_for_facts};
pub use self::plan::Plan;
pub use self::script::{Change, Script};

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
}

impl Obstacle {
    const NAMES: [(&str, Obstacle); 6] = [
        ("ddl", Obstacle::Ddl),
        ("statements", Obstacle::Statements),
        ("unreadable", Obstacle::Unreadable),
        ("cascades", Obstacle::Cascades),
        ("triggers", Obstacle::Triggers),
        ("changed-tables", Obstacle::ChangedTables),
    ];

    fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

/// A table as it was at the time of the changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct LoggedTable {
    name: Name,
    columns: Vec<(String, Class)>,
    key: Vec<usize>,
}

/// What the SQL needs to know of a column's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Class {
    /// A collation would hide differences in case, accents and trailing spaces.
    Bytes,
    Members,
    /// It may have `ON UPDATE CURRENT_TIMESTAMP`.
    Timestamp,
    Other,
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
