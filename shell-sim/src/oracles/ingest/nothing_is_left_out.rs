//! Promises 1 and 2: checks the two commands with which a node gives up on transactions. The store
//! starts where the operator asked, and later skips only GTIDs that no source ever logged.

use kingbus_binlog::gtid::GtidSet;

use crate::models::source::Sources;
use crate::oracles::Violation;

/// Checks that the store starts after `purged`. `permitted` holds the sets that match the request.
pub(crate) fn check_start(purged: &GtidSet, permitted: &[GtidSet]) -> Result<(), Violation> {
    match permitted.contains(purged) {
        true => Ok(()),
        false => wrong(format!(
            "the store starts after '{purged}', which nobody asked for"
        )),
    }
}

/// Checks that a node skips these GTIDs, which the store does not have.
pub(crate) fn check_skip(gtids: &GtidSet, sources: &Sources) -> Result<(), Violation> {
    let logged = gtids.minus(&sources.never_logged());
    match logged.is_empty() {
        true => Ok(()),
        false => wrong(format!("{logged} is skipped, although a source logged it")),
    }
}

fn wrong(text: String) -> Result<(), Violation> {
    Err(Violation::new("nothing_is_left_out", text))
}
