//! Brings a sink's records into the wire format of Confluent's `AvroConverter`.
//!
//! ```text
//! Kafka Connect schema ──> Avro schema ──> schema registry ──> 0x00, ID (4 bytes), Avro datum
//! ```
//!
//! A row's value arrives as a datum. Keys, DDL records and markers arrive as Kafka Connect's JSON.

#![forbid(unsafe_code)]

mod connect;
mod converter;
mod datum;
mod decoder;
mod names;
pub mod registry;
mod schema;

pub use converter::{Converted, Converter, Part};
pub use decoder::Decoder;
pub use schema::avro_schema;

/// Why a message cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it has no Kafka Connect schema")]
    NoSchema,
    #[error("its Kafka Connect schema is invalid: {0}")]
    Schema(String),
    #[error("the field {path} is required, but has no value")]
    Missing { path: String },
    #[error("the value of the field {path} does not have the type in its schema")]
    WrongType { path: String },
}

impl Error {
    /// Prepends a field to the path.
    fn within(mut self, field: &str) -> Error {
        if let Error::Missing { path } | Error::WrongType { path } = &mut self {
            let dot = if path.is_empty() { "" } else { "." };
            *path = format!("{field}{dot}{path}");
        }
        self
    }
}
