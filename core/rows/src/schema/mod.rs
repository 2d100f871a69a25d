//! Tracks table schemas for sources that do not write full column metadata to the binlog.
//!
//! ```text
//! SHOW CREATE TABLE, once ──┐
//!                           ├──> tokens ──> Ddl ──> History: each table's definitions, by transaction
//! DDL in the binlog ────────┘
//! ```
//!
//! Nothing is guessed. A statement that is not understood makes its tables unknown, and their
//! columns are identified by position until the source's schema is read again.

mod ddl;
mod definition;
mod history;
mod snapshot;
mod tokens;
mod tracker;

pub(crate) use ddl::Ddl;
pub use ddl::{Name, Statement};
pub(crate) use definition::{Definition, Family};
pub use history::History;
pub use snapshot::{Snapshot, SnapshotError};
pub(crate) use tokens::tokens;
pub use tracker::{CatchUp, Draft, Lookup, Tracker, Update};
