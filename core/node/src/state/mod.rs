//! Holds the state that every component reads: the time, the configuration, the applied state and
//! the condition of the disk.

mod disk_space;

use std::collections::VecDeque;

use kingbus_api::retention::Limits;
use kingbus_base::types::{DiskId, NodeId, TICK_MS, Tick};
use kingbus_log::members::{Members, Role};
use kingbus_log::state::applied::Applied;
use serde::Serialize;

use self::disk_space::NearlyFull;
use crate::config::{Config, UNINDEXED_BYTES_MAX};
use crate::io::Effect;

/// The effects that wait to be polled, in order.
pub(crate) type Effects = VecDeque<Effect>;

/// The state shared by all components. They borrow it immutably; only [`Node`](crate::Node)
/// changes it.
#[derive(Serialize)]
pub(crate) struct NodeState {
    pub(crate) now: Tick,
    pub(crate) config: Config,
    /// The replicated state after the last applied entry.
    pub(crate) applied: Applied,
    pub(crate) disk: Disk,
    /// The last wall clock reading in Unix seconds, and the tick at which it was taken.
    clock: Option<(u64, Tick)>,
}

/// The condition of the node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Disk {
    /// The disk ID, once part of the log is durable.
    pub(crate) id: Option<DiskId>,
    pub(crate) full: bool,
    /// Free space as last reported.
    pub(crate) free_bytes: Option<u64>,
    nearly_full: NearlyFull,
    /// Why the log cannot be trusted. Once set, the node neither votes nor serves.
    pub(crate) corrupt: Option<String>,
    /// Bytes waiting to be indexed, as last reported by the shell.
    pub(crate) unindexed: usize,
}

impl NodeState {
    pub(crate) fn new(config: Config, applied: Applied, disk_id: Option<DiskId>) -> NodeState {
        NodeState {
            now: Tick(0),
            config,
            applied,
            disk: Disk {
                id: disk_id,
                ..Disk::default()
            },
            clock: None,
        }
    }

    /// Returns the membership from the log, or from the configuration if the log has none yet.
    pub(crate) fn members(&self) -> &Members {
        if self.applied.members.is_empty() {
            &self.config.members
        } else {
            &self.applied.members
        }
    }

    /// Whether `id` is this node or a member.
    pub(crate) fn is_self_or_member(&self, id: NodeId) -> bool {
        id == self.config.id || self.members().get(id).is_some()
    }

    /// Returns the IDs of the other voters.
    pub(crate) fn other_voters(&self) -> impl Iterator<Item = NodeId> {
        self.members().voters().filter(|id| *id != self.config.id)
    }

    /// Whether this node is the only voter in the applied membership.
    pub(crate) fn is_only_voter(&self) -> bool {
        let members = self.members();
        members.voters().eq([self.config.id]) && !members.is_joint()
    }

    pub(crate) fn is_learner(&self, id: NodeId) -> bool {
        let member = self.members().get(id);
        member.is_some_and(|member| member.role == Role::Learner && !member.outgoing)
    }

    /// Whether the node has withdrawn from the cluster because its disk is corrupt. It does not
    /// even send the messages it prepared before the corruption was detected.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.disk.corrupt.is_some()
    }

    /// Returns the reason if this node must not serve its data at all.
    pub(crate) fn untrusted_reason(&self) -> Option<&str> {
        self.disk.corrupt.as_deref()
    }

    /// Whether the log rejects new entries until the index has caught up.
    pub(crate) fn is_index_backlogged(&self) -> bool {
        self.disk.unindexed >= UNINDEXED_BYTES_MAX
    }

    /// Returns the retention limits: the cluster-wide ones if set, and otherwise those in this
    /// node's configuration.
    pub(crate) fn limits(&self) -> Limits {
        self.applied.catalog.limits.unwrap_or(self.config.limits)
    }

    /// Returns the size in bytes of the retained entries.
    pub(crate) fn retained_bytes(&self) -> u64 {
        let base = self.applied.base.as_ref();
        self.applied.log_bytes - base.map_or(0, |base| base.applied.log_bytes)
    }

    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        self.applied.catalog.placement.quota_bytes
    }

    /// Returns the stream's quota if it is used up.
    pub(crate) fn exceeded_quota(&self) -> Option<u64> {
        self.quota_bytes()
            .filter(|quota| self.retained_bytes() >= *quota)
    }

    /// Returns why a leader cannot store more binlog, if it cannot.
    pub(crate) fn stall_reason(&self) -> Option<&'static str> {
        if self.exceeded_quota().is_some() {
            Some("ingest has stalled because the stream has reached its quota")
        } else if self.disk.full {
            Some("ingest has stalled because the leader's disk is full")
        } else if self.is_short_of_space() {
            Some("ingest has stalled because too many disks are nearly full or corrupt")
        } else {
            None
        }
    }

    /// Prefixes `text` with the source's address.
    pub(crate) fn with_source_address(&self, text: &str) -> String {
        match &self.applied.catalog.source {
            Some(source) => format!("{}:{}: {text}", source.host, source.port),
            None => text.to_owned(),
        }
    }

    /// Records a wall clock reading, in Unix seconds.
    pub(crate) fn set_clock(&mut self, unix_s: u64) {
        self.clock = Some((unix_s, self.now));
    }

    /// Returns this node's current wall clock time in Unix seconds, as reported to the other nodes.
    pub(crate) fn unix_s(&self) -> Option<u64> {
        let (unix_s, at) = self.clock?;
        Some(unix_s + self.seconds_since(at))
    }

    pub(crate) fn seconds_since(&self, at: Tick) -> u64 {
        (self.now.0 - at.0) * TICK_MS / 1_000
    }

    pub(crate) fn ms_since(&self, at: Tick) -> u64 {
        self.now.0.saturating_sub(at.0) * TICK_MS
    }

    /// Whether the schema history predates the current binlog file.
    pub(crate) fn is_schema_history_old(&self) -> bool {
        let both = self.applied.schemas.zip(self.applied.file.as_ref());
        both.is_some_and(|(kept, file)| kept.needs < file.first)
    }
}
