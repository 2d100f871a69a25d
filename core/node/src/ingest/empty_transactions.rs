//! Recognizes a new source that has the GTIDs of stored transactions only because someone has committed
//! empty ones there, or has added them to `gtid_purged`. A promoted replica is missing the end of the binlog,
//! so it is enough to read its copy of the last transaction that is not empty. Ingest does not wait for that,
//! because commits may be waiting for ingest.

use kingbus_api::facts::SourceFacts;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_source::FIRST_EVENT_MS_MAX;

use super::IngestHandler;
use crate::io::{Effect, SourceEffect};

impl IngestHandler<'_> {
    pub(super) fn check_empty_if_due(&mut self, facts: &SourceFacts) {
        let (catalog, now) = (&self.node.applied.catalog, self.node.now);
        let (Some((gtid, committed_us)), Some(definition)) =
            (catalog.safeguards.unchecked_gtid, &catalog.source)
        else {
            return;
        };
        if now < self.ingest.empty_check_at {
            return;
        }
        self.ingest.empty_check_at = now.after_ms(FIRST_EVENT_MS_MAX);
        if facts.purged.contains(&gtid) {
            let is_skipped = facts.executed.skipped(&facts.purged).contains(&gtid);
            return self.checked_empty(is_skipped);
        }
        self.out.push_back(Effect::Source(SourceEffect::CheckEmpty {
            epoch: self.ingest.epoch,
            definition: definition.clone(),
            gtid,
            committed_us,
            executed: facts.executed.clone(),
        }));
    }

    /// If the proposal is dropped, the check is repeated.
    pub(super) fn checked_empty(&mut self, is_empty: bool) {
        let catalog = &self.node.applied.catalog;
        let (Some((gtid, _)), Some(source)) = (catalog.safeguards.unchecked_gtid, &catalog.source)
        else {
            return;
        };
        let gtids = is_empty.then(|| GtidSet::of(gtid));
        let command = Command::Safeguard {
            by: 0,
            number: 0,
            change: SafeguardChange::PromotedWithout(source.server(), gtids),
        };
        self.consensus.propose_command(self.node, &command);
    }
}
