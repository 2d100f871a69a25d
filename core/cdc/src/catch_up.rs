//! Brings a schema history up to date from the binlog.

use std::sync::Arc;

use kingbus_binlog::scn::Scn;
use kingbus_schema::History;

use crate::Unreadable;
use crate::stream::Changes;

/// Applies the DDL in a binlog dump to a history.
pub struct CatchUp {
    changes: Changes,
    /// The first retained transaction.
    first: Scn,
}

impl CatchUp {
    pub fn new(history: Arc<History>, first: Scn) -> CatchUp {
        CatchUp {
            changes: Changes::for_history(history),
            first,
        }
    }

    /// Takes the next bytes of the dump.
    pub fn take(&mut self, mut events: &[u8]) -> Result<(), Unreadable> {
        while !events.is_empty() || self.changes.has_more() {
            events = &events[self.changes.take(events, &mut Vec::new())?..];
        }
        Ok(())
    }

    /// Returns the history, without the versions that only purged transactions need.
    pub fn finish(self) -> Arc<History> {
        let mut history = self
            .changes
            .into_history()
            .expect("it was created with one");
        history.forget_before(self.first.number());
        Arc::new(history)
    }
}
