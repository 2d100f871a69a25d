//! Integration tests of the simulator, linked into one executable.

mod command_line;
mod commands;
mod explaining;
mod failover;
#[cfg(feature = "injected-bugs")]
mod injected_bugs;
mod model_bugs;
mod oracles;
mod probes;
mod recorded;
mod refused;
mod reproducible;
mod scenarios;
mod shrinking;
mod visits;
