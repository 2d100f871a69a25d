//! Writes entries and the hard state to the log, and rotates its segments.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, SegmentId};
use kingbus_log::state::meta::Meta;
use kingbus_log::{HardState, SegmentStart};
use raft::eraftpb::Entry;

use super::Consensus;
use super::replication::{Replication, ReplicationHandler};
use crate::io::{DiskEffect, Effect};
use crate::retention::purge::Purge;
use crate::state::{Effects, NodeState};

impl Consensus {
    pub(super) fn hard_state(&self) -> HardState {
        let hard = self.raft.raft.hard_state();
        HardState {
            term: hard.term,
            vote: hard.vote,
        }
    }
}

impl Replication {
    /// Seals the segment, or starts the next one once the seal is durable.
    pub(crate) fn rotate(
        &mut self,
        node: &NodeState,
        consensus: &Consensus,
        purge: &mut Purge,
        out: &mut Effects,
    ) {
        let mut effects = Vec::new();
        if self.writer.end_segment(&mut effects) {
            self.begin_segment(node, consensus, purge, 0, &mut effects);
        }
        out.extend(effects.into_iter().map(Effect::Disk));
    }

    /// Starts a segment for entries whose records take at most `entries_len` bytes.
    fn begin_segment(
        &mut self,
        node: &NodeState,
        consensus: &Consensus,
        purge: &mut Purge,
        entries_len: u64,
        effects: &mut Vec<DiskEffect>,
    ) {
        let start = SegmentStart {
            hard: consensus.hard_state(),
            commit: node.applied.index,
            first_index: consensus.log().last().next(),
            entries_len,
        };
        let first = self.writer.first_segment().max(SegmentId(1));
        let first = purge.first_segment(first);
        let base = node.applied.base.as_deref().cloned();
        self.writer.begin_segment(start, first, base, effects);
        if purge.rotates() {
            let seq = self.writer.last_seq();
            purge.begun(seq, node.applied.first());
        }
    }
}

impl ReplicationHandler<'_> {
    /// Ensures that the entries that Raft wants to write fit into the segment.
    pub(super) fn reserve_segment_space(&mut self) -> bool {
        let unstable = self.consensus.raft.raft.raft_log.unstable_entries();
        let layout = self.replication.writer.layout();
        let len = unstable
            .iter()
            .map(|entry| layout.entry_len_max(entry.data.len()))
            .sum();
        let mut effects = Vec::new();
        let restores = self.consensus.raft.snap().is_some();
        let room = if restores || self.purge.rotates() {
            self.replication.writer.end_segment(&mut effects)
        } else {
            self.replication.writer.make_room(len, &mut effects)
        };
        if room && self.replication.writer.sealed() && !restores {
            self.replication.begin_segment(
                self.node,
                self.consensus,
                self.purge,
                len,
                &mut effects,
            );
        }
        self.out.extend(effects.into_iter().map(Effect::Disk));
        room
    }

    /// Writes entries and the hard state. Each record carries the current commit index, not just
    /// the applied index. A voter whose log contains the end of a joint change therefore knows from
    /// the same record that the start of the change is committed, and never again holds an election
    /// under the earlier configuration (raft-rs activates a configuration when it is applied).
    pub(super) fn write(&mut self, hard: Option<HardState>, entries: &[Entry]) {
        let applied = self.node.applied.index.0;
        assert!(
            entries.first().is_none_or(|first| first.index > applied),
            "an applied entry is never overwritten"
        );
        let commit = match injected(Bug::CommitWrittenLate) {
            true => self.node.applied.index,
            false => Index(self.consensus.raft.raft.raft_log.committed),
        };
        let mut effects = Vec::new();
        let sync = !injected(Bug::SyncNotAsked);
        let spans = self
            .replication
            .writer
            .append(hard, entries, commit, sync, &mut effects);
        self.replication.commit_written = commit.0;
        for (entry, span) in entries.iter().zip(spans) {
            let meta = Meta::of(entry, span, self.node.config.supported_version);
            let meta = meta.expect("an entry is checked before Raft sees it");
            self.consensus.raft.mut_store().append(meta);
        }
        assert!(
            commit <= self.consensus.log().last(),
            "the recorded commit index lies within the written log"
        );
        self.out.extend(effects.into_iter().map(Effect::Disk));
    }

    /// Writes the commit index to an idle log, so that recovery can distinguish its last entries
    /// from a torn tail.
    pub(crate) fn write_commit_if_idle(&mut self) {
        let idle = self.replication.pending_batches() == 0 && self.node.disk.corrupt.is_none();
        if !idle || self.replication.commit_written == self.node.applied.index.0 {
            return;
        }
        let mut effects = Vec::new();
        if self.replication.writer.make_room(0, &mut effects) && !self.replication.writer.sealed() {
            self.replication.commit_written = self.node.applied.index.0;
            let hard = Some(self.consensus.hard_state());
            self.replication
                .writer
                .append(hard, &[], self.node.applied.index, false, &mut effects);
        }
        self.out.extend(effects.into_iter().map(Effect::Disk));
    }
}
