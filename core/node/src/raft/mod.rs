//! Integrates Raft consensus: peer messages, log writes and commits.

pub(super) mod handover;
pub(super) mod majority;
pub(super) mod pace;
pub mod peer;
pub(super) mod raft_log;
pub(super) mod ready;
pub(super) mod snapshot;
pub(super) mod stall;
