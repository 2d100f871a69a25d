//! Defines the state of a sink's tables, and the reasons why a destination's copy of one is stale.

use std::fmt;

use kingbus_base::sql::identifier;
use serde::{Deserialize, Serialize};

use crate::string_enum::string_enum;

/// The state of one or more tables at a sink's stored position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SinkTable {
    /// `DATABASE.TABLE`, or a pattern such as `shop.*` for all of the sink's tables that match it.
    pub table: String,
    /// `reading`, `live` or `stale`, or `unknown` unless the sink has `tracks_tables`. A stale table stays
    /// stale while it is read again.
    pub state: TableState,
    /// Why it has last become stale.
    pub reason: Option<StaleReason>,
    /// All reasons that have not been repaired, that one first.
    #[serde(default)]
    pub reasons: Vec<StaleReason>,
    /// Those reasons in words.
    pub text: Option<String>,
    /// The transaction at which it last became stale.
    pub scn: Option<u64>,
}

string_enum! {
    /// How far a destination's copy of a table can be trusted.
    TableState {
        /// A snapshot has yet to deliver its rows.
        Reading = "reading",
        Live = "live",
        /// It may differ from the source until it is repaired.
        Stale = "stale",
    }
}

string_enum! {
    /// Why a destination's copy may differ from the source.
    StaleReason {
        Truncated = "truncated",
        Dropped = "dropped",
        Renamed = "renamed",
        Partition = "partition",
        Altered = "altered",
        KeyChanged = "key-changed",
        UnknownDdl = "unknown-ddl",
        Statement = "statement",
        Cascade = "cascade",
        PartialImage = "partial-image",
        UnknownColumns = "unknown-columns",
        InexactValue = "inexact-value",
        Rollback = "rollback",
        Rejected = "rejected",
        Skipped = "skipped",
        Settings = "settings",
        NotRead = "not-read",
        Repeated = "repeated",
        LeftoverRows = "leftover-rows",
        TopicChanged = "topic-changed",
        Requested = "requested",
        /// This and the following ones are from cluster version 7 on.
        Unlogged = "unlogged",
        Differs = "differs",
        Unchecked = "unchecked",
    }
}

/// The comparison of a table with its Kafka topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct VerifiedTable {
    /// `DATABASE.TABLE`.
    pub table: String,
    /// `equal`, `different` or `not_checked`.
    pub result: VerifyResult,
    /// Why it was not checked.
    pub reason: Option<String>,
    #[serde(flatten)]
    pub differences: TopicDifferences,
}

string_enum! {
    /// Whether a topic has exactly a table's rows.
    VerifyResult {
        Equal = "equal",
        Different = "different",
        NotChecked = "not_checked",
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopicDifferences {
    /// The rows that were read. One that changed meanwhile may not be among them.
    pub rows: u64,
    /// The rows that the topic does not have.
    pub missing: u64,
    /// Those that it has with other values.
    pub different: u64,
    /// The rows that only the topic has, unless another sink wrote them.
    pub leftover: u64,
    /// Those of them that a repair does not delete.
    pub undeletable: u64,
    /// Why it does not.
    pub undeletable_reason: Option<String>,
    /// The first ten differences.
    pub examples: Vec<KeyDifference>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct KeyDifference {
    /// `missing`, `different` or `leftover`.
    pub kind: DifferenceKind,
    /// The record's key, as JSON.
    pub key: String,
}

string_enum! {
    /// How a key's last record differs from its row.
    DifferenceKind {
        Missing = "missing",
        Different = "different",
        Leftover = "leftover",
    }
}

impl VerifiedTable {
    /// `doubt` says why the absence of differences proves nothing.
    pub fn new(
        table: String,
        differences: TopicDifferences,
        doubt: Option<String>,
    ) -> VerifiedTable {
        let (result, reason) = match doubt {
            _ if !differences.examples.is_empty() => (VerifyResult::Different, None),
            Some(reason) => (VerifyResult::NotChecked, Some(reason)),
            None => (VerifyResult::Equal, None),
        };
        VerifiedTable {
            table,
            result,
            reason,
            differences,
        }
    }
}

/// One table, or all of a sink's tables in one or all databases. It is stored as it is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TableSet {
    All,
    Database(String),
    Table((String, String)),
}

impl SinkTable {
    /// Describes tables that are not stale.
    pub fn new(table: String, state: TableState) -> SinkTable {
        SinkTable {
            table,
            state,
            reason: None,
            reasons: Vec::new(),
            text: None,
            scn: None,
        }
    }
}

impl StaleReason {
    /// Completes the sentence "The table is stale because".
    pub fn text(self) -> &'static str {
        match self {
            StaleReason::Truncated => "it was truncated",
            StaleReason::Dropped => "it was dropped",
            StaleReason::Renamed => "it was renamed, or replaced by another table",
            StaleReason::Partition => "a partition or tablespace operation changed its rows",
            StaleReason::Altered => "ALTER TABLE changed its columns or their values",
            StaleReason::KeyChanged => "DDL may have changed its key or removed rows",
            StaleReason::UnknownDdl => "DDL with an unknown effect was executed",
            StaleReason::Statement => {
                "a write was logged as a statement (binlog_format is not ROW)"
            }
            StaleReason::Cascade => {
                "a foreign key may have cascaded, which the source does not log"
            }
            StaleReason::PartialImage => {
                "a row image was incomplete (binlog_row_image is not FULL)"
            }
            StaleReason::UnknownColumns => {
                "a row was logged whose column names or values could not be decoded"
            }
            StaleReason::InexactValue => {
                "an ENUM or SET column has an invalid or ambiguous member (correct it before a repair)"
            }
            StaleReason::Rollback => "logged rows were rolled back",
            StaleReason::Rejected => "the destination rejected a row",
            StaleReason::Skipped => "changes were skipped",
            StaleReason::Settings => "earlier rows were sent with different settings",
            StaleReason::NotRead => "its existing rows were not sent",
            StaleReason::Repeated => "it has no key, and was read again without markers",
            StaleReason::LeftoverRows => {
                "it was read again, but deleted rows may remain at the destination"
            }
            StaleReason::TopicChanged => {
                "its topic was deleted, has lost records, or has more partitions"
            }
            StaleReason::Requested => "an operator has requested a repair",
            StaleReason::Unlogged => {
                "the source has left it out of the binlog (binlog-do-db or binlog-ignore-db)"
            }
            StaleReason::Differs => "a verification has found that its topic differs",
            StaleReason::Unchecked => {
                "its topic could not be checked for lost records after an interruption"
            }
            StaleReason::Unknown => "of a reason that this version does not know",
        }
    }

    /// Whether the copy may have rows that a new snapshot does not overwrite.
    pub fn leaves_rows(self) -> bool {
        !matches!(
            self,
            StaleReason::Altered
                | StaleReason::PartialImage
                | StaleReason::Rejected
                | StaleReason::NotRead
        )
    }
}

impl TableSet {
    pub fn contains(&self, other: &TableSet) -> bool {
        match self {
            TableSet::All => true,
            TableSet::Database(database) => other.database() == Some(database),
            TableSet::Table(_) => self == other,
        }
    }

    pub fn database(&self) -> Option<&str> {
        match self {
            TableSet::All => None,
            TableSet::Database(database) | TableSet::Table((database, _)) => Some(database),
        }
    }

    pub fn table(&self) -> Option<&str> {
        match self {
            TableSet::All | TableSet::Database(_) => None,
            TableSet::Table((_, table)) => Some(table),
        }
    }
}

impl fmt::Display for TableSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [database, table] = [self.database(), self.table()].map(pattern_part);
        write!(f, "{database}.{table}")
    }
}

/// Writes a name as a table pattern has it.
fn pattern_part(name: Option<&str>) -> String {
    match name {
        None => "*".to_owned(),
        Some(name)
            if name
                .chars()
                .all(|c| c.is_alphanumeric() || "_$-".contains(c)) =>
        {
            name.to_owned()
        }
        Some(name) => identifier(
            &name
                .replace('\\', "\\\\")
                .replace('*', "\\*")
                .replace('%', "\\%"),
        ),
    }
}
