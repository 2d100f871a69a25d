//! Promise 8: checks that a node with a corrupt disk reports it and does not serve.

use kingbus_api::states::DiskState;
use kingbus_api::status::Status;

use crate::oracles::Violation;

/// Checks the status of a node with a corrupt disk.
pub fn a_corrupt_disk_is_reported(status: &Status) -> Result<(), Violation> {
    if status.disk.state == DiskState::Corrupt && !status.serving {
        return Ok(());
    }
    let node = status.node;
    let text = format!("node {node} does not report its corrupt disk");
    Err(Violation::new("a_corrupt_disk_is_reported", text))
}
