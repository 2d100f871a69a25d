//! Decides on which links between nodes the binlog is compressed.

use kingbus_base::types::NodeId;
use kingbus_log::members::configured;

use crate::View;

/// The setting `cluster.compression`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    Never,
    CrossZone,
    Always,
}

impl View {
    /// Whether this node compresses what it sends to `peer`. Nodes without a zone are in the same one.
    pub fn compresses(&self, setting: Compression, peer: NodeId) -> bool {
        let zones = &self.registry().zones;
        match setting {
            Compression::Never => false,
            Compression::CrossZone => zones.get(&self.node) != zones.get(&configured(peer)),
            Compression::Always => true,
        }
    }
}
