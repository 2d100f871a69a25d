//! The oracles for named streams. Each stream also has all the other oracles.

pub(crate) mod copies_are_kept;
pub(crate) mod recovery_keeps_the_streams;
pub(crate) mod streams_are_isolated;
pub(crate) mod streams_follow_requests;
pub(crate) mod the_registry_is_true;
