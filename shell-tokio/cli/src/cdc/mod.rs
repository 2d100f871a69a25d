//! Implements the commands that work with row changes.

pub(crate) mod changes;
pub(crate) mod consumers;
pub(crate) mod history;
pub(crate) mod query_server;
pub(crate) mod schema;
pub(crate) mod sink;
pub(crate) mod top;
pub(crate) mod undo;
