//! The oracles for named streams. Each stream also has all the other oracles.

pub(crate) mod copies_are_kept;
pub(crate) mod streams_are_isolated;
pub(crate) mod streams_follow_requests;
