//! Decodes binlog events into row changes as JSON, for change data capture consumers such as caches
//! and search indexes.
//!
//! ```text
//! binlog fragments ──> Changes::take ──> whole events ──> TABLE_MAP: Table
//!                                                         rows: Rows
//!                                                            │
//!                                                            v
//!                                               JSON, one line per change
//! ```
//!
//! The bytes are untrusted and stored as the source sent them, so no parser here may panic on any
//! input.

#![forbid(unsafe_code)]

mod catch_up;
mod column_rules;
mod column_values;
mod connect;
pub mod coverage;
mod described_column;
mod error;
pub mod event;
pub mod line;
mod masks;
mod options;
pub mod resume;
pub mod routing;
pub mod scanner;
pub mod snapshot;
mod statement;
mod stream;
pub mod table_cache;

pub use catch_up::CatchUp;
pub use column_rules::ColumnRules;
pub use column_values::ColumnValue;
pub use connect::{ConnectSchemas, connect_schemas};
pub use error::{TableError, Unreadable};
pub use options::StreamOptions;
pub use stream::{Changes, ServiceWrites, Write, Writes};
