//! Following the source: only the leader does, and only after it has counted everything that was
//! committed before. Chunks are proposed in order and reported back when they are committed.

use std::collections::VecDeque;

use bytes::Bytes;
use kingbus_api::facts::{SourceFacts, SourceVariables};
use kingbus_base::planted::{Bug, planted};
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
    CONFIRM_MS, LOOK_MS, RETRY_DOUBLED_MS, RETRY_INSIDE_MS_MAX, RETRY_MS_MAX, RETRY_MS_MIN,
    RETRY_REFUSED_MS_MAX, RETRY_REFUSED_MS_MIN, STEADY_MS,
};
use super::port::{Effect, SourceEffect, SourceInput, StoredFile};
use super::reach::PROBE;

/// The leader's side of the connection to the source.
#[derive(Debug, Default, Serialize)]
pub(super) struct Ingest {
    pub(super) state: State,
    /// The connection, of the last one there was.
    pub(super) epoch: Epoch,
    /// Chunks not yet proposed, in order; bounded by the session's credit.
    queue: VecDeque<(u64, Bytes)>,
    /// Chunks proposed and not yet acknowledged: index, term, number in the session.
    pub(super) proposed: VecDeque<(Index, Term, u64)>,
    /// The state behind committed entries that this node's disk does not have yet.
    pub(super) ahead: Option<Applied>,
    /// Pause before the next try.
    pub(super) retry_ms: u64,
    /// Why the last connection ended; kept until one brings a transaction, or streams for a while.
    pub(super) error: Option<String>,
    /// What the source says is its UUID.
    pub(super) server_uuid: Option<Uuid>,
    /// What it has purged, as it said when the connection was made.
    source_purged: GtidSet,
    /// When the source was asked last what it says of itself.
    pub(super) looked: Tick,
    /// What the store had then.
    pub(super) had: GtidSet,
    /// What it said then that it has purged, and the store lacked.
    pub(super) purged: Option<(Tick, GtidSet)>,
    /// Why it is not to be followed any more; to be written into the log.
    pub(super) refusal: Option<Refusal>,
    /// What the source has of its own transactions, and when it was asked.
    pub(super) source_has: Option<(GtidSet, Tick)>,
    /// Whether the source waits for our acknowledgement.
    pub(super) semi_sync: bool,
    /// Whether it waited for us with the last transaction that it sent.
    pub(super) waits: Option<bool>,
    /// When it was asked what it has, and had more than the store still has.
    pub(super) behind: Option<(Tick, GtidSet)>,
    /// Since when the store has all that the source had when it was asked.
    pub(super) current: Option<Tick>,
    /// Since when it does not wait for us, though the store has all.
    pub(super) unawaited: Option<Tick>,
    /// Whether the connection is encrypted.
    pub(super) encrypted: bool,
    /// When the source committed what came last, in microseconds since 1970, and when it came.
    pub(super) last_commit: Option<(u64, Tick)>,
    /// Whether the source has begun to send.
    pub(super) begun: bool,
    /// The source could not send the store's last transaction once more; the next dump goes without.
    pub(super) last_is_gone: bool,
    /// Since when it is being connected to without success.
    pub(super) away: Option<Tick>,
    /// Whether the source lets nobody write, as it said last.
    pub(super) read_only: bool,
    /// Whether the store had all that the source had, when the last connection that knew it ended.
    pub(super) was_current: Option<bool>,
    /// Whether the last source that was followed could be semi-synchronous.
    pub(super) was_semi_sync: Option<bool>,
}

/// Where the connection is.
#[derive(Debug, Default, Serialize)]
pub(super) enum State {
    /// Not the leader, or no source is named.
    #[default]
    None,
    /// The last connection failed; tried again then.
    Waiting(Tick),
    /// It is not to be followed before an operator names a source.
    Refused,
    /// The others are asked, since then, whether this node still leads.
    Confirming(Tick),
    /// They said so then. A node that was frozen finds old answers first, and then what happened since: so it
    /// connects a moment later.
    Confirmed(Tick),
    /// The session logs in.
    Connecting,
    /// Logged in. What an earlier connection brought is counted first: it may be from another source,
    /// which has more, and would be asked for again.
    Settling(Box<SourceFacts>),
    /// The catalog is being brought in line with the source's facts.
    Agreeing {
        /// What must be in the catalog first.
        identity: Identity,
    },
    /// Binlog comes in, since then.
    Streaming(Tick),
}

impl Ingest {
    /// Bytes of chunks that are not proposed.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.iter().map(|(_, body)| body.len()).sum()
    }

    /// Chunks that are proposed and not acknowledged.
    pub(super) fn proposed(&self) -> usize {
        self.proposed.len()
    }
}

impl Node {
    pub(super) fn source_input(&mut self, input: SourceInput) {
        match input {
            SourceInput::Established { epoch, facts } if self.is_current(epoch) => {
                self.ingest.state = State::Settling(Box::new(facts));
            }
            SourceInput::Looked { epoch, facts } if self.is_current(epoch) => {
                let asked = self.ingest.looked;
                self.source_answered_in((self.now.0 - asked.0) * TICK_MS);
                self.looked(&facts);
            }
            SourceInput::Looked { epoch: PROBE, .. } => self.probe_answered(),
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
            SourceInput::Obeyed { number, result } => self.obeyed(number, result),
            SourceInput::Established { .. }
            | SourceInput::Looked { .. }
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
            | State::Settling(_)
            | State::Agreeing { .. }
            | State::Streaming(_) => true,
        };
        connected
            && (epoch == self.ingest.epoch || epoch != PROBE && planted(Bug::OldConnectionHeard))
    }

    fn is_streaming(&self, epoch: Epoch) -> bool {
        matches!(self.ingest.state, State::Streaming(_)) && epoch == self.ingest.epoch
    }

    /// Brings the connection in line with the role of this node, and proposes what came in.
    pub(super) fn follow_source(&mut self) {
        let wanted = self.leads_with_all_applied()
            && self.disk.damaged.is_none()
            && self.applied.catalog.source.is_some()
            && !self.applied.catalog.paused
            && !self.applied.catalog.succession.is_left();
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
            State::Settling(facts) => {
                if self.settled() || planted(Bug::SourceJudgedEarly) {
                    let facts = (**facts).clone();
                    self.established(facts);
                }
            }
            State::Agreeing { identity } => {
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

    /// A source has one stream for this cluster. A node that was frozen believes that it leads, and would
    /// take it from the new leader: so a majority has to confirm the lead first.
    fn confirm_lead(&mut self) {
        if planted(Bug::LeadNotConfirmed) {
            return self.connect();
        }
        self.ingest.state = State::Confirming(self.now);
        // Answers to earlier questions do not count, and would pile up while no `Ready` is taken.
        self.raft.raft.read_states.clear();
        self.raft.read_index(self.now.0.to_le_bytes().to_vec());
    }

    /// A majority took this node for the leader when it was asked so.
    pub(super) fn lead_confirmed(&mut self, asked: &[u8]) {
        if let State::Confirming(since) = self.ingest.state
            && asked == since.0.to_le_bytes()
        {
            self.ingest.state = State::Confirmed(self.now);
        }
    }

    /// Answers that were given before the process stood still say nothing of the present.
    pub(super) fn doubt_lead(&mut self) {
        let has_asked = matches!(
            self.ingest.state,
            State::Confirming(_) | State::Confirmed(_)
        );
        if has_asked && !planted(Bug::OldConfirmationCounts) {
            // Nobody was asked at that tick, so no answer counts until the question is repeated.
            self.ingest.state = State::Confirming(self.now.after_ms(1));
        }
    }

    /// Whether everything that was ever proposed counts or is gone.
    pub(super) fn settled(&self) -> bool {
        self.applied.index.0 == self.raft.raft.raft_log.last_index()
            || planted(Bug::RepeatedGtidCounted)
            || planted(Bug::RefusedEpochForgotten)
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

    /// Ends the connection, if there is one. What it brought and is not proposed is dropped: the source
    /// has it still.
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
        self.ingest.semi_sync &= planted(Bug::SemiSyncStays);
        self.ingest.waits = None;
        if self.behind_source().is_some() {
            self.ingest.was_current = Some(self.ingest.current.is_some());
        }
        self.ingest.behind = None;
        self.ingest.current = None;
        self.ingest.unawaited = None;
        self.ingest.encrypted = false;
        self.ingest.source_has = None;
        self.ingest.purged = None;
        self.ingest.begun = false;
        self.ingest.looked = Tick(0);
    }

    /// Does not wait any longer before it tries the source again.
    pub(super) fn try_source_now(&mut self) {
        if let State::Waiting(until) = &mut self.ingest.state {
            *until = self.now;
        }
    }

    fn source_failed(&mut self, failure: Failure) {
        match (&self.ingest.state, failure.retry) {
            (State::Connecting, Retry::Soon) => self.source_not_reached(),
            // It is there.
            (_, Retry::Seldom | Retry::Late) => self.ingest.away = None,
            (_, Retry::Soon) => {}
        }
        self.ingest.error = Some(failure.text);
        let brought = matches!(self.ingest.state, State::Streaming(_));
        let longest = match self.applied.open {
            Some(_) if brought => RETRY_INSIDE_MS_MAX,
            Some(_) | None => RETRY_MS_MAX,
        };
        let (shortest, longest) = match failure.retry {
            Retry::Soon => (RETRY_MS_MIN, longest),
            Retry::Seldom => (RETRY_REFUSED_MS_MIN, RETRY_REFUSED_MS_MAX),
            Retry::Late => (RETRY_DOUBLED_MS, RETRY_DOUBLED_MS),
        };
        // It may be there again at any time, whatever was inside of a transaction before.
        let pause = self.ingest.retry_ms.clamp(shortest, longest);
        self.ingest.retry_ms = (pause * 2).min(longest);
        self.let_go(State::Waiting(self.now.after_ms(pause)));
        if let Some(finding) = failure.finding {
            self.found_out(finding);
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
        let begin = self.beginning(&facts);
        let given_up = self.given_up(&facts);
        self.ingest.source_purged = facts.purged;
        self.ingest.semi_sync = facts.semi_sync;
        self.ingest.was_semi_sync = Some(facts.semi_sync);
        self.ingest.encrypted = facts.encrypted;
        let identity = Identity {
            version: facts.version,
            binlog_checksum: facts.binlog_checksum,
            server_uuid: facts.server_uuid,
            variables: match self.applied.speaks {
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
            // Without it the dump would begin elsewhere, or never.
            if !self.propose_command(&command) {
                let text =
                    "nothing new is taken now: the lead is being handed over, or the log is full";
                return self.source_failed(text.into());
            }
        }
        self.ingest.state = State::Agreeing { identity };
    }

    fn dump(&mut self) {
        let last_is_gone = std::mem::take(&mut self.ingest.last_is_gone);
        let applied = &self.applied;
        let identity = applied.catalog.identity.as_ref().expect("agreed on");
        let stored = applied.file.as_ref().map(|file| {
            // A file of another source is another file, also under the same name.
            let of_source = applied.file_source == Some(identity.server_uuid);
            let last = applied.last.filter(|last| {
                let is_own = last.gtid.tsid.uuid == identity.server_uuid;
                let is_there = !self.ingest.source_purged.contains(&last.gtid) && !last_is_gone;
                of_source && is_own && is_there && !planted(Bug::LastNotCompared)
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
        if let (Some(open), true) = (&applied.open, planted(Bug::OpenCountedInDump)) {
            executed.union(&open.gtids);
        }
        if planted(Bug::DumpWithoutPurged) {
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

    /// Asks the source now and then what it says of itself.
    fn look(&mut self) {
        let is_first = self.ingest.looked == Tick(0);
        let due = is_first || self.ingest.looked.after_ms(LOOK_MS) <= self.now;
        if !due || self.applied.speaks < Version::SECOND {
            return;
        }
        self.ingest.looked = self.now;
        self.ingest.had = self.applied.executed.clone();
        if let Some(definition) = self.applied.catalog.source.clone() {
            let epoch = self.ingest.epoch;
            let look = SourceEffect::Look { epoch, definition };
            self.out.push_back(Effect::Source(look));
        }
    }

    /// The connection works, unless it is inside of a transaction, where earlier ones may have ended.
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
            if planted(Bug::AcknowledgedWhenProposed) {
                let epoch = self.ingest.epoch;
                self.out
                    .push_back(Effect::Source(SourceEffect::Committed { epoch, seq }));
            }
        }
    }

    /// Proposes an entry on the leader. None: not now (a transfer of the leadership is under way, too much is
    /// not applied yet, or the disks are nearly full).
    fn propose(&mut self, body: Bytes) -> Option<Index> {
        assert!(self.is_leader(), "only the leader proposes binlog");
        if self.log_is_full() || self.is_short_of_space() {
            return None;
        }
        self.raft.raft.step(proposal(self.config.id.0, body)).ok()?;
        Some(Index(self.raft.raft.raft_log.last_index()))
    }

    /// Counts a committed entry towards the connection, and answers operators.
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
