//! Defines the alerts that operators see in every interface. Their texts are in `alert_texts.rs`.

use kingbus_base::version::Version;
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

/// The type of an alert. Nodes exchange the variant index, so new variants must be added at the
/// end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// This node knows of no leader.
    NoLeader,
    /// A member is unreachable.
    NodeUnreachable,
    /// A node's disk is corrupt or has failed.
    #[serde(rename = "DiskDamaged")]
    DiskCorrupt,
    /// A disk is full.
    DiskFull,
    /// A disk has free space for only a few more segments.
    DiskNearlyFull,
    /// Replication from the source has stopped and is being retried.
    SourceLost,
    /// Replication from the source has stopped and will not be retried.
    SourceRefused,
    /// An operator paused replication.
    SourcePaused,
    /// No source is configured.
    NoSource,
    /// A node is not serving replicas, for a reason not covered above.
    NotServing,
    /// A replica has errant GTIDs, which the cluster does not have.
    #[serde(rename = "ReplicaAhead")]
    ErrantGtids,
    /// Purge is blocked, so more binlog is retained than configured.
    #[serde(rename = "PurgeHindered")]
    PurgeBlocked,
    /// Cluster ID mismatch: a message came from a node of another cluster.
    #[serde(rename = "Stranger")]
    ClusterMismatch,
    /// Identity mismatch: a node claimed to be a different node.
    #[serde(rename = "Impostor")]
    IdentityMismatch,
    /// Some members run an older version.
    #[serde(rename = "OlderProgram")]
    OlderVersion,
    /// The cluster is lagging behind the source.
    #[serde(rename = "SourceBehind")]
    SourceLag,
    /// The source commits without waiting for semi-sync acknowledgements, although it should wait.
    SourceDoesNotWait,
    /// A node is not a member of any cluster.
    #[serde(rename = "Outside")]
    NotAMember,
    /// The source has failed and no candidate has replaced it.
    #[serde(rename = "NoSuccessor")]
    FailoverBlocked,
    /// A failover candidate's history has diverged from the cluster's.
    CandidateDiverged,
    /// Two processes are running with the same node ID.
    #[serde(rename = "NodeDoubled")]
    DuplicateNode,
    /// Closed binlog files are not being archived.
    NotArchived,
    /// Part of a node's log is corrupt and awaiting repair.
    #[serde(rename = "DataDamaged")]
    DataCorrupt,
    /// Part of the log is corrupt and no intact copy exists.
    DataLost,
    /// A failover would not happen, usually because every candidate has a blocker.
    NoUsableCandidate,
    /// A server other than the source accepts writes.
    MultipleWritable,
    /// The source is read-only, or a lock keeps it from committing.
    NoWritable,
    /// Semi-sync was enabled on the source or its predecessor, and is now disabled.
    SemiSyncLost,
    /// A failover hook has failed and is being retried.
    HookFailed,
    /// The source is no longer an online member of its replication group.
    SourceLeftGroup,
    /// Scheduled events are still disabled on a source that used to be a replica.
    EventsDisabled,
    /// A replica is no longer connected to any node.
    ReplicaDisconnected,
    /// Another node sent a log entry or snapshot that cannot be decoded.
    MalformedMessage,
    /// A node ignores an ambiguous value in its configuration.
    AmbiguousSetting,
    /// Commits on the source wait for an acknowledgement that does not come.
    CommitsBlocked,
    /// The cluster has left the source to another one with the same server UUID.
    StoodDown,
    /// The cluster replicates without the lease that keeps its copies away from the source.
    NoLease,
    /// An archived object is lost or corrupt, or the archive has two histories.
    ArchiveCorrupt,
    /// The query server is unreachable, lags or has another history.
    QueryServerUnhealthy,
    /// A sink's deliveries fail and are being retried.
    SinkStalled,
    /// A sink has stopped until an operator acts.
    SinkStopped,
    /// A stream retains as much binlog as its quota allows.
    OverQuota,
    /// A node cannot run its copy of a stream, or open the stream's port.
    StreamFailed,
    /// One zone has a quorum of a stream's voters.
    QuorumInOneZone,
    /// Two streams have the same source.
    SourceShared,
    /// The source is set up in a way that weakens a guarantee.
    SourceMisconfigured,
    /// A replica has the source's server ID or UUID.
    ReplicaIdConflict,
    /// A candidate's replication channel fails.
    CandidateNotReplicating,
    /// The network link to another node is slow or congested.
    SlowLink,
    /// A sink's destination may not have the source's rows.
    SinkStale,
    /// A sink's snapshot fails and is being retried.
    SinkSnapshotStalled,
    /// Kafka does not fence a sink's earlier producers.
    SinkUnfenced,
    /// A sink has dead letters that no operator has acknowledged.
    SinkDeadLetters,
    /// A stream has used most of its quota.
    QuotaNearlyFull,
    /// A stream has one copy, although the cluster has nodes for three.
    SingleCopy,
    /// A member's stored address differs from the one in its configuration.
    AddressMismatch,
}

impl Kind {
    /// Whether the alert concerns the whole cluster, regardless of which node raises it.
    pub fn is_cluster_wide(self) -> bool {
        match self {
            Kind::NoLeader
            | Kind::SourceLost
            | Kind::SourceRefused
            | Kind::SourcePaused
            | Kind::NoSource
            | Kind::OlderVersion
            | Kind::SourceLag
            | Kind::SourceDoesNotWait
            | Kind::SourceMisconfigured
            | Kind::ReplicaIdConflict
            | Kind::CandidateNotReplicating
            | Kind::FailoverBlocked
            | Kind::CandidateDiverged
            | Kind::NotArchived
            | Kind::ArchiveCorrupt
            | Kind::QueryServerUnhealthy
            | Kind::SinkStalled
            | Kind::SinkStopped
            | Kind::SinkStale
            | Kind::SinkSnapshotStalled
            | Kind::SinkUnfenced
            | Kind::SinkDeadLetters
            | Kind::OverQuota
            | Kind::QuotaNearlyFull
            | Kind::SingleCopy
            | Kind::QuorumInOneZone
            | Kind::SourceShared
            | Kind::ReplicaDisconnected
            | Kind::NoUsableCandidate
            | Kind::MultipleWritable
            | Kind::NoWritable
            | Kind::SemiSyncLost
            | Kind::HookFailed
            | Kind::SourceLeftGroup
            | Kind::CommitsBlocked
            | Kind::StoodDown
            | Kind::NoLease
            | Kind::EventsDisabled => true,
            Kind::NodeUnreachable
            | Kind::DiskCorrupt
            | Kind::DataCorrupt
            | Kind::DataLost
            | Kind::DiskFull
            | Kind::DiskNearlyFull
            | Kind::NotServing
            | Kind::ErrantGtids
            | Kind::PurgeBlocked
            | Kind::AmbiguousSetting
            | Kind::ClusterMismatch
            | Kind::IdentityMismatch
            | Kind::MalformedMessage
            | Kind::DuplicateNode
            | Kind::StreamFailed
            | Kind::SlowLink
            | Kind::AddressMismatch
            | Kind::NotAMember => false,
        }
    }

    /// All variants, in order.
    pub const ALL: [Kind; 56] = [
        Kind::NoLeader,
        Kind::NodeUnreachable,
        Kind::DiskCorrupt,
        Kind::DiskFull,
        Kind::DiskNearlyFull,
        Kind::SourceLost,
        Kind::SourceRefused,
        Kind::SourcePaused,
        Kind::NoSource,
        Kind::NotServing,
        Kind::ErrantGtids,
        Kind::PurgeBlocked,
        Kind::ClusterMismatch,
        Kind::IdentityMismatch,
        Kind::OlderVersion,
        Kind::SourceLag,
        Kind::SourceDoesNotWait,
        Kind::NotAMember,
        Kind::FailoverBlocked,
        Kind::CandidateDiverged,
        Kind::DuplicateNode,
        Kind::NotArchived,
        Kind::DataCorrupt,
        Kind::DataLost,
        Kind::NoUsableCandidate,
        Kind::MultipleWritable,
        Kind::NoWritable,
        Kind::SemiSyncLost,
        Kind::HookFailed,
        Kind::SourceLeftGroup,
        Kind::EventsDisabled,
        Kind::ReplicaDisconnected,
        Kind::MalformedMessage,
        Kind::AmbiguousSetting,
        Kind::CommitsBlocked,
        Kind::StoodDown,
        Kind::NoLease,
        Kind::ArchiveCorrupt,
        Kind::QueryServerUnhealthy,
        Kind::SinkStalled,
        Kind::SinkStopped,
        Kind::OverQuota,
        Kind::StreamFailed,
        Kind::QuorumInOneZone,
        Kind::SourceShared,
        Kind::SourceMisconfigured,
        Kind::ReplicaIdConflict,
        Kind::CandidateNotReplicating,
        Kind::SlowLink,
        Kind::SinkStale,
        Kind::SinkSnapshotStalled,
        Kind::SinkUnfenced,
        Kind::SinkDeadLetters,
        Kind::QuotaNearlyFull,
        Kind::SingleCopy,
        Kind::AddressMismatch,
    ];

    /// Returns the lowest cluster version in which every node can decode this kind.
    pub fn version(self) -> Version {
        if self > Kind::CandidateNotReplicating {
            Version::FIFTH
        } else if self > Kind::ArchiveCorrupt {
            Version::FOURTH
        } else if self > Kind::DataLost {
            Version::THIRD
        } else {
            Version::SECOND
        }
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
    fn all_kinds_are_listed_and_have_names_of_their_own() {
        let names = Kind::ALL.map(Kind::name);
        let mut sorted = names;
        sorted.sort_unstable();
        assert!(sorted.windows(2).all(|pair| pair[0] != pair[1]));
        for (number, kind) in Kind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, number);
        }
        assert_eq!(Kind::AddressMismatch as usize + 1, Kind::ALL.len());
    }

    /// The alert reference must have a section for each alert, with the same text as the binary.
    #[test]
    fn page_has_every_alert_in_the_words_of_the_program() {
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let page = words(include_str!("../../../docs/reference/alerts.md"));
        for kind in Kind::ALL {
            let severity = format!("{:?}", kind.severity());
            let section = format!(
                "## {} {severity}. {} {}",
                kind.name(),
                kind.means(),
                kind.todo()
            );
            assert!(page.contains(&words(&section)), "missing: {section}");
        }
    }
}
