//! The deterministic simulator. Runs the core's nodes in a simulated environment that is
//! entirely a function of a seed.
//!
//! A [`Schedule`](schedule::Schedule) lists the faults. [`run`](run::run) executes it in a
//! [`World`](world::World) of nodes, a network, disks, one source and its replicas, while the
//! [`oracles`] check invariants. After the fault phase everything heals, and the cluster must
//! converge within a deadline.

pub mod bucket;
pub mod connection;
pub mod convergence;
pub mod disk;
pub mod failover;
pub mod frames;
#[cfg(feature = "injected-bugs")]
pub mod injected;
pub mod lockstep;
pub mod mariadb;
pub mod model_bugs;
pub mod mysql;
pub mod network;
pub mod operator;
pub mod oracles;
pub mod output;
pub mod probe;
pub mod progress;
pub mod recorded;
pub mod replica;
pub mod run;
pub mod schedule;
pub mod shrink;
pub mod soak;
pub mod source;
pub mod streams;
pub mod summary;
pub mod trace;
pub mod world;

pub use kingbus_fixtures::rng;
