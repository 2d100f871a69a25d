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

mod blocks;
mod catch_up;
mod charset;
mod compat;
mod consistency;
mod debezium_schema;
mod decimal;
mod filter;
mod format;
mod geometry;
mod image;
mod json;
mod key;
mod line;
mod mariadb;
mod patch;
pub mod resume;
mod row;
pub mod scan;
mod scanner;
pub mod schema;
mod selected;
pub mod snapshot;
mod sql;
mod statement;
mod stream;
mod table;
mod tables;
mod text;
mod time;
pub mod undo;
mod value;

pub use self::format::Format;
pub use catch_up::CatchUp;
pub use compat::Decimals;
pub use filter::{InvalidPattern, Selection, exact_pattern};
pub use key::RowKey;
pub use stream::{Changes, StreamOptions, Unreadable};
