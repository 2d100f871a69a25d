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

use crate::Node;
use crate::config::SNAPSHOT_MS_MAX;
use crate::port::Effect;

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

/// Checks that a binary whose highest supported version is `knows` can decode a snapshot.
pub(crate) fn check(snapshot: &Snapshot, supported_version: Version) -> Result<(), Unreadable> {
    let index = snapshot.get_metadata().index;
    match Base::decode(&snapshot.data, supported_version)?
        .applied
        .index
    {
        Index(is) if is == index => Ok(()),
        is => Err(format!("a snapshot at entry {is} that is said to be at {index}").into()),
    }
}

impl Node {
    /// Restarts the log from a snapshot. Everything before the segment started here becomes
    /// obsolete once that segment is durable. Until then, a crash leaves the old log in place.
    pub(crate) fn restore(&mut self, snapshot: &Snapshot, entries_len: u64) {
        let base = Base::decode(&snapshot.data, self.config.supported_version);
        let base = base.expect("checked before Raft saw it");
        let start = SegmentStart {
            hard: self.hard_state(),
            // Only the record that moves the start of the log may raise the commit index. If that
            // record is torn, the old log remains in use.
            commit: match injected(Bug::SnapshotCommitsTail) {
                true => base.applied.index,
                false => self.applied.index,
            },
            first_index: base.first(),
            entries_len,
        };
        let first = match injected(Bug::OldLogKept) {
            true => self.writer.first_segment(),
            false => self.writer.next_segment(),
        };
        let mut effects = Vec::new();
        self.writer
            .begin_segment(start, first, Some(base.clone()), &mut effects);
        self.out.extend(effects.into_iter().map(Effect::Disk));
        self.purge.begun(self.writer.last_seq(), base.first());
        self.commit_noted = base.applied.index.0;
        self.applied = base.state();
        // An operator may have configured a source in the skipped entries. If not, the source is
        // validated again.
        self.ingest.refusal = None;
        if injected(Bug::SnapshotForgetsFile) {
            self.applied.file = None;
        }
        if injected(Bug::SnapshotForgetsPurged) {
            self.applied.purged = kingbus_binlog::gtid::GtidSet::new();
        }
        self.raft.mut_store().restore(snapshot.clone());
        self.end_purged_cursors();
        self.caught_up_to(self.applied.index);
    }

    /// Compacts Raft's log to the new base after a purge.
    pub(crate) fn compact(&mut self) {
        if let Some(base) = &self.applied.base {
            let snapshot = snapshot_of(base);
            self.raft.mut_store().compact(snapshot);
        }
    }

    /// Reports timed-out snapshots as failed, so that they are sent again. A snapshot can be lost,
    /// and Raft sends nothing else until it is acknowledged.
    pub(crate) fn give_up_snapshots(&mut self) {
        if !self.is_leader() {
            return self.snapshots.0.clear();
        }
        let progress = self.raft.raft.prs().iter();
        let waits = progress.filter(|(_, progress)| progress.state == ProgressState::Snapshot);
        let waiting: Vec<u64> = waits.map(|(id, _)| *id).collect();
        let sent = &mut self.snapshots.0;
        sent.retain(|id, _| waiting.contains(id));
        for id in waiting {
            let since = *sent.entry(id).or_insert(self.now);
            if since.after_ms(SNAPSHOT_MS_MAX) < self.now {
                sent.remove(&id);
                self.raft.report_snapshot(id, SnapshotStatus::Failure);
            }
        }
    }
}
