//! Promises 4 and 5, for the archive: checks that a dump is served as far as the archived files reach,
//! and continues from the node's log only if nothing is missing in between.

use kingbus_archive::{Inventory, Next};

use crate::oracles::ingest::one_history::Stored;
use crate::oracles::{OneHistory, Violation};

/// Checks the last step of a dump whose client is still `missing` these purged transactions.
pub fn check_replay_end(
    step: &Next,
    missing: &[Stored],
    readable: &Inventory,
    history: &OneHistory,
) -> Result<(), Violation> {
    let file = missing
        .first()
        .and_then(|one| history.files.by_ordinal(one.file));
    match (step, file.map(|file| &file.name)) {
        (Next::Node(_), None) => Ok(()),
        (Next::Refuse(..), Some(name)) if readable.get(name).is_none() => Ok(()),
        (_, name) => Err(replay_failed(format!(
            "a client that needs {name:?} gets {step:?}"
        ))),
    }
}

/// Reports a dump that fails although the files are intact.
pub fn replay_failed(text: String) -> Violation {
    Violation::new("archived_binlog_is_served", text)
}
