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
            | Kind::ReplicaDisconnected
            | Kind::NoUsableCandidate
            | Kind::MultipleWritable
            | Kind::NoWritable
            | Kind::SemiSyncLost
            | Kind::HookFailed
            | Kind::SourceLeftGroup
            | Kind::CommitsBlocked
            | Kind::StoodDown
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
    pub const ALL: [Kind; 36] = [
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
                "Start the voters that are down, or repair the network between them. If most of them are \
                 lost for good, continue from a surviving node with `kingbus recover`.",
            ),
            Kind::NodeUnreachable => (
                "node-unreachable",
                Warning,
                "The cluster has less redundancy. It stops when it no longer has a quorum of voters.",
                "Check that the machine and `kingbus serve` are running, and that the other nodes can \
                 reach its address. Replace a node that does not come back.",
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
            Kind::DiskCorrupt => (
                "disk-damaged",
                Warning,
                "The node neither votes nor serves replicas.",
                "Look at the disk and at the log of the machine. If the other nodes are a majority, move the \
                 data folder aside, start the node, and run `kingbus members rejoin` there. Otherwise keep \
                 the folder: it may have the only copy.",
            ),
            Kind::DiskFull => (
                "disk-full",
                Critical,
                "The node writes nothing.",
                "Make room: writing goes on by itself.",
            ),
            Kind::DiskNearlyFull => (
                "disk-nearly-full",
                Warning,
                "Where a majority of the nodes has no more room, binlog waits at the source.",
                "Purge old binlog, keep less of it (`kingbus retention`), or make room.",
            ),
            Kind::SourceLost => (
                "source-lost",
                Critical,
                "Replicas get nothing new. Binlog waits at the source, which is tried again by itself.",
                "Fix the reported error. If the source is dead, check `kingbus source candidates` and \
                 run `kingbus source switch`. Without candidates, configure a new source with `kingbus \
                 source set`.",
            ),
            Kind::SourceRefused => (
                "source-refused",
                Critical,
                "Replicas get nothing new, and the source is not tried again.",
                "Name a source that has all transactions of the store with `kingbus source set`.",
            ),
            Kind::SourcePaused => (
                "source-paused",
                Notice,
                "Replicas get nothing new. Binlog waits at the source.",
                "`kingbus source resume` goes on.",
            ),
            Kind::NoSource => (
                "no-source",
                Notice,
                "There is no binlog to come.",
                "Name a source with `kingbus source set`.",
            ),
            Kind::NotServing => (
                "not-serving",
                Warning,
                "Replicas of this node go to other nodes.",
                "Wait while it catches up. If it does not, look at its log and at its way to the leader.",
            ),
            Kind::ErrantGtids => (
                "replica-ahead",
                Warning,
                "Somebody wrote on the replica, or the source lost these transactions. The replica can not \
                 become a source for others.",
                "Commit empty transactions with these GTIDs on the source, or give the replica a new copy of \
                 the data.",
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
                "The disks fill. What a replica or a node still needs stays for a while; then it goes, too.",
                "Look at the replica or the node that the text names: let it catch up, or stop it.",
            ),
            Kind::AmbiguousSetting => (
                "ambiguous-setting",
                Warning,
                "The node deletes no binlog by this value, so its disk may fill up.",
                "Run `kingbus check-config` on the node to see both readings. Write the one you mean, and \
                 reload the configuration with SIGHUP.",
            ),
            Kind::ClusterMismatch => (
                "stranger",
                Warning,
                "The two clusters do not mix, and the node that was meant is missing.",
                "Remove the node where it was added, or start it again with `join = true` and an empty data \
                 folder.",
            ),
            Kind::IdentityMismatch => (
                "impostor",
                Critical,
                "Nothing that it said was heard. Either a certificate was copied to another node, or \
                 somebody knows the cluster's secret.",
                "Look which machine it is. If you do not know it, change the secret.",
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
                "What is new is not used before all members can read it.",
                "Install the same version on all nodes, one after the other.",
            ),
            Kind::SourceLag => (
                "source-behind",
                Warning,
                "What the source committed meanwhile is there alone, and lost with it if it dies. Replicas \
                 get it later.",
                "Look at the way to the source, and how long the disks of the nodes take: a majority must \
                 write as fast as the source commits.",
            ),
            Kind::SourceDoesNotWait => (
                "source-does-not-wait",
                Warning,
                "Clients are told of a commit before the store has it. It is lost if the source dies at that \
                 moment.",
                "Check `SHOW VARIABLES LIKE 'rpl_semi_sync%'` on the source. After a timeout it stops \
                 waiting, and starts again when kingbus has caught up.",
            ),
            Kind::NotAMember => (
                "not-a-member",
                Warning,
                "The node gets nothing, and serves no replicas.",
                "Add a new node with `kingbus members add`. Stop one that was removed: it can come back \
                 under a new number, with an empty data folder.",
            ),
            Kind::FailoverBlocked => (
                "no-successor",
                Critical,
                "The source must be replaced, but the failover cannot start or complete, so applications \
                 may be unable to write. It continues as soon as the cause is fixed.",
                "Run `kingbus source candidates` and fix the cause. To override a blocker or accept the \
                 loss of transactions, run `kingbus source switch --force`.",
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
                "Only one of the two may have what it acknowledged. So the others count neither of them, for \
                 commits or for votes, until 10 s after one has stopped.",
                "Stop the one that you did not mean to run. A node is restored from a copy of its disk only \
                 while the original is gone for good.",
            ),
            Kind::DataCorrupt => (
                "data-damaged",
                Warning,
                "The node votes, and serves all but this part. It repairs the part from another node or from \
                 the archive.",
                "If this lasts, start the nodes that are down, or make room. Replace a disk that does it \
                 again.",
            ),
            Kind::DataLost => (
                "data-lost",
                Critical,
                "No node and no archive has this part. A replica that needs it gets error 1236, and a new \
                 node does not get past it.",
                "Put back a copy of the segment, or purge up to the next binlog file. Make anew the replicas \
                 that lack these transactions.",
            ),
            Kind::NoUsableCandidate => (
                "no-usable-candidate",
                Warning,
                "If the source fails now, no candidate replaces it.",
                "Run `kingbus source candidates` and fix the blockers, or add a candidate with `kingbus \
                 source add`.",
            ),
            Kind::MultipleWritable => (
                "multiple-writable-servers",
                Critical,
                "Writes to a server other than the source are not replicated, and the servers diverge.",
                "Run `SET GLOBAL super_read_only = ON` on every server except the source. With `kingbus \
                 source failover --promote`, kingbus does this itself.",
            ),
            Kind::NoWritable => (
                "no-writable-server",
                Critical,
                "Applications cannot write to the source.",
                "Make the source writable with `SET GLOBAL read_only = OFF`, or replace it with \
                 `kingbus source switch`.",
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
                "Fix the hook, or do its work by hand and run `kingbus source skip-hook`.",
            ),
            Kind::SourceLeftGroup => (
                "source-left-group",
                Critical,
                "The source no longer receives the group's transactions, so replicas get nothing new.",
                "Run `START GROUP_REPLICATION` on it, or move to another member with `kingbus source \
                 switch`.",
            ),
            Kind::EventsDisabled => (
                "events-disabled",
                Warning,
                "MySQL disables replicated events, and they stay disabled after a promotion.",
                "Run `ALTER EVENT ... ENABLE` on the source for each event that should run, and `ALTER \
                 EVENT ... DISABLE` for the others.",
            ),
            Kind::NotArchived => (
                "not-archived",
                Warning,
                "Binlog is kept for the archive, and the disks fill. Without `archive.required`, it is \
                 purged after a while all the same, and the archive has a gap.",
                "Mend what the text says. It is tried again within a minute.",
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
        assert_eq!(Kind::StoodDown as usize + 1, Kind::ALL.len());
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
