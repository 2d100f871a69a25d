//! Serves row changes, and the features that are built on them.

pub(crate) mod audit;
pub(crate) mod avro;
mod change_range;
pub(crate) mod changes;
pub(crate) mod consumers;
mod freshness;
pub(crate) mod inspection;
pub(crate) mod query_server;
pub(crate) mod routes;
pub(crate) mod schema;
pub(crate) mod sink_details;
pub(crate) mod sinks;
pub(crate) mod undo;
