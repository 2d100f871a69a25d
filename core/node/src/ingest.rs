//! Replicates from the source. Only the leader does this, and only after it has applied everything
//! committed earlier. Chunks are proposed in order and acknowledged to the session when they are
//! committed.

use std::collections::VecDeque;

use bytes::Bytes;
use kingbus_api::facts::{SourceFacts, SourceVariables};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Epoch, Index, TICK_MS, Term, Tick};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::{Command, Identity, Refusal};
use kingbus_log::state::index::Content;
use kingbus_log::state::meta::{Change, Meta};
use kingbus_source::{Failure, Retry};
use serde::Serialize;

use super::Node;
use super::commands::proposal;
use super::config::{
    CONFIRM_MS, PROBE_INTERVAL_MS, RETRY_DUPLICATE_UUID_MS, RETRY_MID_TRANSACTION_MS_MAX,
    RETRY_MS_MAX, RETRY_MS_MIN, RETRY_REFUSED_MS_MAX, RETRY_REFUSED_MS_MIN, STEADY_MS,
};
use super::port::{Effect, SourceEffect, SourceInput, StoredFile};
use super::reach::PROBE;

/// The leader's state for the source connection.
#[derive(Debug, Default, Serialize)]
pub(super) struct Ingest {
    pub(super) state: State,
    /// Identifies the current or most recent connection.
    pub(super) epoch: Epoch,
    /// Chunks not yet proposed, in order; bounded by the session's credit.
    queue: VecDeque<(u64, Bytes)>,
    /// Chunks proposed but not yet acknowledged: index, term and sequence number within the
    /// session.
    pub(super) proposed: VecDeque<(Index, Term, u64)>,
    /// The state after the committed entries that are not on this node's disk yet.
    pub(super) ahead: Option<Applied>,
    /// Delay before the next connection attempt.
    pub(super) retry_ms: u64,
    /// Why the last connection ended. Cleared when a connection delivers a transaction or has
    /// streamed for a while.
    pub(super) error: Option<String>,
    /// The source's server UUID.
    pub(super) server_uuid: Option<Uuid>,
    /// The source's `gtid_purged` at connection time.
    source_purged: GtidSet,
    /// When the source's state was last queried.
    pub(super) looked: Tick,
    /// The cluster's executed GTIDs at the time of that query.
    pub(super) had: GtidSet,
    /// GTIDs that the source reported as purged and the cluster was missing, and when.
    pub(super) purged: Option<(Tick, GtidSet)>,
    /// Why the source is refused, until the refusal has been written to the log.
    pub(super) refusal: Option<Refusal>,
    /// The transactions of its own that the source has, and when it was queried.
    pub(super) source_has: Option<(GtidSet, Tick)>,
    /// Whether the connection uses semi-sync.
    pub(super) semi_sync: bool,
    /// Whether the source requested an acknowledgement for its most recent transaction.
    pub(super) waits: Option<bool>,
    /// The time and the result of a query for the source's executed GTIDs, as long as the cluster
    /// is missing some of them.
    pub(super) behind: Option<(Tick, GtidSet)>,
    /// Since when the cluster has been caught up with the source.
    pub(super) current: Option<Tick>,
    /// Since when the source has not been waiting for acknowledgements although the cluster is
    /// caught up.
    pub(super) not_waiting_since: Option<Tick>,
    /// Whether the connection is encrypted.
    pub(super) encrypted: bool,
    /// The source's commit timestamp of the latest transaction, in Unix microseconds, and when it
    /// arrived.
    pub(super) last_commit: Option<(u64, Tick)>,
    /// Whether the source has started sending.
    pub(super) begun: bool,
    /// The source could not resend the cluster's last transaction, so the next dump does not
    /// request it.
    pub(super) last_is_unavailable: bool,
    /// Since when connection attempts have been failing.
    pub(super) away: Option<Tick>,
    /// Whether the source was read-only when last queried.
    pub(super) read_only: bool,
    /// Whether the cluster was caught up at the end of the last connection for which that was
    /// known.
    pub(super) was_current: Option<bool>,
    /// Whether the most recent source supported semi-sync.
    pub(super) was_semi_sync: Option<bool>,
}

/// The state of the source connection.
#[derive(Debug, Default, Serialize)]
pub(super) enum State {
    /// This node is not the leader, or no source is configured.
    #[default]
    None,
    /// The last connection failed; the next attempt is at this tick.
    Waiting(Tick),
    /// The source is refused until an operator configures a source again.
    Refused,
    /// Waiting, since this tick, for a quorum to confirm that this node is still the leader.
    Confirming(Tick),
    /// Leadership was confirmed at this tick. A node that was suspended reads stale responses
    /// before it learns what has happened since, so it waits a moment before connecting.
    Confirmed(Tick),
    /// The session is logging in.
    Connecting,
    /// Logged in, and waiting until the entries from earlier connections are applied. They may come
    /// from another source that has more transactions, and would otherwise be requested again.
    AwaitingApply(Box<SourceFacts>),
    /// The catalog is being updated to match the source's facts.
    UpdatingCatalog {
        /// The identity that the catalog must contain before the dump starts.
        identity: Identity,
    },
    /// Binlog has been streaming since this tick.
    Streaming(Tick),
}

impl Ingest {
    /// Returns the size in bytes of the chunks that have not been proposed yet.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.iter().map(|(_, body)| body.len()).sum()
    }

    /// Returns the number of chunks that are proposed but not yet acknowledged.
    pub(super) fn proposed(&self) -> usize {
        self.proposed.len()
    }
}

impl Node {
    pub(super) fn source_input(&mut self, input: SourceInput) {
        match input {
            SourceInput::Established { epoch, facts } if self.is_current(epoch) => {
                self.ingest.state = State::AwaitingApply(Box::new(facts));
            }
            SourceInput::Probed { epoch, facts } if self.is_current(epoch) => {
                let asked = self.ingest.looked;
                self.source_answered_in((self.now.0 - asked.0) * TICK_MS);
                self.looked(&facts);
            }
            SourceInput::Probed { epoch: PROBE, .. } => self.probe_answered(),
            SourceInput::Begun { epoch } if self.is_current(epoch) => self.ingest.begun = true,
            SourceInput::Waits { epoch, waits } if self.is_current(epoch) => {
                self.ingest.waits = Some(waits);
            }
            SourceInput::Chunk { epoch, seq, body } if self.is_current(epoch) => {
                self.ingest.queue.push_back((seq, body));
                self.note_waiting();
            }
            SourceInput::Failed { epoch, failure } if self.is_current(epoch) => {
                self.source_failed(failure);
            }
            SourceInput::Executed { number, result } => self.action_finished(number, result),
            SourceInput::Established { .. }
            | SourceInput::Probed { .. }
            | SourceInput::Begun { .. }
            | SourceInput::Waits { .. }
            | SourceInput::Chunk { .. }
            | SourceInput::Failed { .. } => {}
        }
    }

    fn is_current(&self, epoch: Epoch) -> bool {
        let connected = match self.ingest.state {
            State::None
            | State::Waiting(_)
            | State::Refused
            | State::Confirming(_)
            | State::Confirmed(_) => false,
            State::Connecting
            | State::AwaitingApply(_)
            | State::UpdatingCatalog { .. }
            | State::Streaming(_) => true,
        };
        connected
            && (epoch == self.ingest.epoch || epoch != PROBE && injected(Bug::OldConnectionHeard))
    }

    fn is_streaming(&self, epoch: Epoch) -> bool {
        matches!(self.ingest.state, State::Streaming(_)) && epoch == self.ingest.epoch
    }

    /// Connects or disconnects according to this node's role, and proposes the chunks received.
    pub(super) fn follow_source(&mut self) {
        let wanted = self.leads_with_all_applied()
            && self.disk.corrupt.is_none()
            && self.applied.catalog.source.is_some()
            && !self.applied.catalog.paused
            && !self.applied.catalog.failover_state.is_detached();
        match &self.ingest.state {
            State::None if !wanted => return self.source_reached(),
            _ if !wanted => {
                self.source_reached();
                return self.let_go(State::None);
            }
            State::None if self.refused().is_some() => self.ingest.state = State::Refused,
            State::None => self.confirm_lead(),
            State::Refused => self.log_refusal(),
            State::Waiting(until) if *until <= self.now => self.confirm_lead(),
            State::Confirming(since) if since.after_ms(CONFIRM_MS) <= self.now => {
                self.confirm_lead();
            }
            State::AwaitingApply(facts) => {
                if self.settled() || injected(Bug::SourceJudgedEarly) {
                    let facts = (**facts).clone();
                    self.established(facts);
                }
            }
            State::UpdatingCatalog { identity } => {
                let agreed = self.applied.catalog.identity.as_ref() == Some(identity);
                if agreed && self.applied.catalog.begun && self.settled() {
                    self.dump();
                }
            }
            State::Streaming(since) if since.after_ms(STEADY_MS) <= self.now => {
                self.steady();
                self.look();
                if self.lacks_purged() {
                    return self.let_go(State::None);
                }
            }
            State::Confirmed(at) if *at < self.now => self.connect(),
            State::Waiting(_)
            | State::Confirming(_)
            | State::Confirmed(_)
            | State::Connecting
            | State::Streaming(_) => {}
        }
        self.propose_chunks();
    }

    /// A source allows only one dump for this cluster. A node that was suspended may still believe
    /// that it is the leader, and would displace the new leader's connection, so a quorum must
    /// confirm leadership first.
    fn confirm_lead(&mut self) {
        if injected(Bug::LeadNotConfirmed) {
            return self.connect();
        }
        self.ingest.state = State::Confirming(self.now);
        // Responses to earlier requests are stale, and would accumulate while no `Ready` is taken.
        self.raft.raft.read_states.clear();
        self.raft.read_index(self.now.0.to_le_bytes().to_vec());
    }

    /// Handles a quorum's confirmation that this node was the leader at the time of the request.
    pub(super) fn lead_confirmed(&mut self, asked: &[u8]) {
        if let State::Confirming(since) = self.ingest.state
            && asked == since.0.to_le_bytes()
        {
            self.ingest.state = State::Confirmed(self.now);
        }
    }

    /// Discards leadership confirmations from before the process was suspended.
    pub(super) fn doubt_lead(&mut self) {
        let has_asked = matches!(
            self.ingest.state,
            State::Confirming(_) | State::Confirmed(_)
        );
        if has_asked && !injected(Bug::OldConfirmationCounts) {
            // No request was sent at that tick, so no response matches until the request is
            // repeated.
            self.ingest.state = State::Confirming(self.now.after_ms(1));
        }
    }

    /// Whether every entry ever proposed has been applied or discarded.
    pub(super) fn settled(&self) -> bool {
        self.applied.index.0 == self.raft.raft.raft_log.last_index()
            || injected(Bug::RepeatedGtidCounted)
            || injected(Bug::RefusedEpochForgotten)
    }

    fn connect(&mut self) {
        let Some(definition) = self.applied.catalog.source.clone() else {
            self.ingest.state = State::None;
            return;
        };
        let ingest = &mut self.ingest;
        let last = ingest
            .epoch
            .max(self.applied.epoch)
            .max(self.applied.refused);
        ingest.epoch = Epoch(last.0 + 1);
        ingest.state = State::Connecting;
        ingest.retry_ms = ingest.retry_ms.max(RETRY_MS_MIN);
        ingest.away.get_or_insert(self.now);
        let epoch = ingest.epoch;
        self.out
            .push_back(Effect::Source(SourceEffect::Connect { epoch, definition }));
    }

    /// Closes the connection, if any. Chunks that have not been proposed are dropped, since the
    /// source still has them.
    pub(super) fn let_go(&mut self, next: State) {
        let epoch = self.ingest.epoch;
        if self.is_current(epoch) {
            self.out
                .push_back(Effect::Source(SourceEffect::Disconnect { epoch }));
        }
        self.ingest.state = next;
        self.ingest.queue.clear();
        self.ingest.proposed.clear();
        self.ingest.ahead = None;
        self.ingest.semi_sync &= injected(Bug::SemiSyncStays);
        self.ingest.waits = None;
        if self.behind_source().is_some() {
            self.ingest.was_current = Some(self.ingest.current.is_some());
        }
        self.ingest.behind = None;
        self.ingest.current = None;
        self.ingest.not_waiting_since = None;
        self.ingest.encrypted = false;
        self.ingest.source_has = None;
        self.ingest.purged = None;
        self.ingest.begun = false;
        self.ingest.looked = Tick(0);
    }

    /// Skips the remaining delay before the next connection attempt.
    pub(super) fn try_source_now(&mut self) {
        if let State::Waiting(until) = &mut self.ingest.state {
            *until = self.now;
        }
    }

    fn source_failed(&mut self, failure: Failure) {
        match (&self.ingest.state, failure.retry) {
            (State::Connecting, Retry::Soon) => self.source_not_reached(),
            // The source is reachable.
            (_, Retry::Seldom | Retry::Late) => self.ingest.away = None,
            (_, Retry::Soon) => {}
        }
        self.ingest.error = Some(failure.text);
        let brought = matches!(self.ingest.state, State::Streaming(_));
        let longest = match self.applied.open {
            Some(_) if brought => RETRY_MID_TRANSACTION_MS_MAX,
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
        self.ingest.retry_ms = (pause * 2).min(longest);
        self.let_go(State::Waiting(self.now.after_ms(pause)));
        if let Some(alert) = failure.alert {
            self.found_out(alert);
        }
    }

    fn established(&mut self, facts: SourceFacts) {
        self.source_reached();
        self.ingest.server_uuid = Some(facts.server_uuid);
        self.ingest.read_only = facts.read_only;
        if let Err(failure) = self.judge(&facts) {
            let text = self.with_place(&failure.text);
            return self.source_failed(Failure { text, ..failure });
        }
        let begin = self.initial_purged(&facts);
        let given_up = self.given_up(&facts);
        self.ingest.source_purged = facts.purged;
        self.ingest.semi_sync = facts.semi_sync;
        self.ingest.was_semi_sync = Some(facts.semi_sync);
        self.ingest.encrypted = facts.encrypted;
        let identity = Identity {
            version: facts.version,
            binlog_checksum: facts.binlog_checksum,
            server_uuid: facts.server_uuid,
            variables: match self.applied.cluster_version {
                Version::FIRST => SourceVariables::default(),
                _ => facts.variables,
            },
        };
        let known = self.applied.catalog.identity.as_ref() == Some(&identity);
        let begin = begin.map(|purged| Command::Begin { purged });
        let skip = (!given_up.is_empty()).then_some(Command::Skip(given_up));
        let identify = (!known).then(|| Command::Identify(identity.clone()));
        for command in begin.into_iter().chain(skip).chain(identify) {
            if !command.fits() {
                let text = "what the source has purged does not fit into an entry of the log: its GTID \
                            set is in too many pieces";
                return self.source_failed(text.into());
            }
            // Without the command, the dump would start at the wrong position or not at all.
            if !self.propose_command(&command) {
                let text =
                    "nothing new is taken now: the lead is being handed over, or the log is full";
                return self.source_failed(text.into());
            }
        }
        self.ingest.state = State::UpdatingCatalog { identity };
    }

    fn dump(&mut self) {
        let last_is_unavailable = std::mem::take(&mut self.ingest.last_is_unavailable);
        let applied = &self.applied;
        let identity = applied.catalog.identity.as_ref().expect("agreed on");
        let stored = applied.file.as_ref().map(|file| {
            // A file from a different source is a different file, even if it has the same name.
            let of_source = applied.file_source == Some(identity.server_uuid);
            let last = applied.last.filter(|last| {
                let is_own = last.gtid.tsid.uuid == identity.server_uuid;
                let is_there =
                    !self.ingest.source_purged.contains(&last.gtid) && !last_is_unavailable;
                of_source && is_own && is_there && !injected(Bug::LastNotCompared)
            });
            StoredFile {
                name: file.name.clone(),
                ordinal: file.ordinal,
                raise: file.raise,
                of_source,
                mark: file.mark,
                position: applied.complete_position(),
                last,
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
        self.ingest.state = State::Streaming(self.now);
    }

    /// Periodically queries the source's state.
    fn look(&mut self) {
        let is_first = self.ingest.looked == Tick(0);
        let due = is_first || self.ingest.looked.after_ms(PROBE_INTERVAL_MS) <= self.now;
        if !due || self.applied.cluster_version < Version::SECOND {
            return;
        }
        self.ingest.looked = self.now;
        self.ingest.had = self.applied.executed.clone();
        if let Some(definition) = self.applied.catalog.source.clone() {
            let epoch = self.ingest.epoch;
            let look = SourceEffect::Probe { epoch, definition };
            self.out.push_back(Effect::Source(look));
        }
    }

    /// Clears the error and the backoff, unless a transaction is open: earlier connections may have
    /// failed inside it.
    fn steady(&mut self) {
        if self.applied.open.is_none() {
            self.ingest.error = None;
            self.ingest.retry_ms = RETRY_MS_MIN;
        }
    }

    fn propose_chunks(&mut self) {
        if self.is_handing_over() {
            return;
        }
        while let Some((seq, body)) = self.ingest.queue.front() {
            let (seq, body) = (*seq, body.clone());
            let Some(index) = self.propose(body) else {
                break;
            };
            self.ingest.queue.pop_front();
            let term = Term(self.term());
            self.ingest.proposed.push_back((index, term, seq));
            if injected(Bug::AcknowledgedWhenProposed) {
                let epoch = self.ingest.epoch;
                self.out
                    .push_back(Effect::Source(SourceEffect::Committed { epoch, seq }));
            }
        }
    }

    /// Proposes an entry on the leader. Returns `None` if that is not possible now: a leadership
    /// transfer is in progress, too many entries are unapplied, or the disks are nearly full.
    fn propose(&mut self, body: Bytes) -> Option<Index> {
        assert!(self.is_leader(), "only the leader proposes binlog");
        if self.log_is_full() || self.is_short_of_space() {
            return None;
        }
        self.raft.raft.step(proposal(self.config.id.0, body)).ok()?;
        Some(Index(self.raft.raft.raft_log.last_index()))
    }

    /// Updates the connection state for an applied entry, and answers the admin request that was
    /// waiting for it.
    pub(super) fn entry_applied(&mut self, meta: &Meta) {
        match &meta.change {
            Change::Command(command) => self.command_applied(command),
            Change::None | Change::Members(_) | Change::File { .. } => {}
        }
        if let Content::Chunk(chunk) = &meta.row.content {
            if chunk.commits.1 > 0 {
                self.ingest.last_commit = Some((chunk.commits.1, self.now));
            }
            if !chunk.void && !chunk.gtids.is_empty() && self.is_streaming(chunk.epoch) {
                self.steady();
            }
        }
        let Some(&(index, term, seq)) = self.ingest.proposed.front() else {
            return;
        };
        if index != meta.row.index {
            return;
        }
        self.ingest.proposed.pop_front();
        match &meta.row.content {
            Content::Chunk(chunk) if term == meta.row.term && !chunk.void => {
                let epoch = self.ingest.epoch;
                self.out
                    .push_back(Effect::Source(SourceEffect::Committed { epoch, seq }));
            }
            Content::Chunk(_) | Content::Command | Content::Members | Content::Empty => {
                self.source_failed("what it sent did not fit the log; asking again".into());
            }
        }
    }
}
