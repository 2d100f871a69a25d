//! The crate's integration tests.

mod conversion;
mod registry;
mod rows;
