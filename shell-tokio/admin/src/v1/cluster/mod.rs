//! Serves the cluster's status, members, streams and accounts.

pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod members;
pub(crate) mod operations;
pub(crate) mod status;
pub(crate) mod streams;
pub(crate) mod users;
