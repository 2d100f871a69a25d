//! Runs, soaks, shrinks and replays, for the command line and the tests.

pub mod cli;
#[cfg(feature = "injected-bugs")]
pub mod injected;
pub mod output;
pub mod progress;
pub mod recorded;
pub mod run;
pub mod shrink;
pub mod soak;
