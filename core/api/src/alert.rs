//! Defines the alerts that operators see in every interface. Their texts are in `alert_texts.rs`.

use serde::{Deserialize, Serialize};

/// The severity of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(inline))]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Needs immediate attention: binlog is not being ingested or not being served.
    Critical,
    /// Needs attention today: one more failure may stop the cluster.
    Warning,
    /// Not urgent.
    Notice,
}

/// What an alert is about.
#[derive(PartialEq)]
enum Scope {
    Cluster,
    /// The node that raises it.
    Node,
}

/// Declares [`Kind`], so that no variant can lack its summary or its scope.
macro_rules! kinds {
    ($(
        #[doc = $summary:literal]
        $(#[serde(rename = $stored:literal)])?
        $kind:ident: $scope:ident,
    )*) => {
        /// The type of an alert.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Kind {
            $(#[doc = $summary] $(#[serde(rename = $stored)])? $kind,)*
        }

        impl Kind {
            /// All variants, in order.
            pub const ALL: [Kind; [$(Kind::$kind),*].len()] = [$(Kind::$kind),*];

            /// Returns a sentence that says when the alert is raised.
            pub fn summary(self) -> &'static str {
                match self {
                    $(Kind::$kind => $summary.trim(),)*
                }
            }

            fn scope(self) -> Scope {
                match self {
                    $(Kind::$kind => Scope::$scope,)*
                }
            }
        }
    };
}

// Nodes exchange the variant index, so new kinds must be added at the end.
kinds! {
    /// The node has no leader, because quorum is lost.
    NoLeader: Cluster,
    /// A member has stopped responding.
    NodeUnreachable: Node,
    /// A node cannot trust its Raft log.
    #[serde(rename = "DiskDamaged")]
    DiskCorrupt: Node,
    /// A node's disk is full.
    DiskFull: Node,
    /// Fewer than four more segments fit on a node's disk.
    DiskNearlyFull: Node,
    /// The source is unreachable or returns an error.
    SourceLost: Cluster,
    /// The source is missing stored transactions.
    SourceRefused: Cluster,
    /// An operator paused replication.
    SourcePaused: Cluster,
    /// No source is configured.
    NoSource: Cluster,
    /// A node does not serve replicas, usually because it lags.
    NotServing: Node,
    /// A replica has errant GTIDs.
    #[serde(rename = "ReplicaAhead")]
    ErrantGtids: Node,
    /// A purge is blocked by a lagging reader or node.
    #[serde(rename = "PurgeHindered")]
    PurgeBlocked: Node,
    /// Cluster ID mismatch: a node belongs to another cluster.
    #[serde(rename = "Stranger")]
    ClusterMismatch: Node,
    /// Identity mismatch: a peer claims another node's ID.
    #[serde(rename = "Impostor")]
    IdentityMismatch: Node,
    /// A rolling upgrade is incomplete.
    #[serde(rename = "OlderProgram")]
    OlderVersion: Cluster,
    /// The cluster lags behind the source.
    #[serde(rename = "SourceBehind")]
    SourceLag: Cluster,
    /// Semi-sync has timed out, or has been disabled.
    SourceDoesNotWait: Cluster,
    /// A running node is not in the membership.
    #[serde(rename = "Outside")]
    NotAMember: Node,
    /// A failover is blocked.
    #[serde(rename = "NoSuccessor")]
    FailoverBlocked: Cluster,
    /// A candidate has errant GTIDs.
    CandidateDiverged: Cluster,
    /// Duplicate node: two processes use one node ID.
    #[serde(rename = "NodeDoubled")]
    DuplicateNode: Node,
    /// Uploads to the archive are failing or lagging.
    NotArchived: Cluster,
    /// A corrupt range is awaiting repair.
    #[serde(rename = "DataDamaged")]
    DataCorrupt: Node,
    /// A corrupt range has no intact copy.
    DataLost: Node,
    /// Every candidate has a blocker.
    NoUsableCandidate: Cluster,
    /// A server other than the source is writable.
    MultipleWritable: Cluster,
    /// The source is read-only, or may have been emptied.
    NoWritable: Cluster,
    /// Semi-sync was disabled on a source that has failover candidates.
    SemiSyncLost: Cluster,
    /// A failover hook keeps failing.
    HookFailed: Cluster,
    /// The source has left its replication group.
    SourceLeftGroup: Cluster,
    /// Scheduled events are disabled after a promotion.
    EventsDisabled: Cluster,
    /// A known replica is not connected to any node.
    ReplicaDisconnected: Cluster,
    /// A peer sent a message that cannot be decoded.
    MalformedMessage: Node,
    /// A configuration value has two interpretations.
    AmbiguousSetting: Node,
    /// Commits on the source wait for a semi-sync acknowledgement.
    CommitsBlocked: Cluster,
    /// A copy of this cluster is replicating from the source.
    StoodDown: Cluster,
    /// The cluster cannot hold its lease on the source.
    NoLease: Cluster,
    /// An archived file is lost or corrupt.
    ArchiveCorrupt: Cluster,
    /// The query server is unreachable, lags or has another history.
    QueryServerUnhealthy: Cluster,
    /// A sink's deliveries fail and are being retried.
    SinkStalled: Cluster,
    /// A sink has stopped until an operator acts.
    SinkStopped: Cluster,
    /// A stream retains as much binlog as its quota allows.
    OverQuota: Cluster,
    /// A node cannot run its copy of a stream, or open the stream's port.
    StreamFailed: Node,
    /// One zone has a quorum of a stream's voters.
    QuorumInOneZone: Cluster,
    /// Two streams have the same source.
    SourceShared: Cluster,
    /// The source is set up in a way that weakens a guarantee.
    SourceMisconfigured: Cluster,
    /// A replica has the source's server ID or UUID.
    ReplicaIdConflict: Cluster,
    /// A candidate's replication fails, or has been stopped or unreachable for a minute.
    CandidateNotReplicating: Cluster,
    /// The network link between two nodes is slow or congested.
    SlowLink: Node,
    /// A sink's destination may not have the source's rows.
    SinkStale: Cluster,
    /// A sink's snapshot fails and is being retried.
    SinkSnapshotStalled: Cluster,
    /// Kafka does not fence a sink's earlier producers.
    SinkUnfenced: Cluster,
    /// A sink has dead letters that no operator has acknowledged.
    SinkDeadLetters: Cluster,
    /// A stream has used most of its quota.
    QuotaNearlyFull: Cluster,
    /// A stream has one copy, although the cluster has nodes for three.
    SingleCopy: Cluster,
    /// After `members update`, a node is configured with another address.
    AddressMismatch: Node,
    /// A candidate has been missing a transaction for a minute.
    CandidateLagging: Cluster,
    /// There are fewer voters than before a node was lost.
    VotersMissing: Cluster,
    /// The nodes disagree on the archive, the hooks or the retention.
    ConfigMismatch: Cluster,
    /// A task on a node keeps panicking.
    RepeatedPanics: Node,
    /// A voter cannot keep a spare connection to a semi-sync source.
    NoSpareConnection: Node,
    /// A candidate is unrelated, is being reloaded or is missing tables.
    CandidateIncomplete: Cluster,
    /// A comparison has found that a candidate's rows differ from the source's.
    CandidateDiffers: Cluster,
    /// The source was promoted although its rows were known to differ, or its binlog shows that they may.
    SourceDiffers: Cluster,
    /// The newest backup cannot be rolled forward to the end of the binlog.
    RecoveryGap: Cluster,
    /// Binlog is kept beyond `archive.keep_for`, because an old backup needs it.
    ExpiryBlocked: Cluster,
    /// There is no usable backup within `archive.backup_interval`.
    BackupOverdue: Cluster,
    /// No drill has succeeded within `archive.drill_interval`.
    DrillOverdue: Cluster,
    /// The last drill has failed, or has found a difference.
    DrillFailed: Cluster,
    /// An upgrade has not been finalized for a week.
    UpgradePending: Cluster,
    /// A server's certificate cannot be verified, or is from another CA than the recorded one.
    ServerUnverified: Cluster,
    /// A node has no admin token, or stores binlog without the encryption that it needs.
    InsecureConfig: Node,
    /// Binlog was purged before it was archived, and no operator has acknowledged that.
    ArchiveGap: Cluster,
    /// Binlog fills 80% of the space that a node has for it, and no retention limit bounds its size.
    DiskFilling: Node,
    /// A sink or a reader token can deliver wrong rows or hidden data, because of a setting.
    CdcUnsafe: Cluster,
    /// The schema history has reached 80% of one of its limits.
    SchemaHistoryFilling: Cluster,
    /// A certificate that kingbus needs to log in to a server expires within 30 days.
    CertificateExpiring: Cluster,
    /// Another tool has promoted a server that was missing stored transactions.
    PromotedTooEarly: Cluster,
    /// kingbus's password on the source expires within 30 days, or at a time that it cannot read.
    PasswordExpiring: Cluster,
}

impl Kind {
    /// Whether cluster version 6 lacks it, so that it travels between nodes only in a tagged field.
    pub fn is_tagged(self) -> bool {
        self > Kind::DrillFailed
    }

    /// Whether the alert concerns the whole cluster, regardless of which node raises it.
    pub fn is_cluster_wide(self) -> bool {
        self.scope() == Scope::Cluster
    }

    /// Returns the alert's name, which is also its heading in the alert reference.
    pub fn name(self) -> &'static str {
        self.texts().0
    }

    /// Returns the alert's severity.
    pub fn severity(self) -> Severity {
        self.texts().1
    }

    /// Returns a description of the impact.
    pub fn means(self) -> &'static str {
        self.texts().2
    }

    /// Returns the recommended action.
    pub fn todo(self) -> &'static str {
        self.texts().3
    }
}

/// An active alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Finding"))]
pub struct Alert {
    /// The type of alert.
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub kind: Kind,
    /// ID of the affected node, or 0 for the whole cluster.
    pub node: u64,
    /// How long the alert has been active, in milliseconds.
    pub for_ms: u64,
    /// Details of the problem.
    pub text: String,
}

/// An active alert, as shown to operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "FindingStatus"))]
pub struct AlertStatus {
    /// Name of the alert, as listed in the alert reference.
    pub name: String,
    /// Severity: `critical`, `warning` or `notice`.
    #[serde(rename = "urgency")]
    pub severity: Severity,
    /// ID of the affected node, or null for the whole cluster.
    pub node: Option<u64>,
    /// How long the alert has been active, in seconds.
    pub for_s: u64,
    /// Description of the problem.
    pub text: String,
    /// Impact of the problem.
    pub means: String,
    /// Recommended action.
    pub todo: String,
}

impl From<Alert> for AlertStatus {
    fn from(alert: Alert) -> AlertStatus {
        let Alert {
            kind,
            node,
            for_ms,
            text,
        } = alert;
        AlertStatus {
            name: kind.name().to_owned(),
            severity: kind.severity(),
            node: Some(node).filter(|node| *node != 0),
            for_s: for_ms / 1_000,
            text,
            means: kind.means().to_owned(),
            todo: kind.todo().to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        let names = Kind::ALL.map(Kind::name);
        let mut sorted = names;
        sorted.sort_unstable();
        assert!(sorted.windows(2).all(|pair| pair[0] != pair[1]));
    }

    #[test]
    fn released_versions_gain_no_kinds() {
        assert_eq!(Kind::ALL.partition_point(|kind| !kind.is_tagged()), 69);
    }
}
