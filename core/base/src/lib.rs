//! Provides what every other core crate needs: identifiers, a byte reader, checksums, buffers,
//! the memory budget and format versions.

#![forbid(unsafe_code)]

pub mod backoff;
pub mod budget;
pub mod buffers;
pub mod checksum;
pub mod fingerprint;
pub mod injected;
pub mod invalid;
pub mod reader;
pub mod sealed;
pub mod shared;
pub mod sql;
pub mod text;
pub mod types;
pub mod version;
