//! Serves row changes, and the features that are built on them.

mod change_range;
pub mod changes;
pub mod consumers;
pub mod inspection;
pub(crate) mod query_server;
pub mod schema;
pub mod sinks;
pub(crate) mod undo;
