//! Clients with a dump: where each one is, what it is sent, and whether it may be served.

pub(super) mod announce;
pub(super) mod cursor;
pub(super) mod fetch;
pub(super) mod find;
pub(super) mod listing;
pub(super) mod replicas;
pub(super) mod serving;
