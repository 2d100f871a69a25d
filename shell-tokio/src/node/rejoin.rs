//! A node whose disk was replaced goes on under the number that the leader gave it. The data folder keeps
//! that number, and the configuration stays as it is.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use kingbus_core::base::types::NodeId;
use kingbus_core::node::members::rejoin::configured;
use serde::{Deserialize, Serialize};
use tracing::info;

use crate::config::Config;
use crate::disk::data_dir::Note;
use crate::disk::{index_folder, log_folder};
use crate::os;

/// `rejoined.toml`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Number {
    /// It counts in the place of `cluster.id`.
    pub node: u64,
}

fn note(data: &Path) -> Note {
    Note(data.join("rejoined.toml"))
}

impl Number {
    /// If it cannot be read, `node.toml` keeps the node from starting under its old number.
    pub fn of(data: &Path) -> Option<Number> {
        toml::from_str(&note(data).read().ok()??).ok()
    }

    /// Gives the folder of a node that has ended, and has applied nothing, to this number. After a crash in
    /// between, the node is told the number again.
    pub fn take_over(self, data: &Path) -> Result<(), String> {
        let emptied = std::fs::remove_dir_all(index_folder(data))
            .and_then(|()| std::fs::remove_dir_all(log_folder(data)))
            .and_then(|()| os::remove_file(data.join("node.toml")))
            .and_then(|()| os::sync_folder(data));
        emptied
            .map_err(|error| format!("data = {}: cannot be emptied: {error}", data.display()))?;
        info!(
            "this node has a new disk, and starts again as node {}",
            self.node
        );
        note(data).keep(&toml::to_string(&self).expect("a number can be written"))
    }
}

impl Config {
    /// The same with the number under which this node came back, if it did.
    pub(crate) fn renumbered(mut self) -> Config {
        if let Some(cluster) = &mut self.cluster
            && let Some(Number { node }) = Number::of(&self.data)
            && configured(NodeId(node)) == configured(NodeId(cluster.id))
            && let Some(address) = cluster.nodes.remove(&cluster.id)
        {
            cluster.nodes.insert(node, address);
            (cluster.id, cluster.join) = (node, true);
        }
        self
    }
}

/// Runs this program again, in this process. Returns only why that failed.
pub fn start_again() -> String {
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program)
            .args(std::env::args_os().skip(1))
            .exec(),
        Err(error) => error,
    };
    format!("kingbus cannot start itself again ({error}): start it")
}
