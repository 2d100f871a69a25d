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

mod charset;
mod compat;
mod compressed;
mod decimal;
mod filter;
mod geometry;
mod image;
mod json;
mod line;
mod patch;
pub mod resume;
mod row;
pub mod schema;
mod statement;
mod stream;
mod table;
mod tables;
mod text;
mod time;
mod value;

pub use filter::{Filter, InvalidPattern};
pub use line::Format;
pub use stream::{Changes, StreamOptions, Unreadable};
