//! The stored form of the state leaves nothing out (docs/internals/state.md). The model's index keeps values
//! and not bytes, so no start would show that.

use kingbus_core::base::version::Version;
use kingbus_core::log::state::index::Checkpoint;

use super::Violation;

/// A node puts this one into its index. The first version has no place for much of it.
pub fn checkpoints_read_back(put: &Checkpoint) -> Result<(), Violation> {
    match Checkpoint::decode(&put.encode()) {
        Ok(read) if read == *put || put.applied.speaks == Version::FIRST => Ok(()),
        read => Err(Violation::new(
            "checkpoints_read_back",
            format!("{put:?} is read as {read:?}"),
        )),
    }
}
