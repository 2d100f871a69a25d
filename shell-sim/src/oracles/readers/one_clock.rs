//! Checks the store's SCN clock (docs/internals/state.md): each ingested transaction gets the next
//! number, the same on every node, and the clock never goes backwards. A store without binlog may
//! still change its starting number.

use std::collections::BTreeMap;

use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_binlog::scn::Scn;

use crate::oracles::{OneHistory, Violation};

/// The SCNs that nodes have reported, keyed by applied index.
#[derive(Debug, Default)]
pub struct OneClock(BTreeMap<u64, Scn>);

impl OneClock {
    /// Checks the SCN in a node's status.
    pub(crate) fn status(
        &mut self,
        status: &Status,
        history: &OneHistory,
    ) -> Result<(), Violation> {
        let (at, scn) = (status.applied, status.scn);
        let never_came = history.skipped_before(Index(at + 1)).count();
        let came = status.executed.count() - never_came;
        if status.binlog.file.is_empty() {
            return Ok(());
        }
        let before = self.0.range(..=at).next_back();
        let behind = self.0.range(at..).next();
        let is_between = before.is_none_or(|(_, before)| *before <= scn)
            && behind.is_none_or(|(_, behind)| scn <= *behind);
        let purged = history
            .transactions()
            .partition_point(|one| one.index.0 < status.first) as u64;
        let first = history.purged().count() + purged + 1;
        if (status.first_scn.number(), scn.number()) != (first, came) || !is_between {
            let text = format!(
                "node {} reports {}..={scn} at entry {at} for transactions {first}..={came}; others reported \
                 {before:?} and {behind:?}",
                status.node, status.first_scn
            );
            return Err(Violation::new("one_clock", text));
        }
        self.0.insert(at, scn);
        Ok(())
    }
}
