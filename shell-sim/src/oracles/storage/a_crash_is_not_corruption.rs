//! Promise 8, conversely: checks that a node accepts a disk on which a crash only lost or tore
//! unsynced writes. Otherwise the first power failure would take the node out.

use kingbus_api::states::DiskState;
use kingbus_api::status::Status;

use crate::oracles::{Violation, number};

/// Reports that a node rejected an intact disk.
pub fn a_crash_is_not_corruption<T>(node: usize, corruption: &str) -> Result<T, Violation> {
    let text = format!("node {} refuses its disk: {corruption}", number(node));
    Err(Violation::new("a_crash_is_not_corruption", text))
}

/// Checks that a node with an intact disk does not report it as corrupt.
pub fn check_intact_disk_accepted(status: &Status) -> Result<(), Violation> {
    match status.disk.state {
        DiskState::Corrupt => a_crash_is_not_corruption(
            status.node as usize - 1,
            status.disk.error.as_deref().unwrap_or_default(),
        ),
        _ => Ok(()),
    }
}
