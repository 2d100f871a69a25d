//! Validates that the cluster can replicate from a source: there must be no gap, no errant
//! transaction, and the same history that the cluster already has from it.
//!
//! A source that is missing its own transactions has lost them, and will reuse their GTIDs for
//! other transactions. GTIDs can then no longer distinguish the two histories, so the source stays
//! refused on every node until an operator configures a source again.

use kingbus_api::facts::SourceFacts;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::invalid::InvalidValue;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::{Command, Identity, Refusal, Start};
use kingbus_log::state::meta::Change;
use kingbus_source::{Failure, HistoryMismatch, lost_text, purged_text};

use super::endpoint::Dump;
use super::{Ingest, IngestHandler, State};
use crate::config::PURGED_GTIDS_GRACE_MS;
use crate::state::NodeState;

impl Ingest {
    /// Returns the refusal that stops replication until an operator configures a source again.
    pub(crate) fn refusal<'a>(&'a self, node: &'a NodeState) -> Option<&'a Refusal> {
        let logged = node.applied.catalog.refusal.as_ref();
        logged.or(self.refusal.as_ref())
    }

    /// Whether the server at the source's address was missing stored transactions at the last login.
    pub(crate) fn is_source_incomplete(&self) -> bool {
        self.is_source_incomplete
    }

    /// Describes that refusal for operators.
    pub(super) fn refusal_text(&self, node: &NodeState) -> Option<String> {
        let refusal = self.refusal(node)?;
        Some(node.with_source_address(&lost_text(&refusal.lost)))
    }
}

impl IngestHandler<'_> {
    fn source_start(&self) -> Start {
        let source = self.node.applied.catalog.source.as_ref();
        match source.map_or(Start::Earliest, |source| source.start.clone()) {
            Start::After(position) => Start::After(self.node.applied.executed.through(&position)),
            start => start,
        }
    }

    /// Makes a MariaDB source's GTIDs comparable with those that the cluster has, or will start after.
    pub(super) fn resolve(&self, facts: &mut SourceFacts) {
        match (self.source_start(), &self.node.applied.file) {
            (Start::After(start), None) => facts.resolve(&start),
            _ => facts.resolve(&self.node.applied.executed),
        }
    }

    fn check_flavor(&self, flavor: Flavor) -> Result<(), InvalidValue> {
        let applied = &self.node.applied;
        flavor.check_stored(applied.file.is_some().then(|| applied.catalog.flavor()))
    }

    /// Returns the GTIDs that precede the start of the stored binlog, if they still have to be
    /// recorded. As long as nothing is stored, the starting point can move, because the source
    /// purges or is replaced.
    pub(super) fn initial_purged(&self, facts: &SourceFacts) -> Option<GtidSet> {
        let Applied { executed, file, .. } = &self.node.applied;
        if file.is_some() {
            return None;
        }
        let purged = match self.source_start() {
            Start::Earliest => facts.purged.clone(),
            Start::Now
                if self.node.applied.catalog.begun && check_can_resume(executed, facts).is_ok() =>
            {
                return None;
            }
            Start::Now => facts.executed.clone(),
            Start::After(set) => set,
        };
        let is_recorded = self.node.applied.catalog.begun && *executed == purged;
        (!is_recorded).then_some(purged)
    }

    /// Returns the GTIDs that the source has purged and the cluster is missing, but that the
    /// operator chose to skip by configuring a start position after them.
    pub(super) fn skipped_gtids(&self, facts: &SourceFacts) -> GtidSet {
        match self.source_start() {
            Start::After(set) if self.node.applied.file.is_some() => {
                let missing = facts.purged.minus(&self.node.applied.executed);
                missing.minus(&missing.minus(&set))
            }
            Start::After(_) | Start::Earliest | Start::Now => GtidSet::new(),
        }
    }

    /// Checks that the cluster can resume replication from this source. GTIDs that the source has
    /// purged and the cluster is missing may never have been in its binlog; the binlog files show
    /// whether they were.
    pub(super) fn validate(&self, facts: &SourceFacts) -> Result<(), Failure> {
        self.check_flavor(facts.flavor())
            .map_err(|error| error.to_string())?;
        let protection = self.node.config.options.protection;
        if let Some(text) = protection.refusal(facts, &self.node.applied) {
            return Err(text.into());
        }
        match (self.source_start(), &self.node.applied.file) {
            (_, Some(_)) => {
                check_has_emptied(&self.node.applied, facts)?;
                check_has_all(&self.node.applied.executed, facts)
            }
            (Start::After(set), None)
                if facts.flavor().is_mariadb() && !facts.executed.contains_set(&set) =>
            {
                let (start, end) = (set.position(), facts.executed.position());
                let text = format!(
                    "the start position {start} is not in the history of this MariaDB source, \
                     which is at {end}. Correct it with `kingbus source set --after`"
                );
                Err(text.into())
            }
            (Start::After(set), None) => check_can_resume(&set, facts),
            (Start::Earliest | Start::Now, None) => Ok(()),
        }
    }

    /// Ends a connection whose server has failed validation.
    pub(super) fn reject_source(&mut self, facts: &SourceFacts, failure: Failure) {
        let applied = &self.node.applied;
        let is_incomplete =
            applied.file.is_some() && check_has_all(&applied.executed, facts).is_err();
        let recorded = applied.catalog.failover_state.intents.source.uuid;
        let is_replaced = is_incomplete && recorded.is_some_and(|uuid| uuid != facts.server_uuid);
        let answered_at = self.ingest.answered_at;
        let text = self.node.with_source_address(&failure.text);
        self.source_failed(Failure { text, ..failure });
        self.ingest.is_source_incomplete = is_incomplete;
        // Another server's answer is no sign of life of the source.
        if is_replaced {
            self.ingest.answered_at = answered_at;
        }
    }

    /// Handles the result of a query to the source's address during streaming.
    pub(super) fn probed(&mut self, facts: &SourceFacts) {
        let dump = Dump {
            server: self.ingest.server_uuid.unwrap_or(facts.server_uuid),
            executed: &self.node.applied.executed,
            is_busy: !self.ingest.is_sending
                || self.node.applied.open.is_some()
                || !self.ingest.queue.is_empty(),
        };
        if self.ingest.endpoint.probed(facts, &dump, self.node.now) {
            let text = format!(
                "the address now leads to another writable server (server_id {}). Reconnecting",
                facts.server_id
            );
            self.source_failed(self.node.with_source_address(&text).into());
        } else if facts.server_uuid == dump.server {
            self.probed_own_server(facts);
        } else {
            // Another server's settings and purges say nothing about this connection.
            self.record_source_gtids(facts);
        }
    }

    /// GTIDs added to the source's `gtid_purged` appear in no event, so a new connection has to
    /// determine what they are.
    fn probed_own_server(&mut self, facts: &SourceFacts) {
        let mut lost = std::mem::take(&mut self.ingest.executed_at_probe).minus(&facts.executed);
        lost.subtract(&facts.owned);
        if !lost.of_uuid(facts.server_uuid).is_empty() {
            // The source's binlog was reset while connected. The next connection determines the
            // consequences.
            return self.disconnect(State::None);
        }
        self.ingest.watch.probed(facts);
        let source = self.node.applied.catalog.source.as_ref();
        let wants_semi_sync =
            source.is_some_and(|source| source.semi_sync.is_on()) && !self.ingest.semi_sync;
        if wants_semi_sync && self.ingest.watch.has_new_plugin(facts) {
            // Semi-sync is negotiated before the dump.
            return self.disconnect(State::None);
        }
        let missing = facts.purged.minus(&self.node.applied.executed);
        if !missing.is_empty() && self.ingest.purged.is_none() {
            self.ingest.purged = Some((self.node.now, missing.position()));
        }
        self.ingest.read_only = facts.read_only;
        self.record_source_gtids(facts);
        self.update_identity(facts);
    }

    fn record_source_gtids(&mut self, facts: &SourceFacts) {
        let mut has = match facts.flavor() {
            Flavor::MySql => facts.executed.of_uuid(facts.server_uuid),
            Flavor::MariaDb => facts.executed.clone(),
        };
        has.union(&facts.owned);
        self.ingest.source_gtids = Some((has, self.ingest.probed_at));
        if self.ingest.lagging.is_none() {
            self.ingest.lagging = Some((self.ingest.probed_at, facts.executed.position()));
            self.ingest.update_lag(self.node);
        }
    }

    /// Records changes to the source's binlog settings since the connection was made. Its version
    /// cannot change while connected, and the checksum setting is taken from the most recent file.
    fn update_identity(&mut self, facts: &SourceFacts) {
        let known = self.node.applied.catalog.identity.as_ref();
        let known = known.filter(|known| known.variables != facts.variables);
        if let Some(known) = known.filter(|_| !self.has_unapplied_file()) {
            let command = Command::Identify(Identity {
                variables: facts.variables.clone(),
                ..known.clone()
            });
            // If the proposal is dropped, the next query detects the same change.
            self.consensus.propose_command(self.node, &command);
        }
    }

    /// Whether an unapplied entry starts a binlog file, which may use a different checksum setting.
    fn has_unapplied_file(&self) -> bool {
        self.consensus
            .unapplied(self.node)
            .any(|meta| matches!(meta.change, Change::File { .. }))
    }

    /// Whether the cluster is still missing GTIDs that the source purged a while ago. Anything that
    /// was in flight has arrived by then.
    pub(super) fn is_missing_purged(&mut self) -> bool {
        let Some((since, gtids)) = &self.ingest.purged else {
            return false;
        };
        if since.after_ms(PURGED_GTIDS_GRACE_MS) > self.node.now {
            return false;
        }
        let mut states = self.ingest.ahead.iter().chain([&self.node.applied]);
        let lacks = !states.any(|state| state.executed.contains_set(gtids));
        self.ingest.purged = None;
        lacks
    }

    /// Acts on a problem that a source connection detected.
    pub(super) fn handle_mismatch(&mut self, mismatch: HistoryMismatch) {
        match mismatch {
            HistoryMismatch::Lost(lost) => {
                let source = self.ingest.server_uuid.unwrap_or_default();
                self.ingest.refusal = Some(Refusal { source, lost });
                self.disconnect(State::Refused);
            }
            HistoryMismatch::LastIsGone => self.ingest.last_is_unavailable = true,
            HistoryMismatch::Unlinked(number) => self.ingest.unlinked_file = Some(number),
            HistoryMismatch::NeverSent(gtids) => {
                let command = Command::Skip(gtids);
                if command.fits() {
                    // If the proposal is dropped, the next connection detects the same GTIDs.
                    self.consensus.propose_command(self.node, &command);
                }
            }
        }
    }

    /// Writes the refusal to the log, so that the other nodes refuse the source too.
    pub(super) fn propose_refusal(&mut self) {
        let Some(refusal) = self.ingest.refusal.clone() else {
            return;
        };
        // Earlier admin commands must be applied first.
        if !self.consensus.is_all_applied(self.node) {
            return;
        }
        let mut command = Command::Refuse(refusal.clone());
        if !command.fits() {
            let lost = GtidSet::new();
            command = Command::Refuse(Refusal { lost, ..refusal });
        }
        self.consensus.propose_command(self.node, &command);
    }
}

/// Checks that a cluster with the GTIDs `have` can resume from the source and needs nothing that
/// the source has purged.
fn check_can_resume(have: &GtidSet, facts: &SourceFacts) -> Result<(), Failure> {
    let missing = facts.purged.minus(have);
    if !missing.is_empty() && !injected(Bug::PurgedSourceAccepted) {
        return Err(purged_text(&missing).into());
    }
    check_has_all(have, facts)
}

/// Checks that the source has empty transactions in place of the abandoned ones.
fn check_has_emptied(applied: &Applied, facts: &SourceFacts) -> Result<(), Failure> {
    let mut missing = applied.abandoned().gtids.minus(&facts.executed.emptied());
    // With semi-sync, that server cannot commit the markers unless ingest runs.
    for one in &applied.catalog.safeguards.abandonments {
        if one.source_uuid == Some(facts.server_uuid) {
            missing.subtract(&one.gtids);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let text = format!(
        "the source has not replaced the abandoned transactions {missing} with empty ones. If `kingbus \
         source accept-loss` was interrupted, run it again. Otherwise, use the server that it was run for"
    );
    Err(text.into())
}

/// Checks that the source has all GTIDs in `have`.
fn check_has_all(have: &GtidSet, facts: &SourceFacts) -> Result<(), Failure> {
    let mut errant = have.minus(&facts.executed);
    errant.subtract(&facts.owned);
    if errant.is_empty() {
        return Ok(());
    }
    let lost = errant.of_uuid(facts.server_uuid);
    if !lost.is_empty() {
        let domains = facts.executed.domain_ends();
        let is_deleted = lost.tsids().all(|tsid| {
            tsid.domain()
                .is_some_and(|domain| !domains.contains_key(&domain))
        });
        let hint = match is_deleted && !domains.is_empty() {
            true => {
                ". After DELETE_DOMAIN_ID, which is not supported, create a new stream with --after latest"
            }
            false => "",
        };
        return Err(Failure {
            mismatch: Some(HistoryMismatch::Lost(lost.clone())),
            ..(lost_text(&lost) + hint).into()
        });
    }
    let text = format!(
        "the source is missing transactions that kingbus has stored: {errant}. Use the server that they \
         came from, or one that has replicated them"
    );
    Err(text.into())
}
