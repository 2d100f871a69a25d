//! Assigns names and addresses to the simulated machines.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The port for connections between nodes.
const PEER_PORT: u16 = 7_000;

/// The MySQL port of nodes and sources.
const CLIENT_PORT: u16 = 3_306;

/// Returns the name of the node with this zero-based index.
pub fn node_name(node: usize) -> String {
    format!("node-{}", node + 1)
}

/// Returns a replica's name.
pub fn replica_name(replica: usize) -> String {
    format!("replica-{}", replica + 1)
}

/// Returns the name of the source with this one-based number.
pub fn source_name(number: u64) -> String {
    format!("source-{number}")
}

/// Returns a node's IP address.
pub fn node_ip(node: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, node as u8 + 1).into()
}

/// Returns a replica's IP address.
pub fn replica_ip(replica: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, 2, replica as u8 + 1).into()
}

/// Returns a source's IP address.
pub fn source_ip(number: u64) -> IpAddr {
    Ipv4Addr::new(10, 0, 1, number as u8).into()
}

/// Returns the address on which a node listens for peers.
pub fn peer(node: usize) -> SocketAddr {
    (node_ip(node), PEER_PORT).into()
}

/// Returns the address on which a node listens for replicas.
pub fn server(node: usize) -> SocketAddr {
    (node_ip(node), CLIENT_PORT).into()
}

/// Returns the address on which a source listens for nodes.
pub fn source(number: u64) -> SocketAddr {
    (source_ip(number), CLIENT_PORT).into()
}
