//! Tests sinks through their workers.

mod comparison;
mod records;
mod support;
mod tables;
mod takeovers;
mod transactions;
