//! Tests sinks through their workers.

mod records;
mod support;
mod tables;
mod takeovers;
mod transactions;
