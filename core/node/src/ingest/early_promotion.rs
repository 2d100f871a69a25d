//! Recognizes a server at the source's address that was promoted without stored transactions. Once it has
//! their GTIDs, nothing shows whether it has their rows, so an operator has to decide.

use kingbus_api::facts::SourceFacts;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::safeguards::SafeguardChange;
use kingbus_source::Failure;

use super::IngestHandler;

/// A server that gets none of the missing transactions for this long is not just applying its relay log.
const UNCHANGED_MS_MIN: u64 = 5_000;

impl IngestHandler<'_> {
    /// Records what a server that has failed validation is missing, if it takes writes without that.
    pub(super) fn note_early_promotion(&mut self, facts: &SourceFacts) {
        let applied = &self.node.applied;
        let mut missing = applied.executed.minus(&facts.executed);
        missing.subtract(&applied.abandoned().gtids);
        let earlier = self.ingest.missing_since.take();
        if missing.is_empty() || facts.read_only || !has_new_history(applied, facts) {
            return;
        }
        let unchanged = earlier.filter(|(_, gtids)| *gtids == missing);
        let since = unchanged.map_or(self.node.now, |(since, _)| since);
        if since.after_ms(UNCHANGED_MS_MIN) <= self.node.now && recorded(applied).is_none() {
            self.record_early_promotion(Some(missing.clone()));
        }
        self.ingest.missing_since = Some((since, missing));
    }

    /// Forgets that once the address leads to an acceptable server again.
    pub(super) fn forget_early_promotion(&mut self) {
        self.ingest.missing_since = None;
        if recorded(&self.node.applied).is_some() {
            self.record_early_promotion(None);
        }
    }

    /// If the proposal is dropped, the next connection repeats it.
    fn record_early_promotion(&mut self, missing: Option<GtidSet>) {
        let applied = &self.node.applied;
        let Some(source) = &applied.catalog.source else {
            return;
        };
        let command = Command::Safeguard {
            by: 0,
            number: 0,
            change: SafeguardChange::PromotedWithout(source.server(), missing),
        };
        // It must not follow an operator's change of the source.
        if applied.stores_promotion_facts()
            && command.fits()
            && self.consensus.is_all_applied(self.node)
        {
            self.consensus.propose_command(self.node, &command);
        }
    }
}

/// Checks that a source with all stored GTIDs has not got some of them after its promotion.
pub(super) fn check(applied: &Applied, facts: &SourceFacts) -> Result<(), Failure> {
    let Some(gtids) = recorded(applied).filter(|_| has_new_history(applied, facts)) else {
        return Ok(());
    };
    let text = format!(
        "the source was promoted without {gtids}, and may have empty transactions for them. If they changed \
         your rows, run `kingbus source accept-loss`. If not, or if it has applied them, run `kingbus source \
         set --host HOST:PORT --force`"
    );
    Err(text.into())
}

fn recorded(applied: &Applied) -> Option<&GtidSet> {
    let source = applied.catalog.source.as_ref()?.server();
    applied.catalog.safeguards.promoted_without.get(&source)
}

/// Whether it is another MySQL server than the last source, with transactions of its own that are not stored.
fn has_new_history(applied: &Applied, facts: &SourceFacts) -> bool {
    let identity = applied.catalog.identity.as_ref();
    !facts.flavor().is_mariadb()
        && identity.is_some_and(|last| last.server_uuid != facts.server_uuid)
        && facts.executed.intersects(&applied.executed)
        && !(applied.executed).contains_set(&facts.executed.of_uuid(facts.server_uuid))
}
