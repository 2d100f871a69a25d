//! Builds and restores Raft snapshots. A follower that needs purged entries receives the state
//! before the log's first entry. That is only a few kilobytes; everything after it arrives in
//! ordinary appends.

use std::collections::BTreeMap;

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, Tick};
use kingbus_base::version::{Unreadable, Version};
use kingbus_log::SegmentStart;
use kingbus_log::state::base::Base;
use raft::eraftpb::Snapshot;
use raft::{ProgressState, SnapshotStatus};
use serde::Serialize;

use super::Consensus;
use super::replication::ReplicationHandler;
use crate::config::SNAPSHOT_MS_MAX;
use crate::io::Effect;
use crate::state::NodeState;

/// The timeout is extended once for this many bytes, which take half of it at 1 Mbit/s.
const PERIOD_BYTES: u64 = 128 << 10;

/// On the leader, since when each follower's snapshot has been unacknowledged.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Snapshots(BTreeMap<u64, Tick>);

/// Builds the snapshot that brings a follower to the start of the log.
pub(crate) fn snapshot_of(base: &Base) -> Snapshot {
    let mut snapshot = Snapshot {
        data: base.encode().into(),
        ..Snapshot::default()
    };
    let metadata = snapshot.mut_metadata();
    metadata.index = base.applied.index.0;
    metadata.term = base.term.0;
    metadata.set_conf_state(base.applied.members.conf_state());
    snapshot
}

/// Checks that a binary with this highest supported version can decode a snapshot.
pub(crate) fn check(snapshot: &Snapshot, supported_version: Version) -> Result<(), Unreadable> {
    let index = snapshot.get_metadata().index;
    match Base::decode(&snapshot.data, supported_version)?
        .applied
        .index
    {
        Index(is) if is == index => Ok(()),
        is => Err(format!("a snapshot of entry {is} that is labelled as entry {index}").into()),
    }
}

impl Consensus {
    /// Compacts Raft's log to the new base after a purge.
    pub(crate) fn compact(&mut self, node: &NodeState) {
        if let Some(base) = &node.applied.base {
            let snapshot = snapshot_of(base);
            self.raft.mut_store().compact(snapshot);
        }
    }
}

impl ReplicationHandler<'_> {
    /// Restarts the log from a snapshot. Everything before the segment started here becomes
    /// obsolete once that segment is durable. Until then, a crash leaves the old log in place.
    pub(super) fn restore(&mut self, snapshot: &Snapshot, entries_len: u64) -> Base {
        let base = Base::decode(&snapshot.data, self.node.config.supported_version);
        let base = base.expect("checked before Raft saw it");
        assert!(
            base.applied.index >= self.node.applied.index,
            "a snapshot never undoes an applied entry"
        );
        assert!(
            self.replication.writer.sealed(),
            "a snapshot starts a new segment"
        );
        let start = SegmentStart {
            hard: self.consensus.hard_state(),
            // Only the record that moves the start of the log may raise the commit index. If that
            // record is torn, the old log remains in use.
            commit: match injected(Bug::SnapshotCommitsTail) {
                true => base.applied.index,
                false => self.node.applied.index,
            },
            first_index: base.first(),
            entries_len,
        };
        let first = match injected(Bug::OldLogKept) {
            true => self.replication.writer.first_segment(),
            false => self.replication.writer.next_segment(),
        };
        let mut effects = Vec::new();
        self.replication
            .writer
            .begin_segment(start, first, Some(base.clone()), &mut effects);
        self.out.extend(effects.into_iter().map(Effect::Disk));
        self.purge
            .begun(self.replication.writer.last_seq(), base.first());
        self.replication.commit_written = base.applied.index.0;
        self.consensus.raft.mut_store().restore(snapshot.clone());
        base
    }

    /// Reports timed-out snapshots as failed, so that they are sent again. A snapshot can be lost,
    /// and Raft sends nothing else until it is acknowledged.
    pub(crate) fn expire_snapshots(&mut self) {
        if !self.consensus.is_leader() {
            return self.replication.snapshots.0.clear();
        }
        let progress = self.consensus.raft.raft.prs().iter();
        let waits = progress.filter(|(_, progress)| progress.state == ProgressState::Snapshot);
        let waiting: Vec<u64> = waits.map(|(id, _)| *id).collect();
        let sent = &mut self.replication.snapshots.0;
        sent.retain(|id, _| waiting.contains(id));
        for id in waiting {
            let since = *sent.entry(id).or_insert(self.node.now);
            let periods = 1 + self.consensus.log().snapshot_bytes() / PERIOD_BYTES;
            if since.after_ms(periods * SNAPSHOT_MS_MAX) < self.node.now {
                sent.remove(&id);
                self.consensus
                    .raft
                    .report_snapshot(id, SnapshotStatus::Failure);
            }
        }
    }
}
