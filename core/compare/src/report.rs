//! Holds the outcome of a comparison.

use std::collections::BTreeSet;
use std::fmt;

use kingbus_schema::Name;

use crate::error::Error;

#[derive(Debug, Default)]
pub struct Report {
    pub tables: Vec<TableResult>,
    pub databases: Vec<DatabaseResult>,
    /// Why the comparison has ended early.
    pub error: Option<Error>,
    /// The tables that it did not get to.
    pub remaining: BTreeSet<Name>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct TableResult {
    pub name: Name,
    /// As read from the source.
    pub rows: u64,
    pub verdict: Verdict,
}

/// The result for the triggers, routines, views and events of a database.
#[derive(Debug, PartialEq, Eq)]
pub struct DatabaseResult {
    pub name: String,
    /// Otherwise, it covers only the triggers of some tables, and some views.
    pub is_whole: bool,
    pub verdict: Verdict,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Equal,
    Different(Difference),
    NotChecked(String),
}

/// How the replica's table differs from the source's.
#[derive(Debug, PartialEq, Eq)]
pub enum Difference {
    Missing,
    Extra,
    /// The first part of the definition that differs, on the source and on the replica.
    Definition([String; 2]),
    /// A clause for each trigger, routine, view or event.
    Objects(Vec<String>),
    Rows {
        rows: Vec<RowDifference>,
        /// Whether all other rows are equal.
        is_complete: bool,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub struct RowDifference {
    /// Such as `id=5`. Without a key, it is the start of the row.
    pub key: String,
    pub mismatch: Mismatch,
}

/// How the replica's row differs from the source's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    Missing,
    Extra,
    Columns(Vec<String>),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Difference::Missing => write!(f, "the table is missing"),
            Difference::Extra => write!(f, "the source has no such table"),
            Difference::Definition([source, replica]) => {
                write!(f, "the source has {source}, but the replica has {replica}")
            }
            Difference::Objects(clauses) => write!(f, "{:.1000}", clauses.join(", ")),
            Difference::Rows { rows, is_complete } => {
                let bound = if *is_complete { "" } else { "at least " };
                match rows.len() {
                    1 => write!(f, "{bound}1 row differs"),
                    count => write!(f, "{bound}{count} rows differ"),
                }
            }
        }
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Mismatch::Missing => write!(f, "missing"),
            Mismatch::Extra => write!(f, "not on the source"),
            Mismatch::Columns(names) => write!(f, "different {}", names.join(", ")),
        }
    }
}
