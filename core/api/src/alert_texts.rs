//! Holds the name, the severity and the texts of each kind of alert.

use crate::alert::{Kind, Severity};

impl Kind {
    /// Returns the name, the severity, the impact and the recommended action.
    pub(crate) fn texts(self) -> (&'static str, Severity, &'static str, &'static str) {
        use Severity::{Critical, Notice, Warning};
        match self {
            Kind::NoLeader => (
                "no-leader",
                Critical,
                "Without a quorum, ingest has stopped and replicas are disconnected.",
                "Start the voters that are down. If they are running, the server log says why they cannot \
                 connect, such as a network fault or a wrong cluster.secret. Only if a quorum is \
                 permanently lost, run `kingbus recover` on a surviving node.",
            ),
            Kind::NodeUnreachable => (
                "node-unreachable",
                Warning,
                "The cluster has lost redundancy, and needs a quorum of voters to run.",
                "Check that the host and `kingbus serve` are running, and that the other nodes can reach \
                 its address. If it runs with an empty data directory, run `kingbus members rejoin` on it. \
                 If the node is permanently lost, replace it with `kingbus members replace`.",
            ),
            Kind::CommitsBlocked => (
                "commits-blocked",
                Critical,
                "Applications hang in COMMIT until the semi-sync timeout expires, unless another replica \
                 acknowledges.",
                "Fix the cause that this alert names. To let commits continue unprotected, run `SET GLOBAL \
                 rpl_semi_sync_source_enabled = OFF` on the source \
                 (`rpl_semi_sync_master_enabled` with the older plugin). A failover could lose those \
                 commits, as it could after a clean shutdown. So first run `kingbus failover disable`. \
                 If there is no quorum, wait instead until commits have hung for 60 s.",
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
            Kind::NoSpareConnection => (
                "no-spare-connection",
                Warning,
                "If this node becomes the leader while waiting commits keep new logins out of the source, \
                 it cannot acknowledge them.",
                "Fix the error that this alert names. Each voter keeps two idle connections to a semi-sync \
                 source, so the account must be able to log in from every node.",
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
                "Fix the reported error. If the source is dead and automatic failover is off, check \
                 `kingbus candidates` and run `kingbus switchover`. Without candidates, configure a new \
                 source with `kingbus source set`. To stop a source that is cut off, use SIGKILL or cut its \
                 power: a clean shutdown acknowledges the commits that wait for semi-sync.",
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
                "Ignore the GTIDs of a multi-source replica's other channels. Of the rest, the replica may \
                 have the only copy, so first read them from its binlog, \
                 and apply those that you need on the source. For the others, commit \
                 empty transactions with their GTIDs on the source, or reload the replica from a \
                 backup.",
            ),
            Kind::ReplicaDisconnected => (
                "replica-disconnected",
                Warning,
                "The replica receives no new transactions. The binlog that it needs is kept only within the \
                 grace limits.",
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
                "Only a 1.2 node raises this, and it will not start once it is upgraded. Run `kingbus \
                 check-config` there, write the value that you mean, and reload with SIGHUP.",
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
                "The peer's messages were discarded. Either a certificate was copied to another node, or \
                 the cluster secret is compromised.",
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
                "The upgrade cannot be finalized. A node that does not support the cluster version \
                 receives no binlog.",
                "Install the new release on those nodes. If the upgrade is then pending, run \
                 `kingbus upgrade finalize`.",
            ),
            Kind::UpgradePending => (
                "upgrade-pending",
                Notice,
                "The nodes can still be rolled back, but features that need the new cluster version are \
                 refused, and the next release cannot be installed.",
                "Run `kingbus upgrade finalize` once you no longer need a rollback.",
            ),
            Kind::ServerUnverified => (
                "server-unverified",
                Warning,
                "kingbus cannot tell this server from another one at its address. If it withholds the \
                 password from a server with another CA, that server counts as unreachable.",
                "If the server was rebuilt or replaced, run `kingbus source accept-ca`. If it sends no CA, \
                 configure one with --ssl-ca.",
            ),
            Kind::CertificateExpiring => (
                "certificate-expiring",
                Warning,
                "Once it has expired, kingbus cannot log in there. The next reconnection to the source then \
                 blocks semi-sync commits, and a candidate cannot be promoted.",
                "Renew the server's certificate, and run `ALTER INSTANCE RELOAD TLS` there, or `FLUSH SSL` \
                 on MariaDB. Replace a stored one with `kingbus source set` or `kingbus candidates add`.",
            ),
            Kind::PasswordExpiring => (
                "password-expiring",
                Warning,
                "Once it has expired, the next reconnection to the source blocks semi-sync commits.",
                "Change the password on the source, and run `kingbus source set --password-file FILE`. Or \
                 exempt the account with `ALTER USER ... PASSWORD EXPIRE NEVER`.",
            ),
            Kind::PromotedTooEarly => (
                "promoted-too-early",
                Critical,
                "Consumers and replicas of kingbus can have rows that this server does not. Unless it is \
                 the source, its writes are not stored.",
                "Do not erase the server. `kingbus source accept-loss HOST:PORT --dry-run` shows the \
                 tables of the missing transactions. Without --dry-run, it saves them to a file and \
                 continues without them. To apply them instead, see the guide for Orchestrator.",
            ),
            Kind::InsecureConfig => (
                "insecure-config",
                Warning,
                "A new node or stream would be refused with this configuration.",
                "Change the setting that the alert names, and reload the configuration.",
            ),
            Kind::SourceLag => (
                "source-behind",
                Warning,
                "The newest transactions exist only on the source, and are lost if it dies. Replicas lag \
                 as well.",
                "Check the network to the source and the nodes' disk latency. A quorum must write as fast \
                 as the source commits.",
            ),
            Kind::ReplicaIdConflict => (
                "replica-id-conflict",
                Critical,
                "With the source's `server_id`, a replica discards the source's transactions and shows no \
                 error or lag. With its `server_uuid`, a write on the replica takes a GTID of the source.",
                "Run `STOP REPLICA`, `SET PERSIST server_id` to an unused value, and `START REPLICA`; the \
                 replica then fetches what it discarded. For a new UUID, stop the server and delete its \
                 `auto.cnf`.",
            ),
            Kind::CandidateNotReplicating => (
                "candidate-not-replicating",
                Warning,
                "The candidate's data is getting stale, and a failover to it would take longer or be \
                 impossible.",
                "Fix any error that `SHOW REPLICA STATUS` shows on that server, and run `START REPLICA`. \
                 If that shows no channel, run `kingbus replicas attach HOST:PORT`. If it is no longer \
                 needed, run `kingbus candidates remove`.",
            ),
            Kind::CandidateLagging => (
                "candidate-lagging",
                Warning,
                "A failover to it blocks writes until it has applied its backlog.",
                "Check `SHOW REPLICA STATUS` on that server for a long transaction, a lock or an \
                 overloaded applier.",
            ),
            Kind::VotersMissing => (
                "voters-missing",
                Warning,
                "Acknowledged transactions have fewer copies than before, and quorum survives fewer \
                 failures.",
                "Add voters with `kingbus members add ID ADDRESS --voter`, or promote learners with \
                 `kingbus members promote`. To keep the smaller cluster, run `kingbus members expect \
                 COUNT`.",
            ),
            Kind::ConfigMismatch => (
                "config-mismatch",
                Warning,
                "The leader's settings apply, so archiving, hooks or retention change with the next \
                 election.",
                "Give these keys the same values on every node, including learners, and reload each \
                 node with SIGHUP.",
            ),
            Kind::RepeatedPanics => (
                "repeated-panics",
                Warning,
                "The node keeps running, but the affected task may not get its work done.",
                "This is a bug in kingbus. Report the panic and its backtrace from that node's server \
                 log. Restarting the node or running `kingbus leader transfer` may work around it.",
            ),
            Kind::SourceMisconfigured => (
                "source-misconfigured",
                Warning,
                "Replication works, but without all of its guarantees.",
                "Run `kingbus doctor`, which checks the source's settings and shows how to \
                 correct them.",
            ),
            Kind::SourceDoesNotWait => (
                "source-does-not-wait",
                Warning,
                "Commits return before kingbus has stored them, so they can be lost if the source dies.",
                "Run `kingbus source enable-semi-sync` if semi-sync is off, or `kingbus source set \
                 --semi-sync=false` if that is intended. After a semi-sync timeout, \
                 MySQL replicates asynchronously until kingbus has caught up. The alert clears \
                 with the next commit that waits. If another tool relies on a semi-sync standby for \
                 its failover, kingbus must not acknowledge.",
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
                 may be unable to write. An automatic failover continues once the cause is fixed.",
                "Fix the reported cause, starting with any failed hook. `kingbus candidates` lists all \
                 blockers. `kingbus switchover --dry-run` shows what a manual switchover would risk.",
            ),
            Kind::CandidateIncomplete => (
                "candidate-incomplete",
                Warning,
                "The candidate may not have the source's data, so it is not promoted.",
                "Run `kingbus replicas rebuild HOST:PORT`. If its address is wrong, run `kingbus candidates \
                 remove`.",
            ),
            Kind::SourceDiffers => (
                "source-differs",
                Warning,
                "The former source may have the only correct copy of those rows.",
                "Unless it replicates from kingbus, run `kingbus replicas attach HOST:PORT` for it. List the \
                 rows with `kingbus replicas compare HOST:PORT`, repair the source with sql_log_bin = 0, and \
                 compare again before any rebuild. Then take a backup: older ones can have wrong rows.",
            ),
            Kind::CandidateDiffers => (
                "candidate-differs",
                Warning,
                "A failover to it would change or lose rows, so it is not promoted, read from or backed up.",
                "Run `kingbus replicas rebuild HOST:PORT`. If you repair the rows yourself, run `kingbus \
                 replicas compare HOST:PORT` afterwards.",
            ),
            Kind::CandidateDiverged => (
                "candidate-diverged",
                Warning,
                "The candidate has transactions that are not in the stored binlog, because it was the \
                 source or a client wrote to it. It is never promoted automatically.",
                "Run `kingbus replicas rebuild HOST:PORT`, which first saves these transactions to a file. \
                 Do not reapply commits that a fence held back, because their clients may have retried them.",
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
                "Run `kingbus candidates` to see all blockers, or add a candidate with `kingbus \
                 candidates add`.",
            ),
            Kind::MultipleWritable => (
                "multiple-writable-servers",
                Critical,
                "Writes to a server other than the source are not replicated, and the servers diverge.",
                "Run `SET GLOBAL super_read_only = ON` (MariaDB: `read_only`) on every server except the \
                 source, unless this alert says otherwise. With `kingbus failover enable --promote`, kingbus \
                 does this itself, unless the server is unrelated or being reloaded. For a reload, run \
                 `kingbus candidates maintenance` instead. If commits wait for semi-sync there, stop the \
                 server with SIGKILL: a clean shutdown would acknowledge them.",
            ),
            Kind::NoWritable => (
                "no-writable-server",
                Critical,
                "Applications cannot write to the source.",
                "If a switchover is in progress, let it finish. If applications write to another server, \
                 configure that one with `kingbus source set`. Only if the source has its data and no other \
                 server is writable, run `SET GLOBAL read_only = OFF` on it. If commits hang, end the \
                 session that holds a lock or free up the disk. To replace the source, run `kingbus \
                 switchover`.",
            ),
            Kind::SemiSyncLost => (
                "semi-sync-lost",
                Warning,
                "Commits no longer wait for a quorum, so a failover can lose acknowledged transactions.",
                "Load and enable the semi-sync plugin on the source. To replicate asynchronously from \
                 now on, run `kingbus source set` with `--semi-sync=false`.",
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
                "MySQL disables replicated events, so their jobs have not run since the promotion.",
                "Run the statements in this alert on the source. They keep each event's definer. For an \
                 event that should not run, write DISABLE instead of ENABLE.",
            ),
            Kind::ArchiveCorrupt => (
                "archive-corrupt",
                Warning,
                "A restore from the archive cannot get past this file. If the nodes still have it, the \
                 leader uploads it again and the alert clears.",
                "Run `kingbus verify` against the leader. If no node has the file, restore the object from \
                 the bucket's versions and run it again, or take a new backup and delete the file's \
                 remaining objects.",
            ),
            Kind::RecoveryGap => (
                "recovery-gap",
                Warning,
                "A restore may not reach the latest transactions.",
                "Run `kingbus backups create`. `kingbus backups list` shows which older backups are usable.",
            ),
            Kind::SchemaHistoryFilling => (
                "schema-history-filling",
                Warning,
                "At the limit, changes can lose their column names, and rules stop following old copies.",
                "If an upgrade is pending, run `kingbus upgrade finalize`. Otherwise shorten the retention: \
                 dropped tables are kept until their binlog is purged.",
            ),
            Kind::ExpiryBlocked => (
                "expiry-blocked",
                Warning,
                "The archive grows until a newer backup replaces that one.",
                "Run `kingbus backups create`, or `kingbus backups drill` if the newest one has a caveat. \
                 To give up the old one, run `kingbus backups remove NAME`.",
            ),
            Kind::BackupOverdue => (
                "backup-overdue",
                Warning,
                "A restore has more binlog to apply, or no backup to start from.",
                "Check the job that runs `kingbus backups create`.",
            ),
            Kind::DrillOverdue => (
                "drill-overdue",
                Warning,
                "Nothing has shown recently that the backups can be restored.",
                "Run `kingbus backups drill` with an empty server.",
            ),
            Kind::DrillFailed => (
                "drill-failed",
                Warning,
                "A restore from that backup may fail, or end with other rows than the source has.",
                "Correct the cause, or take a new backup. Then run `kingbus backups drill` with an empty \
                 server.",
            ),
            Kind::QueryServerUnhealthy => (
                "query-server-unhealthy",
                Warning,
                "Snapshots wait or fail, and passed-through statements fail or return stale rows.",
                "Fix that server, or choose another one with `kingbus query-server set`.",
            ),
            Kind::SinkStalled => (
                "sink-stalled",
                Warning,
                "Delivery is retried. The binlog that the sink needs is retained up to the grace limits.",
                "Fix the reported cause, or change the settings with `kingbus sinks set`.",
            ),
            Kind::SinkStopped => (
                "sink-stopped",
                Warning,
                "Nothing is delivered. The binlog that the sink needs is retained up to the grace limits.",
                "Fix the reported cause, and run `kingbus sinks resume`.",
            ),
            Kind::SinkStale => (
                "sink-stale",
                Warning,
                "The destination's rows may differ from the source's, although that does not stop delivery.",
                "`kingbus sinks show NAME` lists the tables, and says how to repair them.",
            ),
            Kind::SinkSnapshotStalled => (
                "sink-snapshot-stalled",
                Warning,
                "Changes are still delivered, but existing rows are not. The snapshot is retried.",
                "Fix the reported cause, or run `kingbus consumers snapshot NAME --cancel`.",
            ),
            Kind::SinkUnfenced => (
                "sink-unfenced",
                Warning,
                "Changes are still delivered, but a delayed request can leave a key with an older value.",
                "Fix the reported cause, or accept the risk with `kingbus sinks set NAME --fencing=false`.",
            ),
            Kind::SinkDeadLetters => (
                "sink-dead-letters",
                Warning,
                "Kafka has rejected records, so they are missing from their topics.",
                "Read the dead-letter topic, fix the cause, and run `kingbus sinks ack NAME --dead-letters`.",
            ),
            Kind::CdcUnsafe => (
                "cdc-unsafe",
                Warning,
                "A copy may be wrong or may get hidden data, although that does not stop delivery.",
                "Change the setting that the alert names. `kingbus doctor` lists all of a sink's problems.",
            ),
            Kind::OverQuota => (
                "over-quota",
                Critical,
                "The stream's ingest has stalled, which blocks semi-sync commits on its source.",
                "Purge binlog, lower the retention, or raise the quota with `kingbus streams set`.",
            ),
            Kind::QuotaNearlyFull => (
                "quota-nearly-full",
                Warning,
                "At 90% of the quota, lagging readers lose their grace. At 100%, ingest stalls and \
                 semi-sync commits block.",
                "Lower the retention with `kingbus retention set`, or raise the quota with `kingbus \
                 streams set`.",
            ),
            Kind::SingleCopy => (
                "single-copy",
                Notice,
                "The stream stops while that node is down, and is lost with its disk.",
                "Run `kingbus streams move STREAM --copies 3`.",
            ),
            Kind::AddressMismatch => (
                "address-mismatch",
                Warning,
                "The other nodes reach it only through a fallback address, which they may not know \
                 after a restart.",
                "If the stored address is wrong, correct it with `kingbus members update`. Otherwise, \
                 put it in the node's own cluster.nodes and restart the node.",
            ),
            Kind::StreamFailed => (
                "stream-failed",
                Warning,
                "The stream, or its own port, is unavailable on this node. Other streams are not affected.",
                "Fix the reported cause; the node keeps retrying. If the copy is corrupt, run `kingbus \
                 streams rebuild STREAM --node ID`. If the port is in use, choose another with `kingbus \
                 streams set`.",
            ),
            Kind::SlowLink => (
                "slow-link",
                Warning,
                "Binlog crosses this link slowly. Semi-sync commits are slow if the quorum \
                 depends on it, and otherwise the receiving node lags.",
                "Check the link's bandwidth, and what else uses it: replicas, consumers, a \
                 joining node or the archive.",
            ),
            Kind::QuorumInOneZone => (
                "quorum-in-one-zone",
                Warning,
                "The loss of that zone stops the stream, and can lose acknowledged transactions.",
                "Add nodes in three zones, and run `kingbus streams move`. For the stream `default`, change \
                 the voters with `kingbus members`.",
            ),
            Kind::SourceShared => (
                "source-shared",
                Critical,
                "Either stream can acknowledge a commit, so a failover in the other one can lose it.",
                "Run `kingbus source unset` for one of the streams.",
            ),
            Kind::NotArchived => (
                "not-archived",
                Warning,
                "Unarchived binlog is not purged, so disk usage grows. Without `archive.required`, it is \
                 purged once disk space runs out, which leaves a gap in the archive.",
                "Fix the reported error. The upload is retried within a minute.",
            ),
            Kind::ArchiveGap => (
                "archive-gap",
                Warning,
                "A backup from before the gap cannot be rolled forward past it, and a replica that needs \
                 that binlog has to be rebuilt.",
                "Make sure that archiving works again, take a new backup, and run `kingbus archive \
                 acknowledge-gap`.",
            ),
            Kind::DiskFilling => (
                "disk-filling",
                Warning,
                "When the disks are full, ingest stops and semi-sync commits on the source block.",
                "Run `kingbus retention set --free 10%`, or add disk space.",
            ),
        }
    }
}
