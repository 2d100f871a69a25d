//! Provides what every other shell crate needs: the operating system, secrets, TLS, metrics and the
//! configuration.

pub mod config;
pub mod lobby;
pub mod metrics;
pub mod os;
pub mod secret;
pub mod tasks;
pub mod tls;
pub mod webhook;
