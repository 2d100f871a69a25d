//! Models of everything outside the core. They have no clock or event queue, so all simulations share them.

pub mod broker;
pub mod bucket;
pub mod bugs;
pub mod connection;
pub mod destination;
pub mod disk;
pub mod fleet;
pub mod network;
pub mod operator;
pub mod protocol;
pub mod query_server;
pub mod replica;
pub mod server;
pub mod source;
pub mod tables;
