//! Restarts a node whose disk was replaced under the node ID that the leader assigned. The data
//! directory stores that ID, and the configuration is unchanged.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use kingbus_platform::config::rejoined::RejoinedId;
use kingbus_platform::os;
use tracing::info;

use crate::disk::data_dir::StateFile;
use crate::disk::error::DiskError;
use crate::disk::{index_directory, log_directory};

/// Reassigns the directory of a stopped node that has applied nothing to this ID. After a crash
/// midway, the leader sends the ID again.
pub fn take_over(id: RejoinedId, data: &Path) -> Result<(), DiskError> {
    let emptied = std::fs::remove_dir_all(index_directory(data))
        .and_then(|()| std::fs::remove_dir_all(log_directory(data)))
        .and_then(|()| os::remove_file(data.join("node.toml")))
        .and_then(|()| os::sync_directory(data));
    emptied.map_err(|error| DiskError::Clear {
        path: data.to_path_buf(),
        error,
    })?;
    info!("restarting as node {} to rejoin the cluster", id.node);
    StateFile(RejoinedId::path(data)).keep(&toml::to_string(&id).expect("a number can be written"))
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
