//! Runs change data capture: change streams, the schema tracker, sinks and the row index.

pub mod changes;
pub mod row_index;
pub mod schema;
pub mod sinks;
