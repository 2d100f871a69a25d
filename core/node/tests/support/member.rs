//! Provides a single cluster member whose peer messages a test supplies.

use kingbus_base::types::NodeId;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::Recovered;
use kingbus_log::members::{Member, Members};
use kingbus_node::{Config, Node};

/// Three voters.
pub(crate) fn three() -> Members {
    let voter = |id| Member::voter(NodeId(id), format!("n{id}"));
    Members::new((1..=3).map(voter).collect())
}

/// Node 2 of three, with an empty disk.
pub(crate) fn two() -> Node {
    two_of(three())
}

/// Node 2 of these, with an empty disk.
pub(crate) fn two_of(members: Members) -> Node {
    Node::new(config(members), Recovered::default())
}

/// The configuration of that node.
pub(crate) fn config(members: Members) -> Config {
    Config {
        id: NodeId(2),
        members,
        cluster: Uuid([7; 16]),
        server_id: 33_070,
        seed: 5,
        opening: 2,
        segment_bytes: 1 << 20,
        long_body_bytes: 1 << 10,
        checkpoint_bytes: 16 << 10,
        recent_rows_max: 16,
        limits: Default::default(),
        options: Default::default(),
        supported_version: kingbus_base::version::Version::LAST,
        is_named_stream: false,
        upgraded_unix_s: None,
    }
}
