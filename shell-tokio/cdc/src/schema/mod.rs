//! Keeps the schema history current, and supplies it to change streams.

mod column_order;
mod snapshot;
pub mod subscriber;
mod tasks;
pub mod tracker;
