//! Recognizes a new source that has the GTIDs of stored transactions only because someone has committed
//! empty ones there, or has added them to `gtid_purged`. A promoted replica is missing the end of the binlog,
//! so it is enough to read its copies of the last transactions. Ingest does not wait for that,
//! because commits may be waiting for ingest.

use kingbus_api::facts::SourceFacts;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_source::FIRST_EVENT_MS_MAX;

use super::IngestHandler;
use crate::io::{Effect, SourceEffect};

/// How many transactions are read.
const CHECKED_MAX: u64 = 1_000;

impl IngestHandler<'_> {
    pub(super) fn check_empty_if_due(&mut self, facts: &SourceFacts) {
        let (applied, now) = (&self.node.applied, self.node.now);
        let (Some(last), Some(definition)) = (
            applied.catalog.safeguards.unchecked_gtid,
            &applied.catalog.source,
        ) else {
            return;
        };
        if now < self.ingest.empty_check_at {
            return;
        }
        self.ingest.empty_check_at = now.after_ms(FIRST_EVENT_MS_MAX);
        let mut gtids = GtidSet::new();
        let first = last.gtid.gno.saturating_sub(CHECKED_MAX - 1);
        gtids.add_range(last.gtid.tsid, first.max(last.run_start), last.gtid.gno);
        gtids.subtract(&applied.abandoned().gtids);
        let skipped = gtids.intersection(&facts.executed.skipped(&facts.purged));
        if facts.purged.contains(&last.gtid) || !skipped.is_empty() {
            return self.checked_empty(skipped);
        }
        self.out.push_back(Effect::Source(SourceEffect::CheckEmpty {
            epoch: self.ingest.epoch,
            definition: definition.clone(),
            gtids: gtids.intersection(&facts.executed).minus(&facts.purged),
            last,
            executed: facts.executed.clone(),
        }));
    }

    /// If the proposal is dropped, the check is repeated.
    pub(super) fn checked_empty(&mut self, empty: GtidSet) {
        let catalog = &self.node.applied.catalog;
        let (Some(_), Some(source)) = (catalog.safeguards.unchecked_gtid, &catalog.source) else {
            return;
        };
        let gtids = Some(empty).filter(|empty| !empty.is_empty());
        let command = Command::Safeguard {
            by: 0,
            number: 0,
            change: SafeguardChange::PromotedWithout(source.server(), gtids),
        };
        self.consensus.propose_command(self.node, &command);
    }
}
