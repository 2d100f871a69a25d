//! Turns Raft's `Ready` into effects: sends messages, writes to the log and applies committed
//! entries.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, NodeId, SegmentId, Term, Tick};
use kingbus_base::version::Unreadable;
use kingbus_log::state::apply::{CheckpointContext, count};
use kingbus_log::state::meta::{Change, Meta};
use kingbus_log::{HardState, Recovered, SegmentStart};
use raft::eraftpb::{Entry, HardState as RaftHardState, Message, MessageType};
use raft::{RawNode, StateRole};
use serde::Serialize;

use super::peer::{ENVELOPE_ONLY, Envelope, split_message};
use super::raft_log::{MESSAGE_BYTES_MAX, RaftLog};
use super::snapshot::{self, snapshot_of};
use crate::config::{
    COMMITTED_BYTES_MAX, Config, ELECTION_TICKS, HEARTBEAT_TICKS, INFLIGHT_MESSAGES_MAX,
};
use crate::health::pulse::SPREAD_TICKS_MAX;
use crate::port::{DiskEffect, Effect};
use crate::{Node, fingerprint};

/// A write that is not durable yet.
#[derive(Serialize)]
pub(crate) struct Pending {
    /// Number of the `Ready` it came from.
    ready: u64,
    /// Sequence number of the write, or of an earlier one if this `Ready` wrote nothing.
    seq: u64,
    /// Whether it contains a new term or vote.
    hard: bool,
    /// Messages to send once it is durable.
    #[serde(serialize_with = "fingerprint::messages")]
    messages: Vec<Message>,
    /// Index of the snapshot that it contains, which is reported as applied once it is durable.
    snapshot: Option<u64>,
    /// When it was submitted to the disk.
    pub(crate) since: Tick,
}

/// Whether only a leader sends messages of this kind.
pub(crate) fn is_leader_message(kind: MessageType) -> bool {
    matches!(
        kind,
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
    )
}

/// Creates the Raft node from the recovered log.
pub(crate) fn raft_node(config: &Config, recovered: Recovered) -> RawNode<RaftLog> {
    let settings = raft::Config {
        id: config.id.0,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        max_election_tick: ELECTION_TICKS + SPREAD_TICKS_MAX,
        applied: recovered.applied.index.0,
        max_size_per_msg: MESSAGE_BYTES_MAX,
        max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
        check_quorum: true,
        pre_vote: true,
        // Followers determine the commit index themselves, or are notified explicitly.
        skip_bcast_commit: true,
        // Uncommitted payload is bounded by the credit of the source's session; Raft sees spans.
        max_uncommitted_size: u64::MAX,
        max_committed_size_per_ready: COMMITTED_BYTES_MAX,
        ..raft::Config::default()
    };
    let mut hard = RaftHardState::default();
    (hard.term, hard.vote, hard.commit) =
        (recovered.hard.term, recovered.hard.vote, recovered.commit.0);
    let members = if recovered.applied.members.is_empty() {
        &config.members
    } else {
        &recovered.applied.members
    };
    let base = recovered.applied.base.as_deref();
    let base = base.map(snapshot_of);
    let log = RaftLog::new(
        hard,
        members.conf_state(),
        recovered.terms,
        recovered.applied.index,
        recovered.metas,
        base,
    );
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&settings, log, &logger).expect("the settings are valid")
}

/// Returns an election timeout of `ELECTION_TICKS` plus up to `spread` ticks. The result is the
/// same in every process.
fn election_timeout(seed: u64, id: u64, term: u64, spread: usize) -> usize {
    let mut x =
        seed ^ id.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ term.wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ELECTION_TICKS + ((x ^ (x >> 31)) % spread as u64) as usize
}

impl Node {
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Whether this node is the leader and has applied everything that earlier leaders committed.
    pub(crate) fn leads_with_all_applied(&self) -> bool {
        self.is_leader() && self.raft.raft.apply_to_current_term()
    }

    pub(crate) fn term(&self) -> u64 {
        self.raft.raft.term
    }

    pub(crate) fn log(&self) -> &RaftLog {
        self.raft.store()
    }

    /// Returns the log entries that are not applied yet.
    pub(crate) fn unapplied(&self) -> impl Iterator<Item = &Meta> {
        let log = self.log();
        (self.applied.index.next().0..=log.last().0).filter_map(|index| log.meta(Index(index)))
    }

    pub(crate) fn campaign_if_alone(&mut self) {
        self.fix_election_timeout();
        if self.is_only_voter() {
            self.raft
                .campaign()
                .expect("a node alone may always stand for election");
        }
    }

    /// Replaces Raft's random election timeout with one that depends only on the seed, the node ID
    /// and the term.
    pub(crate) fn fix_election_timeout(&mut self) {
        let (seed, id, spread) = (self.config.seed, self.config.id.0, self.election_spread);
        let timeout = election_timeout(seed, id, self.term(), spread);
        self.raft.raft.set_randomized_election_timeout(timeout);
    }

    pub(crate) fn peer_message(&mut self, envelope: Envelope) {
        if envelope.to != self.config.id {
            return;
        }
        self.note_founder(&envelope);
        if envelope.is_control_message() {
            return self.receive_control_message(&envelope);
        }
        if self.out_of_cluster() {
            return;
        }
        if self.is_of_another_log(&envelope) || self.is_doubled(envelope.from) {
            return;
        }
        let message = &envelope.message;
        if message.msg_type == MessageType::MsgPropose && message.entries.is_empty() {
            // Raft would panic on an empty proposal.
            return;
        }
        match self.check_readable(message) {
            Err(what) if what.is_later() => return self.cannot_read(&what),
            Err(what) => {
                let text = format!("node {} sends {what}", envelope.from);
                self.disk.corrupt = Some(text);
                return;
            }
            Ok(()) => {}
        }
        if self.is_of_another_disk(&envelope) || self.was_emptied(&envelope) {
            return;
        }
        if self.tell_gone(&envelope) {
            return;
        }
        self.hear_gone(&envelope);
        if self.lost_what_it_acknowledged(&envelope.message) {
            return;
        }
        self.space_of(&envelope);
        self.hear_version(&envelope);
        let kind = envelope.message.msg_type;
        let leads =
            is_leader_message(kind) || kind == ENVELOPE_ONLY && envelope.leader_has > Index(0);
        let term = envelope.message.term;
        if self.is_leader() {
            self.needs_of(envelope.from, envelope.needs);
            if kind == ENVELOPE_ONLY && term == self.term() {
                self.hear_of_life(envelope.from);
            }
        }
        if kind == MessageType::MsgHeartbeatResponse && self.pace.has_queued_for(envelope.from) {
            self.hear_of_life(envelope.from);
        } else if !self.leaves_out(&envelope.message) && kind != ENVELOPE_ONLY {
            let append = kind == MessageType::MsgAppend;
            let empty = append && envelope.message.entries.is_empty();
            let commit = self.commit();
            self.step_raft(envelope.message);
            if append {
                self.append_answered(empty && self.commit() > commit);
            }
        }
        if leads && term == self.term() {
            self.heard_from_leader(envelope.leader_commit);
            self.hear_leader_has(envelope.leader_has);
        }
    }

    /// Checks that this binary can decode everything in a message.
    fn check_readable(&self, message: &Message) -> Result<(), Unreadable> {
        let supported_version = self.config.supported_version;
        for entry in &message.entries {
            Meta::check(entry, supported_version)?;
        }
        match &message.snapshot.as_ref() {
            Some(snapshot) => snapshot::check(snapshot, supported_version),
            None => Ok(()),
        }
    }

    /// Suppresses the response to an append that only advanced the commit index, because the leader
    /// has or will get an identical response. If that one is lost, the leader sends an empty append
    /// after the next heartbeat, which is answered.
    fn append_answered(&mut self, told_of_commits: bool) {
        let raft = &mut self.raft.raft;
        let Some(answer) = raft.msgs.last() else {
            return;
        };
        if answer.msg_type != MessageType::MsgAppendResponse || answer.reject {
            return;
        }
        let acknowledged = (Term(raft.term), Index(answer.index));
        let needless = told_of_commits || injected(Bug::AnsweredOnce);
        if needless && self.acknowledged == acknowledged {
            raft.msgs.pop();
        }
        self.acknowledged = acknowledged;
    }

    /// Processes Raft's ready states for as long as the disk can accept them.
    pub(crate) fn replicate(&mut self) {
        while !self.out_of_cluster() {
            self.fix_election_timeout();
            self.fetch_wanted();
            self.count_quorum();
            if !self.raft.has_ready() {
                break;
            }
            if self.collects_entries() || !self.make_room() {
                return self.speak_while_stalled();
            }
            self.stall = None;
            self.ready();
        }
    }

    /// Ensures that the entries that Raft wants to write fit into the segment.
    fn make_room(&mut self) -> bool {
        let unstable = self.raft.raft.raft_log.unstable_entries();
        let layout = self.writer.layout();
        let len = unstable
            .iter()
            .map(|entry| layout.entry_len_max(entry.data.len()))
            .sum();
        let mut effects = Vec::new();
        let restores = self.raft.snap().is_some();
        let room = if restores || self.purge.rotates() {
            self.writer.end_segment(&mut effects)
        } else {
            self.writer.make_room(len, &mut effects)
        };
        if room && self.writer.sealed() && !restores {
            self.begin_segment(len, &mut effects);
        }
        self.out.extend(effects.into_iter().map(Effect::Disk));
        room
    }

    /// Seals the segment, or starts the next one once the seal is durable.
    pub(crate) fn rotate(&mut self) {
        let mut effects = Vec::new();
        if self.writer.end_segment(&mut effects) {
            self.begin_segment(0, &mut effects);
        }
        self.out.extend(effects.into_iter().map(Effect::Disk));
    }

    /// Starts a segment for entries whose records take at most `entries_len` bytes.
    fn begin_segment(&mut self, entries_len: u64, effects: &mut Vec<DiskEffect>) {
        let start = SegmentStart {
            hard: self.hard_state(),
            commit: self.applied.index,
            first_index: self.log().last().next(),
            entries_len,
        };
        let first = self.writer.first_segment().max(SegmentId(1));
        let first = self.purge.first_segment(first);
        let base = self.applied.base.as_deref().cloned();
        self.writer.begin_segment(start, first, base, effects);
        if self.purge.rotates() {
            let seq = self.writer.last_seq();
            self.purge.begun(seq, self.applied.first());
        }
    }

    fn ready(&mut self) {
        let mut ready = self.raft.ready();
        let messages = ready.take_messages();
        let hard = ready
            .hs()
            .filter(|_| ready.must_sync() && !injected(Bug::VoteNotWritten));
        let hard = hard.map(|hs| HardState {
            term: hs.term,
            vote: hs.vote,
        });
        let entries = ready.take_entries();
        // Raft also produces a hard state for a new commit index, but no message has to wait for
        // that.
        let is_new = hard.is_some_and(|hard| std::mem::replace(&mut self.hard, hard) != hard);
        let unsure = is_new || self.is_unsure_of_term();
        let (now, mut later) = if unsure {
            (Vec::new(), messages)
        } else {
            (messages, Vec::new())
        };
        self.send(now);
        let snapshot = Some(ready.snapshot()).filter(|s| !s.is_empty()).cloned();
        if let Some(snapshot) = &snapshot {
            let layout = self.writer.layout();
            let lens = entries
                .iter()
                .map(|entry| layout.entry_len_max(entry.data.len()));
            self.restore(snapshot, lens.sum());
        }
        if hard.is_some() || !entries.is_empty() {
            self.write(hard, &entries);
        }
        later.extend(ready.take_persisted_messages());
        if !unsure && !self.writer.all_durable() {
            self.say_alive(&later);
        }
        if snapshot.is_some() && injected(Bug::SnapshotAnsweredEarly) {
            self.send(std::mem::take(&mut later));
        }
        let (number, seq) = (ready.number(), self.writer.last_seq());
        self.pending.push_back(Pending {
            ready: number,
            seq,
            hard: is_new,
            messages: later,
            snapshot: snapshot.as_ref().map(|s| s.get_metadata().index),
            since: self.now,
        });
        let confirmed = ready.take_read_states();
        let committed = ready.take_committed_entries();
        self.raft.advance_append_async(ready);
        if snapshot.is_some() {
            self.restore_members();
        }
        if let Some(last) = committed.last() {
            self.apply_to(Index(last.index));
            self.raft.advance_apply_to(last.index);
        }
        if self.writer.all_durable() || injected(Bug::SyncNotAwaited) {
            self.settle(seq);
        }
        for state in confirmed {
            self.lead_confirmed(&state.request_ctx);
        }
    }

    /// Sends a keepalive for each heartbeat response that is waiting for the disk. The response
    /// itself must wait, because it makes the leader send more entries. The keepalive must not: a
    /// leader that does not hear from a quorum for half a second steps down.
    pub(super) fn say_alive(&mut self, waiting: &[Message]) {
        let answers = waiting
            .iter()
            .filter(|message| message.msg_type == MessageType::MsgHeartbeatResponse);
        let notes = answers.map(|answer| self.note(NodeId(answer.to))).collect();
        self.send(notes);
    }

    /// Marks a follower as active, regardless of its disk's progress.
    fn hear_of_life(&mut self, follower: NodeId) {
        if let Some(progress) = self.raft.raft.mut_prs().get_mut(follower.0) {
            progress.recent_active = true;
        }
    }

    /// Whether a new term or vote is not durable yet. A sole voter becomes leader before its term
    /// is on disk, but must not reveal a term that it could forget in a crash.
    pub(crate) fn is_unsure_of_term(&self) -> bool {
        self.pending.iter().any(|pending| pending.hard)
    }

    /// Writes entries and the hard state. Each record carries the current commit index, not just
    /// the applied index. A voter whose log contains the end of a joint change therefore knows from
    /// the same record that the start of the change is committed, and never again holds an election
    /// under the earlier configuration (raft-rs activates a configuration when it is applied).
    fn write(&mut self, hard: Option<HardState>, entries: &[Entry]) {
        let commit = match injected(Bug::CommitWrittenLate) {
            true => self.applied.index,
            false => Index(self.raft.raft.raft_log.committed),
        };
        let mut effects = Vec::new();
        let sync = !injected(Bug::SyncNotAsked);
        let spans = self
            .writer
            .append(hard, entries, commit, sync, &mut effects);
        self.commit_noted = commit.0;
        for (entry, span) in entries.iter().zip(spans) {
            let meta = Meta::of(entry, span, self.config.supported_version);
            let meta = meta.expect("an entry is checked before Raft sees it");
            self.raft.mut_store().append(meta);
        }
        self.out.extend(effects.into_iter().map(Effect::Disk));
        if injected(Bug::AppliedWhenWritten) {
            self.apply_to(self.log().last());
        }
    }

    /// Sends messages, preserving the order for each peer. Peers with replicas go first.
    pub(crate) fn send(&mut self, mut messages: Vec<Message>) {
        if self.out_of_cluster() && !injected(Bug::CorruptNodeAnswers) {
            return;
        }
        messages.sort_by_key(|message| (!self.may_have_replicas(NodeId(message.to)), message.to));
        for message in messages {
            if let Some(message) = self.keep_back(message) {
                self.send_now(message);
            }
        }
    }

    pub(crate) fn send_now(&mut self, mut message: Message) {
        if !self.make_readable(&mut message) {
            return;
        }
        let mut next = Some(message);
        while let Some(mut message) = next {
            next = split_message(&mut message);
            let envelope = self.envelope(message);
            self.out.push_back(Effect::Peer(envelope));
        }
    }

    /// Wraps a message in an envelope with this node's state.
    pub(crate) fn envelope(&self, message: Message) -> Envelope {
        let to = NodeId(message.to);
        let commit = match self.is_leader() {
            true => self.commit(),
            false => Index(0),
        };
        Envelope {
            from: self.config.id,
            to,
            leader_commit: commit,
            leader_has: self.leader_has(),
            needs: self.replicas.slowest,
            gone: false,
            nearly_full: self.is_nearly_full(),
            disk: self.writer.disk(),
            receiver_disk: self.disk_of(to),
            founder: self.founder_for(NodeId(message.to)),
            supported_version: self.config.supported_version,
            message,
        }
    }

    /// Handles the notification that all writes up to `seq` are durable.
    pub(crate) fn written(&mut self, seq: u64) {
        self.writer.written(seq);
        self.stall.take_if(|_| self.writer.all_durable());
        if let Some(stall) = &mut self.stall {
            stall.since = self.now;
        }
        self.settle(seq);
        self.purge_durable(seq);
    }

    /// Reports durable writes to Raft, and sends the messages that were waiting for them.
    fn settle(&mut self, seq: u64) {
        while self
            .pending
            .front()
            .is_some_and(|pending| pending.seq <= seq || injected(Bug::AllSettledAtOnce))
        {
            let pending = self.pending.pop_front().expect("there is a front");
            self.raft.on_persist_ready(pending.ready);
            if let Some(index) = pending.snapshot {
                self.raft.advance_apply_to(index);
            }
            self.send(pending.messages);
        }
    }

    /// Whether a snapshot is not durable yet. Until it is, this node does not start an election:
    /// raft-rs scans the unapplied entries for membership changes, and that range starts before the
    /// snapshot.
    pub(crate) fn is_restoring(&self) -> bool {
        self.pending.iter().any(|ready| ready.snapshot.is_some())
    }

    fn apply_to(&mut self, last: Index) {
        while self.applied.index < last {
            let index = self.applied.index.next();
            let (meta, terms) = self.raft.mut_store().being_applied(index);
            let place = CheckpointContext {
                terms,
                checkpoint_bytes: self.config.checkpoint_bytes,
            };
            let before = &self.applied.members;
            let (is_first, founder) = (before.is_empty(), before.founder());
            let ops = count(&mut self.applied, meta, place);
            let meta = meta.clone();
            if let Change::Members(entry) = &meta.change {
                // After a new cluster was forced, no configuration change leads from the old
                // membership to the new one.
                let rebuild = is_first || founder.is_some() && founder != entry.members.founder();
                self.members_applied(index, entry, rebuild);
            }
            self.out.push_back(Effect::Disk(DiskEffect::Index(ops)));
            self.entry_applied(&meta);
        }
        let applied = self.applied.index;
        let keep = self.config.recent_rows_max;
        if !injected(Bug::MetasKept) {
            self.raft.mut_store().forget(applied, keep);
        }
        self.caught_up_to(applied);
    }

    pub(crate) fn hard_state(&self) -> HardState {
        if injected(Bug::SegmentForgetsVote) {
            return HardState::default();
        }
        let hard = self.raft.raft.hard_state();
        HardState {
            term: hard.term,
            vote: hard.vote,
        }
    }

    /// Writes the commit index to an idle log, so that recovery can distinguish its last entries
    /// from a torn tail.
    pub(crate) fn note_commit_when_idle(&mut self) {
        let idle = self.pending.is_empty() && self.disk.corrupt.is_none();
        if !idle || self.commit_noted == self.applied.index.0 {
            return;
        }
        let mut effects = Vec::new();
        if self.writer.make_room(0, &mut effects) && !self.writer.sealed() {
            self.commit_noted = self.applied.index.0;
            let hard = Some(self.hard_state());
            self.writer
                .append(hard, &[], self.applied.index, false, &mut effects);
        }
        self.out.extend(effects.into_iter().map(Effect::Disk));
    }
}
