//! Promises 4 and 5, for the archive: checks that a dump is served as far as the archived files reach,
//! and continues from the node's log only if nothing is missing in between.

use kingbus_api::search::SearchKey;
use kingbus_archive::{Inventory, Lookup, Next, RetainedStart};
use kingbus_binlog::scn::Scn;

use crate::oracles::ingest::one_history::Stored;
use crate::oracles::{OneHistory, Violation, found_is_true};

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

/// Looks up the purged transaction at index `at` by GTID and by SCN, as a search or a resuming consumer does.
pub fn check_lookups(
    at: usize,
    inventory: &Inventory,
    oldest: &RetainedStart,
    history: &OneHistory,
) -> Result<(), Violation> {
    let stored = &history.transactions()[at];
    let name = &history
        .files
        .by_ordinal(stored.file)
        .expect("it was stored")
        .name;
    let Some(file) = inventory.get(name) else {
        return Ok(());
    };
    let number = history.purged().count() + at as u64 + 1;
    let scn = Scn::new(file.scn.generation(), number);
    let bytes = history.file_bytes(stored.file);
    for key in [SearchKey::Gtid(stored.recipe.gtid), SearchKey::Scn(scn)] {
        let located = inventory.locate(key, oldest);
        match located.map(|(file, _)| Lookup::new(key, file.clone()).take(&bytes)) {
            Some(Ok(Some(found))) if found.scn == scn => found_is_true(&found, at, history)?,
            other => {
                return Err(replay_failed(format!(
                    "{key:?} in {name} is found as {other:?}"
                )));
            }
        }
    }
    Ok(())
}
