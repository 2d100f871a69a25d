//! Defines the status of failover: the candidates, their checks, and the operation in progress.

use serde::{Deserialize, Serialize};

use crate::string_enum::string_enum;

/// Status of failover and of the candidates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "SuccessionStatus"))]
pub struct FailoverStatus {
    /// Milliseconds that the source must be unavailable before automatic failover. Null if
    /// automatic failover is disabled.
    pub after_ms: Option<u64>,
    /// Whether automatic failover makes a read-only candidate writable.
    pub promotes: bool,
    /// The target of the failover or switchover in progress.
    pub switching_to: Option<String>,
    /// Why the last failover or switchover was abandoned.
    pub failed: Option<String>,
    /// The candidate that would be chosen now.
    pub next: Option<String>,
    /// Whether the cluster was caught up at the source's last sign of life. Automatic failover
    /// requires this.
    pub had_all: bool,
    /// Whether the source supported semi-sync at that time.
    pub had_semi_sync: bool,
    /// All failover candidates.
    pub candidates: Vec<CandidateStatus>,
    /// Whether automatic failover attaches the old source as a replica when it returns.
    #[serde(default)]
    pub attaches_old_source: bool,
    /// Whether automatic failover promotes a candidate even if `failover_fence` is `none`.
    #[serde(default, with = "crate::status::json_only")]
    #[cfg_attr(feature = "schema", schemars(with = "bool"))]
    pub allows_data_loss: bool,
    /// The failover or switchover in progress.
    #[serde(default)]
    pub operation: Option<OperationStatus>,
    /// The weakest fence that keeps a former source from acknowledging writes now. Null if there is
    /// no former source.
    #[serde(default)]
    pub fence: Option<Fence>,
    /// The fence that a failover would rely on if the source became unreachable now.
    #[serde(default)]
    pub failover_fence: Fence,
    /// Why `failover_fence` is `none`.
    #[serde(default)]
    pub fence_risk: Option<String>,
    /// Whether the source was read-only when last observed.
    #[serde(default)]
    pub source_read_only: bool,
    /// What prevents a switchover to any candidate.
    #[serde(default)]
    pub source_blockers: Vec<Check>,
    /// What an operator should know about the source.
    #[serde(default)]
    pub source_warnings: Vec<Check>,
    /// The hook that is running or waiting to be retried.
    #[serde(default)]
    pub hook: Option<HookStatus>,
}

impl FailoverStatus {
    /// Whether automatic failover would wait for an operator, because the source has no fence.
    pub fn awaits_fence(&self) -> bool {
        self.promotes && self.failover_fence == Fence::None && !self.allows_data_loss
    }

    /// Whether the server at the source's address does not have the stream's data.
    pub fn is_wrong_source(&self) -> bool {
        self.source_warnings
            .iter()
            .any(|check| check.code == CheckCode::WrongServer)
    }

    /// Whether what the leader has seen of the source rules it out as the writer.
    pub fn blocks_writes(&self) -> bool {
        self.source_read_only || self.is_wrong_source()
    }
}

/// A failover candidate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CandidateStatus {
    /// Host name or IP address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// The replication user.
    pub user: String,
    /// Lower values are preferred.
    pub priority: u32,
    /// Whether it is the current source.
    pub is_source: bool,
    /// Whether it is read-only, or null if it is unreachable.
    pub read_only: Option<bool>,
    /// Whether it has no blockers and has caught up with the cluster.
    pub ready: bool,
    /// Description of its state.
    pub text: String,
    /// Its MySQL version.
    #[serde(default)]
    pub version: Option<String>,
    /// Why it is never chosen automatically.
    #[serde(default)]
    pub blockers: Vec<Check>,
    /// What an operator should know before it becomes the source.
    #[serde(default)]
    pub warnings: Vec<Check>,
}

/// A check that a server did not pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Check {
    /// Identifies the check.
    pub code: CheckCode,
    /// The problem and its remedy.
    pub text: String,
    /// Whether a switchover can proceed anyway. A blocker then needs `force`.
    pub forceable: bool,
}

string_enum! {
    /// Identifies a check. Codes are stable across versions; texts are not.
    CheckCode {
        NotChecked = "not_checked",
        Unreachable = "unreachable",
        SameServer = "same_server",
        NotFenced = "not_fenced",
        BinlogDisabled = "binlog_disabled",
        BinlogFormat = "binlog_format",
        ErrantGtids = "errant_gtids",
        LostGtids = "lost_gtids",
        PurgedGtids = "purged_gtids",
        Filter = "filter",
        SkipsErrors = "skips_errors",
        Delayed = "delayed",
        ApplierError = "applier_error",
        ReceiverError = "receiver_error",
        NotReplicating = "not_replicating",
        OtherChannel = "other_channel",
        OfflineMode = "offline_mode",
        Privileges = "privileges",
        SemiSync = "semi_sync",
        Group = "group",
        Version = "version",
        Writable = "writable",
        Events = "events",
        NotStreaming = "not_streaming",
        DataLoss = "data_loss",
        CatchUp = "catch_up",
        Locked = "locked",
        ServerId = "server_id",
        Tls = "tls",
        Xa = "xa",
        WrongServer = "wrong_server",
        Reloading = "reloading",
        MissingTables = "missing_tables",
        Maintenance = "maintenance",
        UnpersistedRole = "unpersisted_role",
        RowsDiffer = "rows_differ",
        UnacknowledgedGtids = "unacknowledged_gtids",
        Settings = "settings",
    }
}

/// What keeps a former source from acknowledging writes, weakest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(inline))]
#[serde(rename_all = "kebab-case")]
pub enum Fence {
    /// Nothing does. The server is made read-only as soon as it answers.
    #[default]
    None,
    /// Its commits wait for an acknowledgement that no node sends.
    SemiSync,
    /// The operator's `fence` hook succeeded.
    Hook,
    /// It was observed to be read-only.
    ReadOnly,
}

impl Fence {
    pub fn as_str(self) -> &'static str {
        match self {
            Fence::None => "none",
            Fence::SemiSync => "semi-sync",
            Fence::Hook => "hook",
            Fence::ReadOnly => "read-only",
        }
    }
}

/// A failover or switchover in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "FailoverOperation"))]
pub struct OperationStatus {
    /// The ID that its hooks receive.
    pub id: u64,
    /// The source when it started.
    pub from: Option<String>,
    /// The new source.
    pub to: String,
    /// Its current step.
    pub step: Step,
}

string_enum! {
    /// A step of a failover or switchover, in order.
    Step {
        /// The candidate catches up, and the `before` hook runs. Writes continue.
        Preparing = "preparing",
        /// The source is made read-only, and its remaining binlog is stored.
        Fencing = "fencing",
        /// Nothing is acknowledged to the old source. The candidate applies the rest.
        Detached = "detached",
        /// The cluster connects to the new source, which is still read-only.
        Connecting = "connecting",
        /// The new source is made writable.
        Promoting = "promoting",
        /// The new source takes writes, and its settings are persisted.
        Finishing = "finishing",
    }
}

/// A hook that has not succeeded yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HookStatus {
    /// The ID of its operation.
    pub operation: u64,
    /// `before`, `fence`, `promote` or `after`.
    pub event: String,
    /// Why its last run failed.
    pub error: Option<String>,
}

/// Serializes an optional [`FailoverStatus`]. Binary formats have a fixed subset of its fields, because
/// postcard cannot skip unknown ones. A health report carries the rest in its trailer.
pub(crate) mod compatible {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{CandidateStatus, FailoverStatus};

    type Text = Option<String>;
    type Candidate = (String, u16, String, u32, bool, Option<bool>, bool, String);
    type Status = (
        Option<u64>,
        bool,
        Text,
        Text,
        Text,
        bool,
        bool,
        Vec<Candidate>,
    );

    pub(crate) fn serialize<S: Serializer>(
        status: &Option<FailoverStatus>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => status.serialize(serializer),
            false => status.clone().map(narrow).serialize(serializer),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<FailoverStatus>, D::Error> {
        match deserializer.is_human_readable() {
            true => Option::deserialize(deserializer),
            false => Ok(Option::deserialize(deserializer)?.map(widen)),
        }
    }

    fn narrow(s: FailoverStatus) -> Status {
        let candidate = |c: CandidateStatus| {
            (
                c.host,
                c.port,
                c.user,
                c.priority,
                c.is_source,
                c.read_only,
                c.ready,
                c.text,
            )
        };
        let candidates = s.candidates.into_iter().map(candidate).collect();
        (
            s.after_ms,
            s.promotes,
            s.switching_to,
            s.failed,
            s.next,
            s.had_all,
            s.had_semi_sync,
            candidates,
        )
    }

    fn widen(s: Status) -> FailoverStatus {
        let candidate = |c: Candidate| CandidateStatus {
            host: c.0,
            port: c.1,
            user: c.2,
            priority: c.3,
            is_source: c.4,
            read_only: c.5,
            ready: c.6,
            text: c.7,
            ..CandidateStatus::default()
        };
        FailoverStatus {
            after_ms: s.0,
            promotes: s.1,
            switching_to: s.2,
            failed: s.3,
            next: s.4,
            had_all: s.5,
            had_semi_sync: s.6,
            candidates: s.7.into_iter().map(candidate).collect(),
            ..FailoverStatus::default()
        }
    }

    impl FailoverStatus {
        /// Whether that subset leaves something out.
        pub fn needs_trailer(&self) -> bool {
            widen(narrow(self.clone())) != *self
        }
    }
}
