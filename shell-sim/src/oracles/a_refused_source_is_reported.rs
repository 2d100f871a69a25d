//! Promise 6, for the operator: a node that does not follow its source says why.

use kingbus_core::api::facts::SourceFacts;
use kingbus_core::api::status::Status;
use kingbus_core::binlog::gtid::GtidSet;

use super::{Violation, number};

/// How a node begins to say that it cannot follow a source.
pub const LACKS: &str = "the source lacks transactions that the store has";
/// The other reason, which comes first.
pub const PURGED: &str = "the source purged transactions that the store needs";

/// What it says of a source that it does not follow before an operator names one.
pub const IS_ITS_OWN: &str = "They are its own";

/// A source that is not refused may have to wait.
const NOT_NOW: &str = "nothing new is taken now";

/// What a source said of itself to a node that has something already.
#[derive(Debug)]
pub struct Told {
    purged: GtidSet,
    /// Some of `purged` the node had not said that it has. It may have them when it judges: the last chunks
    /// of a connection before count first.
    needed: bool,
    /// Some that the node had the source does not have.
    lacking: bool,
    /// The cluster spoke the first version when the node was told: what is in `gtid_purged` counts as purged
    /// then.
    first: bool,
}

impl Told {
    /// To a node that said last that it has these and `speaks` this version, by a source that had `purged` in
    /// its files once.
    pub fn new((executed, speaks): (&GtidSet, u8), facts: &SourceFacts, purged: GtidSet) -> Told {
        let mut lacking = executed.minus(&facts.executed);
        lacking.subtract(&facts.owned);
        Told {
            needed: !purged.minus(executed).is_empty(),
            purged,
            lacking: !lacking.is_empty(),
            first: speaks < 2,
        }
    }

    /// What a node must say, if it refuses the source: one of these. `stored` has all that any node has by
    /// now.
    fn due(&self, stored: &GtidSet) -> &'static [&'static str] {
        let needed = !self.purged.minus(stored).is_empty();
        match (needed, self.needed, self.lacking) {
            // What it lacked when it was called may be more by now.
            (true, _, _) => &[PURGED, LACKS],
            (false, false, true) => &[LACKS],
            // It depends on what came in between.
            (false, true, _) | (false, false, false) => &[],
        }
    }
}

/// A node says how it is.
pub fn a_refused_source_is_reported(
    status: &Status,
    told: &Told,
    stored: &GtidSet,
) -> Result<(), Violation> {
    let error = status.source.error.as_deref().unwrap_or_default();
    let due = match told.due(stored) {
        due if told.first && !due.is_empty() => &[PURGED, LACKS],
        due => due,
    };
    let is_said =
        due.is_empty() || error.contains(NOT_NOW) || due.iter().any(|due| error.contains(due));
    if status.source.state != "failed" || is_said {
        return Ok(());
    }
    let node = status.node;
    let text = format!("node {node}: one of {due:?} is due, it says '{error}'");
    Err(Violation::new("a_refused_source_is_reported", text))
}

/// A node connects to its source, which it has `refused` for good before, or not.
pub fn a_refusal_stays(node: usize, refused: bool) -> Result<(), Violation> {
    if !refused {
        return Ok(());
    }
    let text = format!(
        "node {} tries a source again that lost transactions, and no operator has named one",
        number(node)
    );
    Err(Violation::new("a_refusal_stays", text))
}
