//! Tracks table schemas for sources that do not write full column metadata to the binlog.
//!
//! ```text
//! SHOW CREATE TABLE ────────┐
//!                           ├──> tokens ──> Ddl ──> History: each table's definitions, by transaction
//! DDL in the binlog ────────┘
//! ```
//!
//! Nothing is guessed. A statement that is not understood makes its tables unknown, and their
//! columns are identified by position until the source's schema is read again.

#![forbid(unsafe_code)]

mod access;
mod cascades;
pub mod charset;
mod charsets;
mod column;
mod column_order;
mod coverage;
mod cursor;
mod cut_members;
mod cutovers;
mod ddl;
mod defaults;
mod definition;
mod description;
mod effects;
mod encoding;
pub mod filter;
mod follower;
mod foreign_keys;
mod grammar;
mod history;
mod indexes;
mod lineage;
mod members;
mod merge;
mod objects;
mod presumption;
mod provenance;
mod renames;
mod schedule;
pub mod service_tables;
mod snapshot;
mod source_traits;
mod stale;
#[cfg(test)]
mod stale_tests;
mod statement;
mod stored;
pub mod target;
#[cfg(test)]
mod tests;
pub mod tool_tables;
mod tracker;
mod unlogged_copies;
mod unlogged_tables;
mod wait;
mod widening;

pub use access::Access;
pub use access::is_system_database;
pub use cascades::Cascade;
pub use charsets::{fold_case, is_utf8};
pub use column::{Column, Family};
pub use column_order::{
    CheckedOrders, ColumnOrder, OrderAnswer, OrderCheck, OrderStep, StreamOrders,
};
pub use ddl::Ddl;
pub use ddl::Name;
pub use defaults::ColumnDefault;
pub use definition::Definition;
pub use effects::{DdlKind, TableEffect};
pub use encoding::Encoding;
pub use filter::{InvalidPattern, Selection, exact_pattern};
pub use follower::{SchemaFollower, TableMap};
pub use history::History;
pub use members::{escape_as_shown, string_literals};
pub use objects::{CreatedObjects, Object};
pub use renames::Renames;
pub use schedule::{Conditions, Outcome, Read, Schedule};
pub use snapshot::{Reply, Scope, Snapshot, SnapshotError};
pub use source_traits::SourceTraits;
pub use stale::Consumer;
pub use statement::sql_mode;
pub use statement::{Author, Statement};
pub use stored::EncodedTables;
pub use tracker::{Draft, Lookup, Tracker, Update};
pub use wait::{DefinitionWait, ReadOutlook};
