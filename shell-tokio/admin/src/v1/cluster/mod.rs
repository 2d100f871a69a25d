//! Serves the cluster's status, members, streams and accounts.

pub(crate) mod doctor;
pub(crate) mod events;
pub mod members;
pub(crate) mod operations;
pub mod status;
pub(crate) mod streams;
pub mod users;
