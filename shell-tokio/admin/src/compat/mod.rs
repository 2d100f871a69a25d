//! Serves the APIs of kingbus 0.8 and Databus, for existing clients.

pub(crate) mod databus;
pub mod legacy;
