//! The shell simulation: runs the production shell, from `serve` down, on turmoil's network and
//! file system.
//!
//! It consists of three production nodes, in which only `kingbus_platform::os` is aware of the simulation; a
//! source and two replicas that use the MySQL protocol byte for byte; an operator on the admin
//! port; and a peer with a false identity. Everything runs on one thread with paused clocks and is
//! a function of the seed. The [`plan`] is generated before the run, as in the core simulation.
//! After the fault phase everything heals, and the cluster must converge within a deadline. The
//! oracles are those from the core simulation that need only what a client can see. Every
//! fourth seed also has named [`streams`], and two oracles for what only the shell can get wrong.
//!
//! `ci/test` runs seeds 0..20. To run one seed with its trace and, optionally, the server logs:
//!
//! ```text
//! cargo run --release -p kingbus-sim-shell --features shell -- run --seed 7 [--log]
//! ```

#![cfg(feature = "shell")]

pub mod closed_streams;
mod idle_logs;
mod impostor;
mod node;
mod operator;
pub mod plan;
mod replica;
pub mod run;
mod source;
mod storage;
pub mod streams;
mod wire;
mod world;

pub use self::run::{Outcome, run};
