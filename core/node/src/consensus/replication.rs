//! Turns Raft's `Ready` into messages and log writes.
//!
//! ```text
//! next_batch ── write_batch ── (the node applies the committed entries) ── finish_batch
//!                   └── the disk reports the write durable ── release_durable
//! ```

use std::collections::VecDeque;

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, Tick};
use kingbus_log::state::base::Base;
use kingbus_log::{HardState, Recovered, Writer};
use raft::eraftpb::Message;
use raft::{ReadState, Ready};
use serde::Serialize;

use super::deferred_append::DeferredAppend;
use super::disk_stall::{Stall, take_heartbeats};
use super::follower_commit::DurableNotice;
use super::in_flight::InFlight;
use super::learner_throttle::LearnerThrottle;
use super::slow_links::SlowLinks;
use super::snapshot::Snapshots;
use super::{Consensus, fingerprint};
use crate::config::{Config, DISK_STUCK_MS, PENDING_MAX};
use crate::disk_reads::Reads;
use crate::peers::Peers;
use crate::retention::purge::Purge;
use crate::state::{Effects, NodeState};

/// The write path: the log writer, the writes in flight and the messages that wait for them.
#[derive(Serialize)]
pub(crate) struct Replication {
    pub(super) writer: Writer,
    /// Writes in flight, with the messages that may be sent only once they are durable.
    pending: VecDeque<Pending>,
    /// The term and vote that Raft last asked to persist.
    pub(super) hard: HardState,
    /// The commit index recorded in the log on disk.
    pub(super) commit_written: u64,
    pub(super) stall: Option<Stall>,
    pub(super) notice: DurableNotice,
    pub(super) deferred: DeferredAppend,
    pub(super) throttle: LearnerThrottle,
    pub(super) snapshots: Snapshots,
    pub(super) in_flight: InFlight,
    pub(super) links: SlowLinks,
}

/// A write that is not durable yet.
#[derive(Serialize)]
struct Pending {
    /// Number of the `Ready` it came from.
    ready: u64,
    /// Sequence number of the write, or of an earlier one if this `Ready` wrote nothing.
    seq: u64,
    /// Whether it contains a new term or vote, or the commit index that ends a joint change.
    hard: bool,
    /// Whether it contains a new term or vote.
    has_new_term: bool,
    /// Messages to send once it is durable.
    #[serde(serialize_with = "fingerprint::messages")]
    messages: Vec<Message>,
    /// Index of the snapshot that it contains, which is reported as applied once it is durable.
    snapshot: Option<u64>,
    /// When it was submitted to the disk.
    since: Tick,
}

/// A ready state that has been taken from Raft and must be written next.
pub(crate) struct Batch {
    ready: Ready,
    /// The term and vote to write.
    hard: Option<HardState>,
    /// Whether the leader's messages must wait for this batch too.
    is_withheld: bool,
    has_new_term: bool,
    /// Whether this batch or an earlier one has a term or vote that is not durable yet.
    is_term_pending: bool,
    /// Messages that must wait until the batch is durable.
    deferred: Vec<Message>,
    restored: Option<Box<Base>>,
}

impl Batch {
    /// Returns the state that the log restarts from, if the batch contains a snapshot.
    pub(crate) fn restored(&self) -> Option<&Base> {
        self.restored.as_deref()
    }
}

/// A batch that has been submitted to the disk.
pub(crate) struct Submitted {
    /// Whether it contained entries or a hard state.
    pub(crate) has_written: bool,
    /// The last entry to apply now.
    pub(crate) committed: Option<Index>,
    seq: u64,
    confirmed: Vec<ReadState>,
}

impl Submitted {
    /// Returns the times of the [`Consensus::confirm_leadership`] requests that a quorum has
    /// confirmed.
    pub(crate) fn confirmations(&self) -> impl Iterator<Item = super::Confirmation> {
        self.confirmed
            .iter()
            .filter_map(|state| super::Confirmation::decode(&state.request_ctx))
    }
}

impl Replication {
    pub(crate) fn new(config: &Config, recovered: &Recovered) -> Replication {
        Replication {
            writer: Writer::new(config.layout(), config.opening, recovered),
            pending: VecDeque::new(),
            hard: recovered.hard,
            commit_written: recovered.commit.0,
            stall: None,
            notice: DurableNotice::default(),
            deferred: DeferredAppend::default(),
            throttle: LearnerThrottle::default(),
            snapshots: Snapshots::default(),
            in_flight: InFlight::default(),
            links: SlowLinks::default(),
        }
    }

    pub(crate) fn writer(&self) -> &Writer {
        &self.writer
    }

    pub(crate) fn set_segment_bytes(&mut self, bytes: u64) {
        self.writer.set_segment_bytes(bytes);
    }

    /// Returns the number of ready states that wait for the disk.
    pub(crate) fn pending_batches(&self) -> usize {
        self.pending.len()
    }

    /// Returns the number of messages that are queued for learners.
    pub(crate) fn throttled_messages(&self) -> usize {
        self.throttle.waiting()
    }

    /// Returns the size of the entries that are waiting to be sent to the slower follower.
    pub(crate) fn deferred_bytes(&self) -> usize {
        self.deferred.bytes()
    }

    pub(crate) fn links(&self) -> &SlowLinks {
        &self.links
    }

    /// Returns the number of followers whose appends in flight are tracked.
    pub(crate) fn followers_tracked(&self) -> usize {
        self.in_flight.tracked()
    }

    /// Drops the state of nodes that are no longer members.
    pub(crate) fn forget_former_members(&mut self, node: &NodeState) {
        self.in_flight.retain(|id| node.is_self_or_member(id));
    }

    /// Records that all writes up to `seq` are durable.
    pub(crate) fn mark_durable(&mut self, node: &NodeState, seq: u64) {
        self.writer.written(seq);
        self.stall.take_if(|_| self.writer.all_durable());
        if let Some(stall) = &mut self.stall {
            stall.since = node.now;
        }
    }

    /// Whether a new term or vote is not durable yet. A sole voter becomes leader before its term
    /// is on disk, but must not reveal a term that it could forget in a crash. The end of a joint
    /// change is withheld in the same way.
    pub(crate) fn is_term_pending(&self) -> bool {
        self.pending.iter().any(|pending| pending.hard)
    }

    /// Whether Raft's current term and vote are on disk.
    pub(super) fn is_term_durable(&self, consensus: &Consensus) -> bool {
        self.hard == consensus.hard_state() && !self.pending.iter().any(|one| one.has_new_term)
    }

    /// Whether a snapshot is not durable yet. Until it is, this node does not start an election:
    /// raft-rs scans the unapplied entries for membership changes, and that range starts before the
    /// snapshot.
    pub(crate) fn is_restoring(&self) -> bool {
        self.pending.iter().any(|ready| ready.snapshot.is_some())
    }

    pub(crate) fn is_disk_stuck(&self, node: &NodeState) -> bool {
        let since = self.pending.front().map(|oldest| oldest.since);
        let since = since.or(self.stall.as_ref().map(|stall| stall.since));
        since.is_some_and(|since| since.after_ms(DISK_STUCK_MS) < node.now)
    }

    /// Whether the disk backlog is so large that messages from other nodes are dropped, as if the
    /// network had lost them.
    pub(crate) fn is_backlogged(&self, consensus: &Consensus) -> bool {
        let waiting = self.pending.len().max(consensus.raft.raft.msgs.len());
        waiting >= PENDING_MAX
    }
}

/// Exchanges Raft messages and writes to the log.
pub(crate) struct ReplicationHandler<'a> {
    pub(crate) replication: &'a mut Replication,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) peers: &'a Peers,
    pub(crate) purge: &'a mut Purge,
    pub(crate) reads: &'a mut Reads,
    pub(crate) out: &'a mut Effects,
}

impl ReplicationHandler<'_> {
    /// Takes Raft's next ready state, if there is one and the disk can accept it. Sends the
    /// messages that need not wait, and restarts the log if there is a snapshot.
    pub(crate) fn next_batch(&mut self) -> Option<Batch> {
        if self.node.is_withdrawn() {
            return None;
        }
        self.consensus.reset_election_timeout(self.node);
        self.fetch_old_entries();
        self.advance_commit();
        if !self.consensus.raft.has_ready() {
            return None;
        }
        if self.is_batching() || !self.reserve_segment_space() {
            self.send_while_stalled();
            return None;
        }
        self.replication.stall = None;
        Some(self.take_ready())
    }

    fn take_ready(&mut self) -> Batch {
        let mut ready = self.consensus.raft.ready();
        let mut messages = ready.take_messages();
        let ends_joint = self.commits_end_of_joint_change();
        let hard = ready.hs().filter(|_| ready.must_sync());
        let hard = hard.map(|hs| HardState {
            term: hs.term,
            vote: hs.vote,
        });
        let hard = hard.or(ends_joint.then(|| self.consensus.hard_state()));
        assert!(
            hard.is_none_or(|hard| hard.term >= self.replication.hard.term),
            "the persisted term never decreases"
        );
        // Raft also produces a hard state for a new commit index, but no message has to wait for
        // that.
        let has_new_term =
            hard.is_some_and(|hard| std::mem::replace(&mut self.replication.hard, hard) != hard);
        let is_withheld = has_new_term || ends_joint;
        let is_term_pending = is_withheld || self.replication.is_term_pending();
        let (now, deferred) = if !is_term_pending {
            (messages, Vec::new())
        } else if !has_new_term && self.replication.is_term_durable(self.consensus) {
            (take_heartbeats(&mut messages), messages)
        } else {
            (Vec::new(), messages)
        };
        self.send(now);
        let restored = (!ready.snapshot().is_empty()).then(|| {
            let layout = self.replication.writer.layout();
            let lens = ready
                .entries()
                .iter()
                .map(|entry| layout.entry_len_max(entry.data.len()));
            let entries_len = lens.sum();
            Box::new(self.restore(ready.snapshot(), entries_len))
        });
        Batch {
            ready,
            hard,
            is_withheld,
            has_new_term,
            is_term_pending,
            deferred,
            restored,
        }
    }

    /// Whether this leader has committed the end of a joint change, and has not written that yet.
    /// Nobody may learn of it before it is durable. The old voters may be deleted from then on, and a
    /// restart in the joint configuration would need their votes.
    pub(super) fn commits_end_of_joint_change(&self) -> bool {
        let handled = self
            .replication
            .commit_written
            .max(self.node.applied.index.0);
        let unwritten = handled + 1..=self.consensus.commit().0;
        self.consensus.is_leader()
            && self.node.applied.members.is_joint()
            && unwritten.contains(&self.consensus.raft.raft.pending_conf_index)
    }

    /// Submits a batch to the disk. Its messages wait until the write is durable.
    pub(crate) fn write_batch(&mut self, batch: Batch) -> Submitted {
        let Batch {
            mut ready,
            hard,
            is_withheld,
            has_new_term,
            is_term_pending,
            mut deferred,
            restored,
        } = batch;
        let entries = ready.take_entries();
        let has_written = hard.is_some() || !entries.is_empty();
        if has_written {
            self.write(hard, &entries);
        }
        deferred.extend(ready.take_persisted_messages());
        if !is_term_pending && !self.replication.writer.all_durable() {
            self.send_keepalives(&deferred);
        }
        if restored.is_some() && injected(Bug::SnapshotAnsweredEarly) {
            self.send(std::mem::take(&mut deferred));
        }
        let seq = self.replication.writer.last_seq();
        self.replication.pending.push_back(Pending {
            ready: ready.number(),
            seq,
            hard: is_withheld,
            has_new_term,
            messages: deferred,
            snapshot: restored.map(|base| base.applied.index.0),
            since: self.node.now,
        });
        let confirmed = ready.take_read_states();
        let committed = ready
            .take_committed_entries()
            .last()
            .map(|last| Index(last.index));
        let log = &self.consensus.raft.raft.raft_log;
        assert!(
            committed.is_none_or(|last| last.0 <= log.committed.min(log.persisted)),
            "an entry is applied only once it is committed and durable on this node"
        );
        self.consensus.raft.advance_append_async(ready);
        Submitted {
            has_written,
            committed,
            seq,
            confirmed,
        }
    }

    /// Reports to Raft that a batch's committed entries have been applied.
    pub(crate) fn finish_batch(&mut self, submitted: &Submitted) {
        if let Some(last) = submitted.committed {
            self.consensus.raft.advance_apply_to(last.0);
        }
        if self.replication.writer.all_durable() {
            self.release_durable(submitted.seq);
        }
    }

    /// Reports durable writes to Raft, and sends the messages that were waiting for them.
    pub(crate) fn release_durable(&mut self, seq: u64) {
        while self
            .replication
            .pending
            .front()
            .is_some_and(|pending| pending.seq <= seq)
        {
            let pending = self
                .replication
                .pending
                .pop_front()
                .expect("there is a front");
            assert!(
                self.replication.writer.is_durable(pending.seq),
                "a write is reported to Raft and to peers only once it is durable"
            );
            self.consensus.raft.on_persist_ready(pending.ready);
            if let Some(index) = pending.snapshot {
                self.consensus.raft.advance_apply_to(index);
            }
            self.send(pending.messages);
        }
    }

    /// Reads the older entries that Raft wants to send.
    fn fetch_old_entries(&mut self) {
        for wanted in self.consensus.raft.mut_store().take_wanted() {
            self.reads.read_for_raft(self.out, wanted);
        }
    }
}
