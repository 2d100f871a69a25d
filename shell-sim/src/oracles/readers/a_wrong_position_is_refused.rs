//! Checks that a consumer cannot resume at an SCN that is purged, in the future or from another history
//! (docs/internals/changes.md). The simulated consumer never has such a position.

use kingbus_api::search::FoundTransaction;
use kingbus_api::status::Status;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::resume;

use crate::oracles::{OneHistory, Violation};

/// Tries the wrong positions at both ends of a node's binlog.
pub fn check_wrong_positions(status: &Status, history: &OneHistory) -> Result<(), Violation> {
    let (first, last) = (status.first_scn.number(), status.scn.number());
    let outside = [
        first.checked_sub(2).map(Scn),
        Some(Scn(status.scn.0 + 1)),
        Some(Scn::new(status.scn.generation() + 1, last)),
    ];
    let stored = [first, last].into_iter().filter(|_| first <= last);
    let diverged = stored.map(|number| of_an_earlier_source(number, history));
    let mut all = outside.into_iter().chain(diverged).flatten();
    refused(all.find(|scn| matches!(resume::behind(status, *scn), Ok(Some(_)))))
}

/// Tries the position of another history's transaction with the same number as the one found.
pub fn check_diverged_lookup(
    found: &FoundTransaction,
    history: &OneHistory,
) -> Result<(), Violation> {
    let diverged = of_an_earlier_source(found.scn.number(), history);
    refused(diverged.filter(|scn| resume::executed_through_found(*scn, found.clone()).is_ok()))
}

/// Returns the SCN that this number would have if the previous source had written the transaction.
fn of_an_earlier_source(number: u64, history: &OneHistory) -> Option<Scn> {
    let at = number.checked_sub(history.purged().count() + 1)?;
    let stored = history.transactions().get(at as usize)?;
    // Cluster version 1 does not count sources.
    let changes = history.files.source_changes();
    let changes = changes.filter(|entry| *entry <= stored.index && history.version_at(*entry) > 1);
    Some(Scn::new((changes.count() as u64).checked_sub(1)?, number))
}

fn refused(accepted: Option<Scn>) -> Result<(), Violation> {
    accepted.map_or(Ok(()), |scn| {
        let text = format!(
            "a consumer resumes after transaction {} of generation {}",
            scn.number(),
            scn.generation()
        );
        Err(Violation::new("a_wrong_position_is_refused", text))
    })
}
