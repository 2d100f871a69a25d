//! The deterministic simulator. Runs the core's nodes in a simulated environment that is
//! entirely a function of a seed.
//!
//! A [`Schedule`](schedule::Schedule) lists the settings and faults. The [`runner`] executes it in the
//! [`engine`], where [`workloads`] connect the nodes to [`models`] and the [`oracles`] check invariants.
//! After the fault phase everything heals, and the cluster must converge within a deadline.

pub mod engine;
pub mod models;
pub mod oracles;
pub mod runner;
pub mod schedule;

pub mod workloads;

pub use kingbus_fixtures::rng;
