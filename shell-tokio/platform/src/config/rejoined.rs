//! Overrides `cluster.id` on a node that has rejoined its cluster under a new ID.

use std::path::{Path, PathBuf};

use kingbus_base::types::NodeId;
use kingbus_node::members::rejoin::configured;
use serde::{Deserialize, Serialize};

use super::Config;
use crate::os;

/// The content of `rejoined.toml`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RejoinedId {
    /// Overrides `cluster.id`.
    pub node: u64,
}

impl RejoinedId {
    pub fn path(data: &Path) -> PathBuf {
        data.join("rejoined.toml")
    }

    /// Reads the stored ID. If it is unreadable, `node.toml` prevents the node from starting under
    /// its old ID.
    fn of(data: &Path) -> Option<RejoinedId> {
        toml::from_str(&os::read_to_string(Self::path(data)).ok()?).ok()
    }
}

impl Config {
    /// Applies the node ID under which this node rejoined, if any.
    pub fn renumbered(mut self) -> Config {
        if let Some(cluster) = &mut self.cluster
            && let Some(RejoinedId { node }) = RejoinedId::of(&self.data)
            && configured(NodeId(node)) == configured(NodeId(cluster.id))
            && let Some(address) = cluster.nodes.remove(&cluster.id)
        {
            cluster.nodes.insert(node, address);
            (cluster.id, cluster.join) = (node, true);
        }
        self
    }
}
