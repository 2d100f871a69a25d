//! The engine of the simulation.

pub mod frames;
pub mod probe;
pub mod summary;
pub mod trace;
