//! Promise 2, for GTIDs: checks that the executed and purged sets are functions of the log. At the
//! same applied index all nodes have the same executed set, and also the same purged set if their
//! logs start at the same entry.

use std::collections::BTreeMap;

use kingbus_api::status::Status;
use kingbus_binlog::gtid::GtidSet;

use crate::oracles::Violation;

/// The GTID sets that nodes have reported.
#[derive(Debug, Default)]
pub(crate) struct Executed {
    /// Keyed by applied index.
    executed: BTreeMap<u64, GtidSet>,
    /// Keyed by the log's first entry and the applied index.
    purged: BTreeMap<(u64, u64), GtidSet>,
}

impl Executed {
    /// Checks the GTID sets in a node's status.
    pub(crate) fn status(&mut self, status: &Status) -> Result<(), Violation> {
        let executed = self.executed.entry(status.applied);
        let executed = executed.or_insert_with(|| status.executed.clone());
        let at = (status.first, status.applied);
        let purged = self.purged.entry(at);
        let purged = purged.or_insert_with(|| status.purged.clone());
        if (&*executed, &*purged) == (&status.executed, &status.purged) {
            return Ok(());
        }
        let text = format!(
            "node {} has {} (purged {}) at index {}, another node {executed} (purged {purged})",
            status.node, status.executed, status.purged, status.applied
        );
        Err(Violation::new("executed_is_a_function_of_the_log", text))
    }
}
