//! Runs the state machine of the source connection.
//!
//! ```text
//! confirm leadership ── connect ── validate the source ── update the catalog ── dump ── stream
//! ```

use kingbus_api::facts::SourceFacts;
use kingbus_base::backoff::Backoff;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Epoch, Tick};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::catalog::{Command, Identity};
use kingbus_source::{Failure, Retry};

use super::{Ingest, IngestHandler, State};
use crate::config::{
    CONFIRM_MS, PROBE_INTERVAL_MS, RETRY_DUPLICATE_UUID_MS, RETRY_MID_TRANSACTION_MS_MAX,
    RETRY_MS_MAX, RETRY_MS_MIN, RETRY_REFUSED_MS_MAX, RETRY_REFUSED_MS_MIN, STEADY_MS,
};
use crate::consensus::Confirmation;
use crate::io::{Effect, SourceEffect, StoredFile};
use crate::state::NodeState;

/// An older request for confirmation says too little about the present.
const CONFIRMATION_AGE_MS_MAX: u64 = 3_000;

pub(super) const CANNOT_PROPOSE: &str =
    "ingest is paused, because leadership is being transferred or the Raft log is full";

impl Ingest {
    /// Handles a quorum's confirmation that this node was the leader at the time of the request.
    pub(crate) fn leadership_confirmed(&mut self, node: &NodeState, asked: Tick) {
        // A round trip may take longer than the interval between two requests.
        if matches!(self.state, State::Confirming(_))
            && asked >= self.confirming_since
            && node.ms_since(asked) <= CONFIRMATION_AGE_MS_MAX
        {
            self.state = State::Confirmed(node.now);
        }
    }

    /// Discards leadership confirmations from before the process was suspended.
    pub(crate) fn discard_confirmation(&mut self, node: &NodeState) {
        let has_asked = matches!(self.state, State::Confirming(_) | State::Confirmed(_));
        if has_asked {
            // No request was sent at that tick, so no response matches until the request is
            // repeated.
            self.confirming_since = node.now.after_ms(1);
            self.state = State::Confirming(self.confirming_since);
        }
    }
}

impl IngestHandler<'_> {
    /// Connects or disconnects according to this node's role, and proposes the chunks received
    /// unless `is_blocked`.
    pub(crate) fn advance(&mut self, is_blocked: bool) {
        let wanted = self.consensus.is_ready_leader(self.node)
            && self.node.disk.corrupt.is_none()
            && self.node.applied.catalog.source.is_some()
            && !self.node.applied.catalog.paused
            && !self.node.applied.catalog.safeguards.is_source_unconfirmed
            && !self.node.applied.catalog.failover_state.is_detached();
        if wanted && matches!(self.ingest.state, State::Streaming(_) | State::Refused) {
            self.end_stand_down();
        }
        match &self.ingest.state {
            State::None if !wanted => {
                self.source_reached();
                return self.probe_while_paused();
            }
            _ if !wanted => {
                self.source_reached();
                return self.disconnect(State::None);
            }
            State::None if self.ingest.refusal(self.node).is_some() => {
                self.ingest.state = State::Refused
            }
            State::None => self.confirm_leadership(),
            State::Refused => self.propose_refusal(),
            State::Waiting(until) if *until <= self.node.now => self.confirm_leadership(),
            State::Confirming(since) if since.after_ms(CONFIRM_MS) <= self.node.now => {
                self.confirm_leadership();
            }
            State::AwaitingApply(facts) => {
                if self.consensus.is_all_applied(self.node) {
                    let facts = (**facts).clone();
                    self.established(facts);
                }
            }
            State::UpdatingCatalog { identity } => {
                let agreed = self.node.applied.catalog.identity.as_ref() == Some(identity);
                if agreed
                    && self.node.applied.catalog.begun
                    && self.consensus.is_all_applied(self.node)
                {
                    self.dump();
                }
            }
            State::Streaming(since) if since.after_ms(STEADY_MS) <= self.node.now => {
                self.reset_backoff();
                self.probe_if_due();
                if self.is_missing_purged() {
                    return self.disconnect(State::None);
                }
            }
            State::Confirmed(at) if *at < self.node.now => self.connect(),
            State::Waiting(_)
            | State::Confirming(_)
            | State::Confirmed(_)
            | State::Connecting
            | State::Streaming(_) => {}
        }
        if !is_blocked {
            self.expect_semi_sync();
            self.propose_chunks();
        }
    }

    /// A source allows only one dump for this cluster. A node that was suspended may still believe
    /// that it is the leader, and would displace the new leader's connection, so a quorum must
    /// confirm leadership first.
    fn confirm_leadership(&mut self) {
        if !matches!(self.ingest.state, State::Confirming(_)) {
            self.ingest.confirming_since = self.node.now;
        }
        self.ingest.state = State::Confirming(self.node.now);
        self.consensus
            .confirm_leadership(Confirmation::Connect(self.node.now));
    }

    fn connect(&mut self) {
        let Some(definition) = self.node.applied.catalog.source.clone() else {
            self.ingest.state = State::None;
            return;
        };
        let ingest = &mut *self.ingest;
        let last = ingest
            .epoch
            .max(self.node.applied.epoch)
            .max(self.node.applied.refused);
        ingest.epoch = Epoch(last.0 + 1);
        (ingest.state, ingest.login_refused_at) = (State::Connecting, None);
        ingest.retry_ms = ingest.retry_ms.max(RETRY_MS_MIN);
        ingest.unreachable_since.get_or_insert(self.node.now);
        let epoch = ingest.epoch;
        let takeover = self.start_attempt();
        let mut claim = self.claim();
        // The spare has checked the lease, whose own session cannot log in either.
        claim.succeeds_holder |= takeover.is_some();
        self.out.push_back(Effect::Source(SourceEffect::Connect {
            epoch,
            definition,
            claim,
            takeover,
        }));
    }

    /// Closes the connection, if any. Chunks that have not been proposed are dropped, since the
    /// source still has them.
    pub(super) fn disconnect(&mut self, next: State) {
        let epoch = self.ingest.epoch;
        if self.ingest.is_current(epoch) {
            self.out
                .push_back(Effect::Source(SourceEffect::Disconnect { epoch }));
        }
        self.ingest.state = next;
        self.ingest.endpoint.disconnected();
        self.ingest.queue.clear();
        self.ingest.proposed.clear();
        self.ingest.ahead = None;
        self.ingest.semi_sync = false;
        self.ingest.waits = None;
        self.ingest.lagging = None;
        self.ingest.caught_up_since = None;
        self.ingest.not_waiting_since = None;
        self.ingest.encrypted = false;
        self.ingest.lease_error = None;
        self.ingest.source_gtids = None;
        self.ingest.purged = None;
        self.ingest.is_sending = false;
        self.ingest.probed_at = Tick(0);
    }

    /// Skips the remaining delay before the next connection attempt.
    pub(crate) fn retry_now(&mut self) {
        if let State::Waiting(until) = &mut self.ingest.state {
            *until = self.node.now;
        }
    }

    /// A former leader that was suspended just before it requested its dump displaces this node's once
    /// when it resumes. So only the second time in a term indicates a copy of the cluster.
    fn excuse_first_displacement(&mut self, failure: Failure) -> Failure {
        let term = self.consensus.term();
        let is_excused = failure.retry == Retry::Late
            && self.node.members().voters().count() > 1
            && self.ingest.displaced_in_term.replace(term) != Some(term);
        match is_excused {
            true => "another connection with this cluster's server_uuid, probably from a former leader, \
                     has displaced this one"
                .into(),
            false => failure,
        }
    }

    pub(super) fn source_failed(&mut self, failure: Failure) {
        if failure.retry != Retry::Late {
            self.end_stand_down();
        }
        let failure = self.excuse_first_displacement(failure);
        match self.ingest.state {
            State::Connecting if !failure.answered => {}
            // The wait for the first event can take a minute, in which nothing has come.
            State::Streaming(_) if !self.ingest.is_sending => {}
            _ => self.ingest.answered_at = Some(self.node.now),
        }
        match (&self.ingest.state, failure.retry) {
            (State::Connecting, Retry::Soon) => self.source_not_reached(),
            // The source is reachable.
            (_, Retry::Seldom | Retry::Late) => self.ingest.unreachable_since = None,
            (_, Retry::Soon) => {}
        }
        self.ingest.login_refused_at = (failure.retry == Retry::Seldom).then_some(self.node.now);
        self.ingest.error = Some(failure.text);
        let was_streaming = matches!(self.ingest.state, State::Streaming(_));
        let longest = match self.node.applied.open {
            Some(_) if was_streaming => RETRY_MID_TRANSACTION_MS_MAX,
            Some(_) | None => RETRY_MS_MAX,
        };
        let (shortest, longest) = match failure.retry {
            Retry::Soon => (RETRY_MS_MIN, longest),
            Retry::Seldom => (RETRY_REFUSED_MS_MIN, RETRY_REFUSED_MS_MAX),
            Retry::Late => (RETRY_DUPLICATE_UUID_MS, RETRY_DUPLICATE_UUID_MS),
        };
        // Clamp the delay: the source may come back at any time, however long the backoff inside a
        // transaction had become.
        let pause = self.ingest.retry_ms.clamp(shortest, longest);
        self.ingest.retry_ms = Backoff::new(shortest, longest).next_ms(pause);
        self.disconnect(State::Waiting(self.node.now.after_ms(pause)));
        if let Some(mismatch) = failure.mismatch {
            self.handle_mismatch(mismatch);
        }
    }

    fn established(&mut self, mut facts: SourceFacts) {
        self.update_facts_of_spare(&mut facts);
        self.resolve(&mut facts);
        self.source_reached();
        self.ingest.server_uuid = Some(facts.server_uuid);
        self.ingest.server_id = facts.server_id;
        self.ingest.read_only = facts.read_only;
        self.ingest.watch.connected(&facts);
        if let Err(failure) = self.validate(&facts) {
            return self.reject_source(&facts, failure);
        }
        self.ingest.answered_at = Some(self.node.now);
        self.ingest.is_source_incomplete = false;
        let source = self.node.applied.catalog.source.as_ref();
        if let Some(source) = source.filter(|source| source.defers_to_standby()) {
            return self.decide_semi_sync(source.clone(), &facts);
        }
        let begin = self.initial_purged(&facts);
        let skipped = self.skipped_gtids(&facts);
        self.ingest.source_executed = facts.executed.position();
        self.ingest.source_purged = facts.purged;
        self.ingest.semi_sync = facts.semi_sync;
        self.ingest.was_semi_sync = Some(facts.semi_sync);
        self.ingest.encrypted = facts.encrypted;
        let identity = Identity {
            version: facts.version,
            binlog_checksum: facts.binlog_checksum,
            server_uuid: facts.server_uuid,
            variables: facts.variables,
        };
        let known = self.node.applied.catalog.identity.as_ref() == Some(&identity);
        let begin = begin.map(|purged| Command::Begin { purged });
        let skip = (!skipped.is_empty()).then_some(Command::Skip(skipped));
        let identify = (!known).then(|| Command::Identify(identity.clone()));
        for command in begin.into_iter().chain(skip).chain(identify) {
            if !command.fits() {
                let text =
                    "the source's gtid_purged has too many intervals to fit into a Raft entry";
                return self.source_failed(text.into());
            }
            // Without the command, the dump would start at the wrong position or not at all.
            if !self.consensus.propose_command(self.node, &command) {
                return self.source_failed(CANNOT_PROPOSE.into());
            }
        }
        self.ingest.state = State::UpdatingCatalog { identity };
    }

    fn dump(&mut self) {
        let last_is_unavailable = std::mem::take(&mut self.ingest.last_is_unavailable);
        let applied = &self.node.applied;
        let identity = applied.catalog.identity.as_ref().expect("agreed on");
        let stored = applied.file.as_ref().map(|file| {
            // A file from a different source is a different file, even if it has the same name.
            let of_source = applied.file_source == Some(identity.server_uuid);
            let last = applied.last.filter(|last| {
                let is_own = last.gtid.tsid.uuid.server() == identity.server_uuid;
                let is_there =
                    !self.ingest.source_purged.contains(&last.gtid) && !last_is_unavailable;
                of_source && is_own && is_there
            });
            let newest_existing = self.ingest.unlinked_file;
            let has_unverified_last =
                last.is_some_and(|last| last.is_large) && newest_existing.is_none();
            StoredFile {
                name: file.name.clone(),
                ordinal: file.ordinal,
                raise: file.raise,
                of_source,
                mark: file.mark,
                position: applied.complete_position(),
                last: last.filter(|_| !has_unverified_last),
                has_unverified_last,
                newest_existing,
            }
        });
        let mut executed = applied.executed.clone();
        if let (Some(open), true) = (&applied.open, injected(Bug::OpenCountedInDump)) {
            executed.union(&open.gtids);
        }
        if injected(Bug::DumpWithoutPurged) {
            executed.subtract(&applied.purged);
        }
        let purged = std::mem::take(&mut self.ingest.source_purged);
        let doubtful = match &stored {
            Some(_) => purged.minus(&applied.executed),
            None => GtidSet::new(),
        };
        executed.union(&doubtful);
        if let Some(last) = stored.as_ref().and_then(|stored| stored.last) {
            executed.subtract(&GtidSet::of(last.gtid));
        }
        let effect = SourceEffect::Dump {
            epoch: self.ingest.epoch,
            executed,
            doubtful,
            stored,
        };
        self.out.push_back(Effect::Source(effect));
        self.ingest.state = State::Streaming(self.node.now);
    }

    /// Periodically queries the source's state.
    fn probe_if_due(&mut self) {
        let is_first = self.ingest.probed_at == Tick(0);
        let due = is_first || self.ingest.probed_at.after_ms(PROBE_INTERVAL_MS) <= self.node.now;
        if due {
            self.probe();
        }
    }

    /// Queries the source ahead of schedule, unless a query is outstanding: its answer would be taken
    /// for that of the new one.
    pub(crate) fn probe_early(&mut self) {
        let answered = self.ingest.source_gtids().map(|(_, asked_at)| asked_at);
        if matches!(self.ingest.state, State::Streaming(_))
            && answered == Some(self.ingest.probed_at)
        {
            self.probe();
        }
    }

    fn probe(&mut self) {
        self.ingest.probed_at = self.node.now;
        self.ingest.executed_at_probe = self.node.applied.executed.clone();
        if let Some(definition) = self.node.applied.catalog.source.clone() {
            let epoch = self.ingest.epoch;
            let probe = SourceEffect::Probe { epoch, definition };
            self.out.push_back(Effect::Source(probe));
        }
    }

    /// Clears the error and the backoff, unless a transaction is open: earlier connections may have
    /// failed inside it.
    pub(super) fn reset_backoff(&mut self) {
        if self.node.applied.open.is_none() {
            self.ingest.error = None;
            self.ingest.retry_ms = RETRY_MS_MIN;
        }
    }

    /// Reconnects or resets the backoff if an applied command requires it.
    pub(super) fn command_applied(&mut self, command: &Command) {
        if let Command::Identify(_) = command {
            self.ingest.empty_check_at = self.node.now;
        }
        match command {
            Command::SetSource { .. } => {
                (self.ingest.watch, self.ingest.unlinked_file) = Default::default();
                self.ingest.endpoint = Default::default();
                self.ingest.standby_since = None;
                self.ingest.attempts.forget_failures();
                self.ingest.error = None;
                self.ingest.refusal = None;
                self.ingest.answered_at = None;
                self.ingest.is_source_incomplete = false;
                self.ingest.retry_ms = RETRY_MS_MIN;
                self.disconnect(State::None);
            }
            Command::Refuse(_) => {
                self.ingest.refusal = None;
                self.disconnect(State::None);
            }
            Command::UpdateSource { update, .. } if update.definition.is_none() => {}
            // The connection that has waited for this decision is already set up to acknowledge.
            Command::UpdateSource { by: 0, update, .. }
                if update
                    .definition
                    .iter()
                    .any(|source| source.semi_sync.is_on()) => {}
            Command::StandDown(None) => {}
            Command::Follow { .. } | Command::StandDown(_) | Command::UpdateSource { .. } => {
                self.ingest.error = None;
                self.ingest.retry_ms = RETRY_MS_MIN;
                self.disconnect(State::None);
            }
            Command::ChangeFailover { .. } => self.ingest.retry_ms = RETRY_MS_MIN,
            Command::Purge { .. }
            | Command::SetIntents(_)
            | Command::Account { .. }
            | Command::Schemas { .. }
            | Command::SetRetention { .. }
            | Command::Consume { .. }
            | Command::Cdc { .. }
            | Command::Registry { .. }
            | Command::Place(_)
            | Command::Safeguard { .. }
            | Command::SetClusterVersion(_)
            | Command::Begin { .. }
            | Command::Identify(_)
            | Command::Skip(_) => {}
        }
    }
}
