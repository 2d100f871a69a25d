//! Whether a source can be followed: without a gap, without an errant transaction, and with the history that
//! the store has from it.
//!
//! A source that lacks transactions of its own has lost them, and will give their numbers to others. GTIDs do
//! not tell the two histories apart then. So it stays refused, on every node, until an operator names a
//! source.

use kingbus_api::facts::SourceFacts;
use kingbus_base::planted::{Bug, planted};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::{Command, Identity, Refusal, Start};
use kingbus_log::state::meta::Change;
use kingbus_source::{Failure, Finding, lost_text, purged_text};

use super::Node;
use super::config::LOOK_DOUBT_MS;
use super::ingest::State;

impl Node {
    fn source_start(&self) -> Start {
        let source = self.applied.catalog.source.as_ref();
        source.map_or(Start::Earliest, |source| source.start.clone())
    }

    /// What the store will never have, where that is still to be said: as long as nothing is stored,
    /// it may begin elsewhere (the source purges, or is another one).
    pub(super) fn beginning(&self, facts: &SourceFacts) -> Option<GtidSet> {
        let Applied { executed, file, .. } = &self.applied;
        if file.is_some() {
            return None;
        }
        let purged = match self.source_start() {
            Start::Earliest => facts.purged.clone(),
            Start::Now if self.applied.catalog.begun && goes_on(executed, facts).is_ok() => {
                return None;
            }
            Start::Now => facts.executed.clone(),
            Start::After(set) => set,
        };
        let said = self.applied.catalog.begun && *executed == purged;
        (!said).then_some(purged)
    }

    /// What the source has purged and the store lacks, where the operator has named the source with a place
    /// behind it: the store does without it.
    pub(super) fn given_up(&self, facts: &SourceFacts) -> GtidSet {
        match self.source_start() {
            Start::After(set)
                if self.applied.file.is_some() && self.applied.speaks >= Version::SECOND =>
            {
                let lacking = facts.purged.minus(&self.applied.executed);
                lacking.minus(&lacking.minus(&set))
            }
            Start::After(_) | Start::Earliest | Start::Now => GtidSet::new(),
        }
    }

    /// Whether the store can go on from this source. What it has purged and the store lacks may never have
    /// been in its binlog; the files say whether it was.
    pub(super) fn judge(&self, facts: &SourceFacts) -> Result<(), Failure> {
        match (self.source_start(), &self.applied.file) {
            (_, Some(_)) if self.applied.speaks >= Version::SECOND => {
                lacks_nothing(&self.applied.executed, facts)
            }
            (_, Some(_)) => goes_on(&self.applied.executed, facts),
            (Start::After(set), None) => goes_on(&set, facts),
            (Start::Earliest | Start::Now, None) => Ok(()),
        }
    }

    /// What the source says in the middle of the stream. GTIDs that were put into its `gtid_purged` show in
    /// no event; a new connection finds out what they are.
    pub(super) fn looked(&mut self, facts: &SourceFacts) {
        let mut lost = std::mem::take(&mut self.ingest.had).minus(&facts.executed);
        lost.subtract(&facts.owned);
        if !lost.of_uuid(facts.server_uuid).is_empty() {
            // Its binlog was reset under the connection. The next one finds out what that means.
            return self.let_go(State::None);
        }
        let lacking = facts.purged.minus(&self.applied.executed);
        if !lacking.is_empty() && self.ingest.purged.is_none() {
            self.ingest.purged = Some((self.now, lacking));
        }
        self.ingest.read_only = facts.read_only;
        let mut has = facts.executed.of_uuid(facts.server_uuid);
        has.union(&facts.owned);
        self.ingest.source_has = Some((has, self.ingest.looked));
        if self.ingest.behind.is_none() {
            self.ingest.behind = Some((self.ingest.looked, facts.executed.clone()));
            self.compare_with_source();
        }
        self.identify_again(facts);
    }

    /// The source may write its binlog in another way than when the connection was made. Its version cannot
    /// change under way, and its checksums are those of the file that came last.
    fn identify_again(&mut self, facts: &SourceFacts) {
        let known = self.applied.catalog.identity.as_ref();
        let known = known.filter(|known| known.variables != facts.variables);
        if let Some(known) = known.filter(|_| !self.file_is_coming()) {
            let command = Command::Identify(Identity {
                variables: facts.variables.clone(),
                ..known.clone()
            });
            // If it is not taken, the next look finds the same.
            self.propose_command(&command);
        }
    }

    /// Whether an entry that is not applied yet begins a binlog file, which may have other checksums.
    fn file_is_coming(&self) -> bool {
        self.unapplied()
            .any(|meta| matches!(meta.change, Change::File { .. }))
    }

    /// Whether the source has purged for a while what the store still lacks. What is under way is there by
    /// then.
    pub(super) fn lacks_purged(&mut self) -> bool {
        let Some((since, gtids)) = &self.ingest.purged else {
            return false;
        };
        if since.after_ms(LOOK_DOUBT_MS) > self.now {
            return false;
        }
        let mut states = self.ingest.ahead.iter().chain([&self.applied]);
        let lacks = !states.any(|state| state.executed.contains_set(gtids));
        self.ingest.purged = None;
        lacks
    }

    /// Draws the consequences of what a connection found out.
    pub(super) fn found_out(&mut self, finding: Finding) {
        match finding {
            Finding::Lost(_) if planted(Bug::RefusalForgotten) => {}
            Finding::Lost(lost) => {
                let source = self.ingest.server_uuid.unwrap_or_default();
                self.ingest.refusal = Some(Refusal { source, lost });
                self.let_go(State::Refused);
            }
            Finding::LastIsGone => self.ingest.last_is_gone = true,
            Finding::NeverSent(gtids) => {
                let command = Command::Skip(gtids);
                if self.applied.speaks >= Version::SECOND && command.fits() {
                    // If it is not taken, the next connection finds out the same.
                    self.propose_command(&command);
                }
            }
        }
    }

    /// Why no source is followed until an operator names one.
    pub(super) fn refused(&self) -> Option<&Refusal> {
        let logged = self.applied.catalog.refusal.as_ref();
        logged.or(self.ingest.refusal.as_ref())
    }

    /// The same for people.
    pub(super) fn refused_text(&self) -> Option<String> {
        let refusal = self.refused()?;
        Some(self.with_place(&lost_text(&refusal.lost)))
    }

    /// A text that begins with where the source is.
    pub(super) fn with_place(&self, text: &str) -> String {
        match &self.applied.catalog.source {
            Some(source) => format!("{}:{}: {text}", source.host, source.port),
            None => text.to_owned(),
        }
    }

    /// Has the other nodes refuse the source, too.
    pub(super) fn log_refusal(&mut self) {
        let Some(refusal) = self.ingest.refusal.clone() else {
            return;
        };
        // What an operator said before this counts first.
        if self.applied.speaks < Version::SECOND || !self.settled() {
            return;
        }
        let mut command = Command::Refuse(refusal.clone());
        if !command.fits() {
            let lost = GtidSet::new();
            command = Command::Refuse(Refusal { lost, ..refusal });
        }
        self.propose_command(&command);
    }
}

/// Whether a store that has these can go on from the source, and needs nothing that was purged.
fn goes_on(have: &GtidSet, facts: &SourceFacts) -> Result<(), Failure> {
    let missing = facts.purged.minus(have);
    if !missing.is_empty() && !planted(Bug::PurgedSourceAccepted) {
        return Err(purged_text(&missing).into());
    }
    lacks_nothing(have, facts)
}

/// Whether the source has all that a store has.
fn lacks_nothing(have: &GtidSet, facts: &SourceFacts) -> Result<(), Failure> {
    let mut errant = have.minus(&facts.executed);
    if !planted(Bug::OwnedIgnored) {
        errant.subtract(&facts.owned);
    }
    if errant.is_empty() || planted(Bug::LackingSourceAccepted) {
        return Ok(());
    }
    let lost = errant.of_uuid(facts.server_uuid);
    if !lost.is_empty() {
        return Err(Failure {
            finding: Some(Finding::Lost(lost.clone())),
            ..lost_text(&lost).into()
        });
    }
    let text = format!(
        "the source lacks transactions that the store has: {errant}. Take the source that they came \
         from, or one that has replicated them"
    );
    Err(text.into())
}
