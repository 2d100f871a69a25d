//! Recognizes a new source that has the GTIDs of stored transactions without having applied them. Ingest does
//! not wait for that, because commits may be waiting for ingest.

use kingbus_api::facts::SourceFacts;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_source::{FIRST_EVENT_MS_MAX, SubstituteQuestion, Substitutes};

use super::IngestHandler;
use crate::io::{Effect, SourceEffect};

impl IngestHandler<'_> {
    /// Takes the facts of a probe before they are resolved.
    pub(super) fn check_empty_if_due(&mut self, facts: &SourceFacts) {
        let (applied, now) = (&self.node.applied, self.node.now);
        let (Some(last), Some(definition)) = (
            applied.catalog.safeguards.unchecked_gtid,
            &applied.catalog.source,
        ) else {
            return;
        };
        if now < self.ingest.empty_check_at || self.ingest.server_uuid != Some(facts.server_uuid) {
            return;
        }
        self.ingest.empty_check_at = now.after_ms(FIRST_EVENT_MS_MAX);
        let mut settled = applied.abandoned().gtids;
        settled.union(&applied.catalog.safeguards.doubted(&definition.server()));
        if facts.flavor().is_mariadb() {
            // Its binlog has the start of the last run of transactions, and only gtid_slave_pos has the rest.
            let ends = facts.executed.ranges();
            let mut skipped = GtidSet::new();
            for (tsid, _, end) in ends.filter(|(tsid, ..)| *tsid == last.gtid.tsid) {
                if (last.run_start..last.gtid.gno).contains(&end) {
                    skipped.add_range(tsid, end + 1, last.gtid.gno);
                }
            }
            let gtids = skipped.intersection(&applied.executed).minus(&settled);
            if !gtids.is_empty() {
                return self.checked_empty(Substitutes { gtids, doubt: None });
            }
        }
        let mut resolved = facts.clone();
        resolved.resolve(&applied.executed);
        let logged = (applied.executed.executed_by(&facts.executed)).minus(&resolved.purged);
        let candidate = applied
            .catalog
            .failover_state
            .candidate(&definition.server());
        let is_last_unseen = candidate.is_none()
            && resolved.executed.contains(&last.gtid)
            && !logged.contains(&last.gtid)
            && !settled.contains(&last.gtid);
        self.out.push_back(Effect::Source(SourceEffect::CheckEmpty {
            epoch: self.ingest.epoch,
            definition: definition.clone(),
            question: Box::new(SubstituteQuestion {
                last: last.gtid,
                first_number: applied.first_scn().number(),
                settled,
                server_id: facts.server_id,
                executed: resolved.executed,
                purged: resolved.purged,
                is_last_unseen,
            }),
        }));
    }

    /// If the proposal is dropped, the check is repeated.
    pub(super) fn checked_empty(&mut self, found: Substitutes) {
        let catalog = &self.node.applied.catalog;
        let (Some(_), Some(source)) = (catalog.safeguards.unchecked_gtid, &catalog.source) else {
            return;
        };
        let mut empty = found.gtids;
        if let Some(recorded) = catalog.safeguards.promoted_without.get(&source.server()) {
            empty.union(recorded);
        }
        let gtids = Some(empty).filter(|empty| !empty.is_empty());
        let doubt = found
            .doubt
            .map(|doubt| SafeguardChange::Doubt(source.server(), doubt));
        // The last change ends the check.
        let changes = doubt
            .into_iter()
            .chain([SafeguardChange::PromotedWithout(source.server(), gtids)]);
        for change in changes {
            let command = Command::Safeguard {
                by: 0,
                number: 0,
                change,
            };
            if !self.consensus.propose_command(self.node, &command) {
                return;
            }
        }
    }
}
