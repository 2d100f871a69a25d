//! Promise 6, from the operator's side: checks that a node that refuses its source reports why.

use kingbus_api::facts::SourceFacts;
use kingbus_api::states::SourceState;
use kingbus_api::status::Status;
use kingbus_binlog::gtid::GtidSet;

use crate::oracles::{Violation, number};

/// The error prefix for a source that is missing stored GTIDs.
pub const SOURCE_MISSING_GTIDS: &str = "the source is missing transactions that kingbus has stored";
/// The error prefix for a source that has purged required GTIDs. Takes precedence.
pub const PURGED: &str = "the source has purged transactions that kingbus needs";

/// Part of the error for a source that stays refused until an operator configures one.
pub const SOURCE_REFUSED_PERMANENTLY: &str = "will reuse these GTIDs";

/// The error for a source that is accepted but has to wait.
const NOT_NOW: &str = "ingest is paused, because";

/// The GTID state that a source reported to a node that already has data.
#[derive(Debug)]
pub struct SourceAssessment {
    purged: GtidSet,
    /// The node had not reported having all of `purged`. It may have them by the time it validates
    /// the source, because the last chunks of the previous connection are applied first.
    needed: bool,
    /// The source is missing some GTIDs that the node had.
    lacking: bool,
}

impl SourceAssessment {
    /// Compares a source's `facts` with a node's last reported executed set.
    /// `purged` contains the purged GTIDs that were once in the source's binlog files.
    pub fn new(executed: &GtidSet, facts: &SourceFacts, purged: GtidSet) -> SourceAssessment {
        let mut lacking = executed.minus(&facts.executed);
        lacking.subtract(&facts.owned);
        SourceAssessment {
            needed: !purged.minus(executed).is_empty(),
            purged,
            lacking: !lacking.is_empty(),
        }
    }

    /// Returns the errors of which a node must report one if it refuses the source. `stored`
    /// contains everything that any node has by now.
    fn due(&self, stored: &GtidSet) -> &'static [&'static str] {
        let needed = !self.purged.minus(stored).is_empty();
        match (needed, self.needed, self.lacking) {
            // The source may be missing more GTIDs now than when the node connected.
            (true, _, _) => &[PURGED, SOURCE_MISSING_GTIDS],
            (false, false, true) => &[SOURCE_MISSING_GTIDS],
            // The result depends on what was applied in between.
            (false, true, _) | (false, false, false) => &[],
        }
    }
}

/// Checks the source error in a node's status.
pub fn a_refused_source_is_reported(
    status: &Status,
    told: &SourceAssessment,
    stored: &GtidSet,
) -> Result<(), Violation> {
    let error = status.source.error.as_deref().unwrap_or_default();
    let due = told.due(stored);
    let is_said =
        due.is_empty() || error.contains(NOT_NOW) || due.iter().any(|due| error.contains(due));
    if status.source.state != SourceState::Failed || is_said {
        return Ok(());
    }
    let node = status.node;
    let text = format!("node {node}: expected one of {due:?}, got '{error}'");
    Err(Violation::new("a_refused_source_is_reported", text))
}

/// Fails if a node connects to a source that it has permanently refused.
pub fn check_refusal_persists(node: usize, refused: bool) -> Result<(), Violation> {
    if !refused {
        return Ok(());
    }
    let text = format!(
        "node {} retries a source that lost transactions, although no operator has reconfigured it",
        number(node)
    );
    Err(Violation::new("a_refusal_stays", text))
}
