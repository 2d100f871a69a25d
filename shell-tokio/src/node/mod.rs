//! Runs the core's `Node` on a thread and gives the rest of the process a handle to it.

pub mod driver;
pub mod event_log;
pub mod handle;
pub mod identity;
pub mod recording;
pub mod rejoin;
pub mod serving;
