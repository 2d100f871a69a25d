//! Decodes table maps and row images, and writes their values as JSON, Avro or SQL.
//!
//! The bytes are untrusted and stored as the source sent them, so no parser here may panic on any
//! input.

#![forbid(unsafe_code)]

pub mod avro;
pub mod connect;
pub mod error;
mod format;
pub mod image;
pub mod key;
mod patch;
pub mod row;
pub mod sql;
pub mod table_map;
pub mod text;
pub mod value;

pub use format::Format;
pub use key::RowKey;
pub use value::compat::Decimals;
