//! Promise 6, conversely: checks that a node distrusts a source only for a reason that the model
//! confirms. A false refusal blocks all commits until an operator intervenes.

use kingbus_binlog::gtid::Uuid;

use crate::models::source::{Source, Sources};
use crate::oracles::{OneHistory, Violation};

/// Checks a node's verdict that the server with this UUID has lost stored transactions.
pub fn check_loss(uuid: Uuid, sources: &Sources, history: &OneHistory) -> Result<(), Violation> {
    // The loss may also be of transactions that the store starts after.
    let has_lost = |source: &Source| {
        let may_lack = history.files.is_empty() || !source.lacks(history.executed()).is_empty();
        history.is_ahead_of(source) || source.lost && may_lack
    };
    match sources.of_uuid(uuid).is_some_and(has_lost) {
        true => Ok(()),
        false => wrong(format!(
            "{uuid} is refused, although it has lost nothing that is stored"
        )),
    }
}

/// Checks that a source is not compared with its stored files after an operator has overridden its refusal.
pub fn check_override(history: &OneHistory) -> Result<(), Violation> {
    if history.files.is_reconfigured {
        return wrong("a refusal that was overridden is repeated".to_owned());
    }
    Ok(())
}

/// Checks that a node reconnects because nothing links the file with this number to the stored binlog.
pub fn check_missing_link(
    file: u64,
    source: &Source,
    history: &OneHistory,
) -> Result<(), Violation> {
    // A large last transaction is only compared after such a reconnect.
    let is_large = history
        .transactions()
        .last()
        .is_some_and(|last| !last.whole);
    match !source.is_linked(file) || is_large || source.lost {
        true => Ok(()),
        false => wrong(format!(
            "file {file} is distrusted, although a ROTATE or STOP leads to it"
        )),
    }
}

fn wrong(text: String) -> Result<(), Violation> {
    Err(Violation::new("a_valid_source_is_not_refused", text))
}
