//! Implements the commands that manage nodes, streams and accounts.

pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod leader;
pub(crate) mod members;
mod members_preview;
mod stop_check;
pub(crate) mod stream;
mod stream_preview;
mod stream_rollback;
pub(crate) mod upgrade;
pub(crate) mod users;
