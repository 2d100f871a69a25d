//! Recognizes a new source that has the GTIDs of stored transactions only because someone has committed
//! empty ones there. A promoted replica is missing the end of the binlog, so it is enough to read its copy of
//! the last transaction. Ingest does not wait for that, because commits may be waiting for ingest.

use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_log::state::catalog::Command;
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_source::FIRST_EVENT_MS_MAX;
use serde::Serialize;

use super::IngestHandler;
use crate::io::{Effect, SourceEffect};

/// The former source's last transaction. Every node keeps it, so that a new leader continues the check.
#[derive(Debug, Serialize)]
pub(super) struct Unchecked {
    gtid: Gtid,
    retry_at: Tick,
}

impl IngestHandler<'_> {
    /// Starts or ends the check if an applied command requires it.
    pub(super) fn update_unchecked(&mut self, command: &Command) {
        let applied = &self.node.applied;
        let Some(source) = applied.catalog.source.as_ref() else {
            return;
        };
        let (source, safeguards) = (source.server(), &applied.catalog.safeguards);
        if safeguards.promoted_without.contains_key(&source) {
            self.ingest.unchecked = None;
        } else if let Command::Identify(identity) = command
            && let Some(last) = applied.last
            && applied.file_source != Some(identity.server_uuid)
        {
            // An operator who has forced this source knows that its rows may differ.
            let is_known = safeguards.differing_tables.contains_key(&source)
                || applied.abandoned().gtids.contains(&last.gtid);
            let is_wanted = !is_known && !applied.catalog.flavor().is_mariadb();
            self.ingest.unchecked = is_wanted.then_some(Unchecked {
                gtid: last.gtid,
                retry_at: self.node.now,
            });
        }
    }

    pub(super) fn check_empty_if_due(&mut self, facts: &SourceFacts) {
        let (applied, now) = (&self.node.applied, self.node.now);
        let unchecked = &mut self.ingest.unchecked;
        unchecked.take_if(|one| facts.purged.contains(&one.gtid));
        let due = unchecked.as_mut().filter(|one| one.retry_at <= now);
        if let Some((unchecked, definition)) = due.zip(applied.catalog.source.as_ref())
            && applied.stores_promotion_facts()
        {
            unchecked.retry_at = now.after_ms(FIRST_EVENT_MS_MAX);
            self.out.push_back(Effect::Source(SourceEffect::CheckEmpty {
                epoch: self.ingest.epoch,
                definition: definition.clone(),
                gtid: unchecked.gtid,
                executed: facts.executed.clone(),
            }));
        }
    }

    /// If the proposal is dropped, the check is repeated.
    pub(super) fn checked_empty(&mut self, is_empty: bool) {
        self.ingest.unchecked.take_if(|_| !is_empty);
        let source = self.node.applied.catalog.source.as_ref();
        if let Some((unchecked, source)) = self.ingest.unchecked.as_ref().zip(source) {
            let gtids = Some(GtidSet::of(unchecked.gtid));
            let command = Command::Safeguard {
                by: 0,
                number: 0,
                change: SafeguardChange::PromotedWithout(source.server(), gtids),
            };
            self.consensus.propose_command(self.node, &command);
        }
    }
}
