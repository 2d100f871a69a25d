//! Runs kingbus nodes and clusters as processes.

mod cluster;
mod node;

pub use self::cluster::Cluster;
pub use self::node::{Node, is_try_again};

/// The server UUID of all clusters.
pub const SERVER_UUID: &str = "4b1d0c0f-57a1-11ef-a8a1-0242ac120002";

/// The secret of all test clusters.
pub const SECRET: &str = "a secret of these tests, long enough";
