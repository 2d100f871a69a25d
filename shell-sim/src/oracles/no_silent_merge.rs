//! Promise 6: checks that histories are never merged silently. A store replicates only from a
//! source that has all stored transactions and has not purged any that the store needs.

use kingbus_core::api::facts::SourceFacts;
use kingbus_core::binlog::gtid::GtidSet;

use super::Violation;

/// Checks a dump request from a node with `executed` against the `facts` that the source reported
/// on connect. The source may be missing only GTIDs in `doubtful`.
pub fn no_silent_merge(
    source: u64,
    facts: Option<&SourceFacts>,
    executed: &GtidSet,
    doubtful: &GtidSet,
) -> Result<(), Violation> {
    let Some(facts) = facts else {
        return Err(Violation::new("no_silent_merge", "a dump before the login"));
    };
    let mut lacking = executed.minus(&facts.executed);
    lacking.subtract(&facts.owned);
    lacking.subtract(doubtful);
    let needed = facts.purged.minus(executed);
    if lacking.is_empty() && needed.is_empty() {
        return Ok(());
    }
    let text =
        format!("source {source} is followed, which lacks '{lacking}' and purged '{needed}'");
    Err(Violation::new("no_silent_merge", text))
}
