//! Tests elections, membership and the links between nodes.

mod arm64;
mod crash;
mod leader_transfer;
mod members;
mod partition;
mod peer_tls;
mod recover;
mod rolling_upgrade;
mod slow_links;
