//! Restarts a node whose disk was replaced under the node ID that the leader assigned. The data
//! directory stores that ID, and the configuration is unchanged.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use kingbus_base::types::NodeId;
use kingbus_node::members::rejoin::configured;
use serde::{Deserialize, Serialize};
use tracing::info;

use crate::config::Config;
use crate::disk::data_dir::StateFile;
use crate::disk::{index_directory, log_directory};
use crate::os;

/// The content of `rejoined.toml`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RejoinedId {
    /// Overrides `cluster.id`.
    pub node: u64,
}

fn note(data: &Path) -> StateFile {
    StateFile(data.join("rejoined.toml"))
}

impl RejoinedId {
    /// Reads the stored ID. If it is unreadable, `node.toml` prevents the node from starting under
    /// its old ID.
    pub fn of(data: &Path) -> Option<RejoinedId> {
        toml::from_str(&note(data).read().ok()??).ok()
    }

    /// Reassigns the directory of a stopped node that has applied nothing to this ID. After a crash
    /// midway, the leader sends the ID again.
    pub fn take_over(self, data: &Path) -> Result<(), String> {
        let emptied = std::fs::remove_dir_all(index_directory(data))
            .and_then(|()| std::fs::remove_dir_all(log_directory(data)))
            .and_then(|()| os::remove_file(data.join("node.toml")))
            .and_then(|()| os::sync_directory(data));
        emptied.map_err(|error| {
            format!(
                "data = {}: cannot empty the directory: {error}",
                data.display()
            )
        })?;
        info!("restarting as node {} to rejoin the cluster", self.node);
        note(data).keep(&toml::to_string(&self).expect("a number can be written"))
    }
}

impl Config {
    /// Applies the node ID under which this node rejoined, if any.
    pub(crate) fn renumbered(mut self) -> Config {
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

/// Re-executes this binary in place. Returns only on failure, with the error.
pub fn reexec() -> String {
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program)
            .args(std::env::args_os().skip(1))
            .exec(),
        Err(error) => error,
    };
    format!("cannot restart automatically ({error}). Start kingbus again")
}
