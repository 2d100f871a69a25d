//! Changes of rows as text: what a program reads that keeps a cache or an index up to date.
//!
//! ```text
//! binlog, in pieces ──> Changes::take ──> whole events ──> TABLE_MAP: Table     table.rs, tables.rs
//!                       stream.rs                          rows: Image          image.rs
//!                                                            │
//!                                                            v
//!                                         JSON, a line for each change          line.rs, row.rs, value.rs
//! ```
//!
//! The bytes may come from any source, and rest in the log as it sent them: every reader here is total.

#![forbid(unsafe_code)]

mod charset;
mod decimal;
mod filter;
mod foreign;
mod geometry;
mod image;
mod json;
mod line;
mod packed;
mod patch;
pub mod place;
mod row;
pub mod schema;
mod statement;
mod stream;
mod table;
mod tables;
mod text;
mod time;
mod value;

pub use filter::{Filter, WrongPattern};
pub use line::Format;
pub use stream::{Changes, Unreadable, Wanted};
