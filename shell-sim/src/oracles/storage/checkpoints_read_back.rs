//! Checks that serializing a checkpoint loses nothing (docs/internals/state.md). The simulated
//! index stores values rather than bytes, so a restart would not reveal this.

use kingbus_log::state::index::Checkpoint;

use crate::oracles::Violation;

/// Round-trips a checkpoint that a node writes to its index.
pub fn checkpoints_read_back(put: &Checkpoint) -> Result<(), Violation> {
    match Checkpoint::decode(&put.encode()) {
        Ok(read) if read == *put => Ok(()),
        read => Err(Violation::new(
            "checkpoints_read_back",
            format!("{put:?} is read as {read:?}"),
        )),
    }
}
