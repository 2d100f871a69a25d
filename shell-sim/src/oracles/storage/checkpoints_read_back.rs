//! Checks that serializing a checkpoint loses nothing (docs/internals/state.md). The simulated
//! index stores values rather than bytes, so a restart would not reveal this.

use kingbus_base::version::Version;
use kingbus_log::state::index::Checkpoint;

use crate::oracles::Violation;

/// Round-trips a checkpoint that a node writes to its index. Version 1 is exempt, because it cannot
/// represent many of the fields.
pub fn checkpoints_read_back(put: &Checkpoint) -> Result<(), Violation> {
    match Checkpoint::decode(&put.encode()) {
        Ok(read) if read == *put || put.applied.cluster_version == Version::FIRST => Ok(()),
        read => Err(Violation::new(
            "checkpoints_read_back",
            format!("{put:?} is read as {read:?}"),
        )),
    }
}
