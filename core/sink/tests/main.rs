//! Tests sinks through their workers.

mod comparison;
mod pairs;
mod records;
mod support;
mod tables;
mod takeovers;
mod topics;
mod transactions;
mod unattended;
