//! The deterministic simulator. Runs `kingbus-core` nodes in a simulated environment that is
//! entirely a function of a seed.
//!
//! A [`Schedule`](schedule::Schedule) lists the faults. [`run`](run::run) executes it in a
//! [`World`](world::World) of nodes, a network, disks, one source and its replicas, while the
//! [`oracles`] check invariants. After the fault phase everything heals, and the cluster must
//! converge within a deadline.

pub mod connection;
pub mod disk;
pub mod frames;
pub mod lacks;
pub mod mysql;
pub mod network;
pub mod operator;
pub mod oracles;
pub mod plant;
#[cfg(feature = "planted")]
pub mod planted;
pub mod probe;
pub mod progress;
pub mod recorded;
pub mod replica;
#[cfg(feature = "ring2")]
pub mod ring2;
pub mod rng;
pub mod run;
pub mod say;
pub mod schedule;
pub mod shrink;
pub mod soak;
pub mod source;
pub mod story;
pub mod trace;
pub mod world;
