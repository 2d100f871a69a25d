//! Defines the alerts, with the severity and the text that operators see in every interface.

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
    /// Every failover candidate has a blocker.
    NoUsableCandidate,
    /// A server other than the source accepts writes.
    MultipleWritable,
    /// The source is read-only.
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
            | Kind::FailoverBlocked
            | Kind::CandidateDiverged
            | Kind::NotArchived
            | Kind::ArchiveCorrupt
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
            | Kind::NotAMember => false,
        }
    }

    /// All variants, in order.
    pub const ALL: [Kind; 38] = [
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
    ];

    /// Returns the lowest cluster version in which every node can decode this kind.
    pub fn version(self) -> Version {
        match self > Kind::DataLost {
            true => Version::THIRD,
            false => Version::SECOND,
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

    fn texts(self) -> (&'static str, Severity, &'static str, &'static str) {
        use Severity::{Critical, Notice, Warning};
        match self {
            Kind::NoLeader => (
                "no-leader",
                Critical,
                "Without a quorum, ingest has stopped and replicas are disconnected.",
                "Start the voters that are down, or repair the network between them. If a quorum is \
                 permanently lost, run `kingbus recover` on a surviving node.",
            ),
            Kind::NodeUnreachable => (
                "node-unreachable",
                Warning,
                "The cluster has less redundancy. It stops when it no longer has a quorum of voters.",
                "Check that the host and `kingbus serve` are running, and that the other nodes can reach \
                 its address. If the node is permanently lost, replace it with `kingbus members replace`.",
            ),
            Kind::CommitsBlocked => (
                "commits-blocked",
                Critical,
                "Applications hang in COMMIT until the semi-sync timeout expires, unless another replica \
                 acknowledges.",
                "Restore the acknowledgements: bring back a quorum or run `kingbus recover`, run `kingbus \
                 source resume`, or fix the other alerts. To let commits continue unprotected, run `SET \
                 GLOBAL rpl_semi_sync_source_enabled = OFF` on the source (`rpl_semi_sync_master_enabled` \
                 with the older plugin).",
            ),
            Kind::StoodDown => (
                "stood-down",
                Critical,
                "This cluster does not replicate, acknowledge, fail over or serve replicas. The other one \
                 is not affected.",
                "Stop these nodes. To add one to the other cluster, empty its data directory and start it \
                 with `join = true`. If this is the cluster to keep, stop the other one and run `kingbus \
                 source resume`.",
            ),
            Kind::NoLease => (
                "no-lease",
                Notice,
                "Replication works, but a copy of this cluster could displace it at the source and \
                 acknowledge commits.",
                "Allow the replication account a second connection and `GET_LOCK()` on the source. If the \
                 source is another kingbus, which has no locks, make sure that no copy of this cluster runs.",
            ),
            Kind::DiskCorrupt => (
                "disk-damaged",
                Warning,
                "The node neither votes nor serves replicas.",
                "Check the disk and the kernel log. If the other nodes have quorum, move the data \
                 directory aside, start the node, and run `kingbus members rejoin` on it. Otherwise keep \
                 the directory, because it may hold the only copy.",
            ),
            Kind::DiskFull => (
                "disk-full",
                Critical,
                "The node cannot store new binlog.",
                "Free up disk space. Writing resumes automatically.",
            ),
            Kind::DiskNearlyFull => (
                "disk-nearly-full",
                Warning,
                "Ingest pauses when too few nodes have free space to form a quorum.",
                "Run `kingbus purge`, lower the limits with `kingbus retention set`, or add disk space.",
            ),
            Kind::SourceLost => (
                "source-lost",
                Critical,
                "Ingest has stopped, so replicas receive no new transactions. kingbus keeps trying to \
                 reconnect.",
                "Fix the reported error. If the source is dead, check `kingbus candidates` and run \
                 `kingbus switchover`. Without candidates, configure a new source with `kingbus source \
                 set`.",
            ),
            Kind::SourceRefused => (
                "source-refused",
                Critical,
                "Ingest has stopped, so replicas receive no new transactions. kingbus does not reconnect \
                 to this source.",
                "Use `kingbus source set` to configure a source that has every stored transaction.",
            ),
            Kind::SourcePaused => (
                "source-paused",
                Notice,
                "Replicas receive no new transactions, and the source must keep its binlog until \
                 replication resumes.",
                "Run `kingbus source resume`.",
            ),
            Kind::NoSource => (
                "no-source",
                Notice,
                "The cluster receives no binlog.",
                "Configure a source with `kingbus source set`.",
            ),
            Kind::NotServing => (
                "not-serving",
                Warning,
                "Replicas must connect to another node.",
                "Wait for the node to catch up. If it does not, check its server log and its network \
                 connection to the leader.",
            ),
            Kind::ErrantGtids => (
                "replica-ahead",
                Warning,
                "A client wrote to the replica, or the source lost these transactions. The replica cannot \
                 safely be promoted.",
                "Commit empty transactions with these GTIDs on the source, or rebuild the replica from a \
                 backup.",
            ),
            Kind::ReplicaDisconnected => (
                "replica-disconnected",
                Warning,
                "The replica receives no new transactions, and the binlog that it needs may be purged.",
                "Check `SHOW REPLICA STATUS` on the replica. If it was removed on purpose, run `kingbus \
                 replicas forget SERVER_ID`.",
            ),
            Kind::PurgeBlocked => (
                "purge-hindered",
                Warning,
                "Disk usage is growing. Binlog that a lagging reader or node needs is kept up to the grace \
                 limits, and then purged anyway.",
                "Let the reader or node named in the alert catch up, or stop it.",
            ),
            Kind::AmbiguousSetting => (
                "ambiguous-setting",
                Warning,
                "This retention limit is not enforced, so the disk may fill up.",
                "Run `kingbus check-config` on the node to see both interpretations. Write the one you \
                 mean, and reload the configuration with SIGHUP.",
            ),
            Kind::ClusterMismatch => (
                "stranger",
                Warning,
                "Messages between the two clusters are ignored, so their data cannot mix. The node does \
                 not take part in this cluster.",
                "Restart the node with `join = true` and an empty data directory, or remove it with \
                 `kingbus members remove`.",
            ),
            Kind::IdentityMismatch => (
                "impostor",
                Critical,
                "Its messages were discarded. Either a certificate was copied to another node, or the \
                 cluster secret is compromised.",
                "Identify the host. If it is not one of yours, rotate the cluster secret.",
            ),
            Kind::MalformedMessage => (
                "malformed-message",
                Critical,
                "The receiver's data is intact, but it cannot replicate past that message.",
                "Run `kingbus verify` on the sending node and check its memory. If it is the leader, stop \
                 it so that another node takes over.",
            ),
            Kind::OlderVersion => (
                "older-program",
                Notice,
                "Features of the newer version stay disabled until all nodes are upgraded.",
                "Complete the rolling upgrade.",
            ),
            Kind::SourceLag => (
                "source-behind",
                Warning,
                "The newest transactions exist only on the source, and are lost if it dies. Replicas lag \
                 as well.",
                "Check the network to the source and the nodes' disk latency. A quorum must write as fast \
                 as the source commits.",
            ),
            Kind::SourceDoesNotWait => (
                "source-does-not-wait",
                Warning,
                "Commits return before kingbus has stored them, so they can be lost if the source dies.",
                "Check `SHOW VARIABLES LIKE 'rpl_semi_sync%'` on the source. After a semi-sync timeout, \
                 MySQL replicates asynchronously until kingbus has caught up.",
            ),
            Kind::NotAMember => (
                "not-a-member",
                Warning,
                "The node receives no binlog and serves no replicas.",
                "If the node is new, add it with `kingbus members add`. If it was removed, stop it. It can \
                 be added again with a new node ID and an empty data directory.",
            ),
            Kind::FailoverBlocked => (
                "no-successor",
                Critical,
                "The source must be replaced, but the failover cannot start or complete, so applications \
                 may be unable to write. It continues as soon as the cause is fixed.",
                "Run `kingbus candidates` and fix the cause. To override a blocker or accept the loss of \
                 transactions, run `kingbus switchover --force`.",
            ),
            Kind::CandidateDiverged => (
                "candidate-diverged",
                Warning,
                "The candidate has transactions that are not in the stored binlog, because it was the \
                 source or a client wrote to it. It is never promoted automatically.",
                "Recover these transactions from its binlog if you need them. Then rebuild the server from \
                 a backup.",
            ),
            Kind::DuplicateNode => (
                "node-doubled",
                Critical,
                "The two processes have different data, so neither counts toward quorum until 10 s after \
                 one of them has stopped.",
                "Stop the duplicate. Restore a node from a copy of its disk only if the original is \
                 permanently gone.",
            ),
            Kind::DataCorrupt => (
                "data-damaged",
                Warning,
                "The node still votes, and serves everything except the corrupt range. It repairs the \
                 range from another node or from the archive.",
                "If the alert persists, start the nodes that are down or free up disk space. Replace the \
                 disk if corruption recurs.",
            ),
            Kind::DataLost => (
                "data-lost",
                Critical,
                "Neither a node nor the archive has an intact copy. Replicas that need this range get \
                 error 1236, and a new node cannot catch up past it.",
                "Restore the segment from a backup, or purge up to the next binlog file. Rebuild the \
                 replicas that are missing these transactions.",
            ),
            Kind::NoUsableCandidate => (
                "no-usable-candidate",
                Warning,
                "If the source fails now, no candidate replaces it.",
                "Run `kingbus candidates` and fix the blockers, or add a candidate with `kingbus \
                 candidates add`.",
            ),
            Kind::MultipleWritable => (
                "multiple-writable-servers",
                Critical,
                "Writes to a server other than the source are not replicated, and the servers diverge.",
                "Run `SET GLOBAL super_read_only = ON` on every server except the source. With `kingbus \
                 failover enable --promote`, kingbus does this itself.",
            ),
            Kind::NoWritable => (
                "no-writable-server",
                Critical,
                "Applications cannot write to the source.",
                "Make the source writable with `SET GLOBAL read_only = OFF`, or replace it with `kingbus \
                 switchover`.",
            ),
            Kind::SemiSyncLost => (
                "semi-sync-lost",
                Warning,
                "Commits no longer wait for a quorum, so a failover can lose acknowledged transactions.",
                "Load and enable the semi-sync plugin on the source. To replicate asynchronously from \
                 now on, run `kingbus source set` with `--no-semi-sync`.",
            ),
            Kind::HookFailed => (
                "hook-failed",
                Critical,
                "The operation is incomplete, and applications may still use the old source. The hook is \
                 retried.",
                "Fix the hook, or do its work by hand and run `kingbus failover skip-hook`.",
            ),
            Kind::SourceLeftGroup => (
                "source-left-group",
                Critical,
                "The source no longer receives the group's transactions, so replicas get nothing new.",
                "Run `START GROUP_REPLICATION` on it, or move to another member with `kingbus switchover`.",
            ),
            Kind::EventsDisabled => (
                "events-disabled",
                Warning,
                "MySQL disables replicated events, and they stay disabled after a promotion.",
                "Run `ALTER EVENT ... ENABLE` on the source for each event that should run, and `ALTER \
                 EVENT ... DISABLE` for the others.",
            ),
            Kind::ArchiveCorrupt => (
                "archive-corrupt",
                Warning,
                "A restore from the archive cannot get past this file. If the nodes still have it, the \
                 leader uploads it again and the alert clears.",
                "Run `kingbus verify` against the leader. If no node has the file, restore the object from \
                 the bucket's versions, or take a new backup and delete the file's remaining objects.",
            ),
            Kind::NotArchived => (
                "not-archived",
                Warning,
                "Unarchived binlog is not purged, so disk usage grows. Without `archive.required`, it is \
                 purged anyway at the grace limits, which leaves a gap in the archive.",
                "Fix the reported error. The upload is retried within a minute.",
            ),
        }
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
        assert_eq!(Kind::ArchiveCorrupt as usize + 1, Kind::ALL.len());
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
