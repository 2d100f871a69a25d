//! Defines what a sink's stream yields in place of lines. Keys and values are already encoded, and
//! everything that the sink decides on is typed.

use std::sync::Arc;

use bytes::Bytes;
use kingbus_api::refusal::Refusal;
use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::Progress;
use kingbus_binlog::scn::Scn;
use kingbus_rows::row::Header;
use kingbus_schema::Name;

use crate::ColumnRules;
use crate::snapshot::Milestone;

/// How the value of a [`Change`] is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// The stream's line, without its line break.
    Line,
    /// Debezium's Kafka value, which has no room for kingbus's positions.
    DebeziumRecord,
    /// The same, except that a row's value is an Avro datum. It needs Debezium's exact schemas.
    Avro,
    /// An insert has some [values](crate::ColumnValue) and no key. Any other row is an empty `Delete`.
    Columns,
}

#[derive(Clone, Debug)]
pub enum Event {
    Change(Change),
    /// Everything up to and including this transaction has been yielded.
    Boundary {
        scn: Scn,
        /// Set if it has changed.
        progress: Option<Box<Progress>>,
        /// They must be stored together with the progress.
        milestones: Vec<Milestone>,
    },
    /// Precedes each boundary with milestones, if the sink has column rules.
    ColumnRules(ColumnRules),
    /// The transaction has changed rows without row events.
    Stale {
        scn: Scn,
        tables: TableSet,
        reason: StaleReason,
    },
    /// The transaction has a change that cannot be read, or that the source has lost.
    Lost {
        scn: Scn,
        tables: TableSet,
        text: String,
        /// Whether it is a row of a snapshot, which has another SCN each time.
        is_read: bool,
    },
    Warning(String),
    /// The new value for [`StreamOptions::misses_cascades`](crate::StreamOptions::misses_cascades).
    MissesCascades(bool),
    /// The stream has been waiting for a schema read, which has last failed with this error.
    AwaitingSchema(Option<String>),
    /// Why the snapshot is delayed. It applies until the progress changes.
    SnapshotWaiting(String),
    /// The last event.
    Failed(Refusal),
}

#[derive(Clone, Debug)]
pub struct Change {
    pub kind: ChangeKind,
    /// Either part is empty if a notice does not have it.
    pub table: Arc<Name>,
    pub scn: Scn,
    /// Its number in the transaction or chunk, from 1.
    pub line: u64,
    pub defect: Option<Defect>,
    /// Empty for a row without a key.
    pub key: Bytes,
    pub value: Bytes,
    /// Set if the value is an Avro datum: its Kafka Connect schema, as JSON.
    pub avro_schema: Option<Arc<[u8]>>,
    pub headers: Vec<Header>,
    /// The [fingerprint](kingbus_schema::filter::TableRules::fingerprint) of its table's column rules.
    pub rules_fingerprint: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Upsert,
    /// Also an update that changes what identifies the row.
    Delete,
    /// A row of a snapshot.
    Read,
    /// DDL, or anything else that is not a row.
    Notice,
}

/// Why a row's record does not describe the row completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    UnknownNames,
    /// An `ENUM` or `SET` value is given as a number, or text as base64 that other records have as text.
    RawValue,
    /// Another row may have a key with the same text.
    AmbiguousKey,
    PartialImage,
    /// The key's schema may lack a default that it has in other records.
    UnknownDefaults,
}
