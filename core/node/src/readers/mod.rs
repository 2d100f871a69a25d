//! Serves binlog dumps: tracks each client's position, selects what it is sent, and decides whether
//! the node may serve.

pub(super) mod announce;
pub(super) mod cursor;
pub(super) mod fetch;
pub(super) mod find;
pub(super) mod listing;
pub(super) mod replicas;
pub(super) mod serving;
