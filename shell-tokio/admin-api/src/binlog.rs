//! Defines the requests and responses for the stored binlog, its readers and its retention.

use std::ops::Not;

use kingbus_api::report::ReplicaReport;
use kingbus_api::retention::{GRACE_BYTES_DEFAULT, GRACE_SECONDS_DEFAULT, Limits};
use kingbus_api::search::FoundTransaction;
use kingbus_api::status::Status;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_binlog::scn::Scn;
use kingbus_platform::os::timestamp;
use serde::{Deserialize, Serialize};

use crate::backups::{BackupStatus, DrillStatus, RecoveryWindow};

/// A stored binlog file.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Binlog {
    /// File name.
    pub name: String,
    /// Bytes stored so far.
    pub bytes: u64,
    /// Commit time of the file's last transaction, in UTC. None: unknown.
    pub last_commit: Option<String>,
    /// GTIDs in this file.
    pub gtids: GtidSet,
}

/// Query parameters of `GET /v1/transaction`. Exactly one is required.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    /// The transaction with this GTID.
    pub gtid: Option<String>,
    /// The first transaction committed at or after this time.
    pub time: Option<String>,
    /// The transaction with this sequence change number.
    pub scn: Option<u64>,
    /// The transaction at this position: a GTID, an SCN, a time, `FILE:OFFSET`, `earliest` or `latest`.
    pub at: Option<String>,
}

/// The location of a transaction.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Place {
    /// Sequence change number, as used by `GET /v1/changes`.
    #[serde(default)]
    pub scn: Scn,
    /// The transaction's GTID.
    pub gtid: Gtid,
    /// Binlog file name.
    pub file: String,
    /// Start position in that file.
    pub position: u64,
    /// Size in bytes.
    pub bytes: u64,
    /// Commit time on the source, in UTC.
    pub committed: String,
    /// Whether the search was by time and nothing older than that time is stored.
    pub is_first: bool,
    /// ID of the server on which it originated.
    #[serde(default)]
    pub server_id: u32,
    /// If the search was by time and commit times are out of order: the last transaction after this
    /// one that has an earlier time.
    #[serde(default)]
    pub last_earlier: Option<Gtid>,
}

impl From<FoundTransaction> for Place {
    fn from(found: FoundTransaction) -> Place {
        Place {
            scn: found.scn,
            gtid: found.gtid,
            file: found.file,
            position: found.position,
            bytes: found.bytes,
            committed: timestamp::text(found.committed_us),
            is_first: found.is_first,
            server_id: found.server_id,
            last_earlier: None,
        }
    }
}

/// Query parameters of `GET /v1/restore-point`. Exactly one is required.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct WantedPoint {
    /// The first transaction to leave out: a GTID, an SCN, a time or `FILE:OFFSET`.
    pub before: Option<String>,
    /// The last transaction to apply: a GTID, an SCN or `latest`.
    pub through: Option<String>,
}

/// A point between two transactions.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RestorePoint {
    /// The `gtid_executed` of a server at this point.
    pub executed: GtidSet,
    /// The last transaction before it. Null if that is no longer available.
    pub last: Option<Place>,
    /// The first transaction after it. Null for `through`, and at the end of the binlog.
    pub next: Option<Place>,
    /// This node's MySQL port.
    pub port: u16,
    /// The name of its replication account.
    pub user: String,
}

/// The state of the archive as last seen by this node.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ArchiveStatus {
    /// The archive's URL. None: no archive is configured on this node.
    pub url: Option<String>,
    /// Whether this node reaches the storage through `archive.endpoint`.
    #[serde(default)]
    pub has_endpoint: bool,
    /// Number of archived closed files. None: the archive has not been listed yet.
    pub files: Option<usize>,
    /// How long ago this node listed all objects. An old one may have been deleted since.
    #[serde(default)]
    pub full_listing_age_seconds: Option<u64>,
    /// The total uncompressed size of the closed files.
    pub bytes: u64,
    /// The oldest archived file.
    pub first_file: Option<String>,
    /// The newest archived file.
    pub last_file: Option<String>,
    /// Number of closed files not yet archived. The `not-archived` alert gives the reason.
    pub waiting: usize,
    /// The oldest file waiting to be archived.
    pub first_waiting: Option<String>,
    /// Time of that file's last commit, in UTC.
    pub waiting_since: Option<String>,
    /// Gaps, lost or corrupt objects, unreadable manifests and mixed histories.
    pub flaws: Vec<String>,
    /// What can be restored from the archive alone. None: nothing yet.
    #[serde(default)]
    pub recoverable: Option<RecoverableRange>,
    /// Number of transactions not yet archived. None: the archive has not been listed yet.
    #[serde(default)]
    pub lag_transactions: Option<u64>,
    /// How long the oldest of them has been waiting.
    #[serde(default)]
    pub lag_seconds: u64,
    /// The times to which a server can be restored. None: no backup is usable.
    #[serde(default)]
    pub recovery_window: Option<RecoveryWindow>,
    /// The base backups, oldest first.
    #[serde(default)]
    pub backups: Vec<BackupStatus>,
    /// The last drill of any backup.
    #[serde(default)]
    pub last_drill: Option<DrillStatus>,
}

/// The newest run of archived binlog without a gap or known corruption, including the archived part of
/// the open file.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RecoverableRange {
    /// Its first file.
    pub first_file: String,
    /// Its last file.
    pub last_file: String,
    /// Time of its first commit, in UTC.
    pub first_commit: Option<String>,
    /// Time of its last commit, in UTC.
    pub last_commit: Option<String>,
    /// GTIDs before it, which a backup must contain.
    pub before: GtidSet,
    /// GTIDs in it.
    pub gtids: GtidSet,
}

/// Query parameters of `GET /v1/archive/files`.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct WantedFiles {
    /// Return only this many of the newest files. They come from the node's latest listing. Without it,
    /// or with 0, the node first lists the whole archive.
    pub newest: Option<usize>,
    /// Shorten `before` where possible, by leaving out the GTIDs that the previous file has there.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[cfg_attr(feature = "schema", schemars(!skip_serializing_if))]
    pub relative: bool,
}

/// A binlog file in the archive.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ArchivedFile {
    /// File name.
    pub name: String,
    /// Size in bytes.
    pub bytes: u64,
    /// SHA-256 of the file.
    pub sha256: String,
    /// Commit time of the file's last transaction, in UTC.
    pub last_commit: Option<String>,
    /// GTIDs executed before this file.
    pub before: GtidSet,
    /// Whether the previous file's `before` has to be added to this one's. Only on request.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub relative: bool,
    /// GTIDs in this file.
    pub gtids: GtidSet,
    /// GTIDs after this file that are missing from both the archive and the nodes.
    pub gap: GtidSet,
    /// Whether one of its objects is missing or corrupt.
    #[serde(default)]
    pub corrupt: bool,
}

/// A client that reads binlog from one of the nodes.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Replica {
    /// ID of the node that serves the client.
    pub node: u64,
    /// That node's report on the client.
    #[serde(flatten)]
    pub report: ReplicaReport,
}

/// Lists the clients of all nodes.
pub fn all_replicas(status: &Status) -> Vec<Replica> {
    let nodes = status.nodes.iter().filter_map(|node| {
        let report = node
            .report
            .as_ref()
            .filter(|_| !status.is_unreachable(node.node))?;
        Some((node.node, &report.replicas))
    });
    let each = nodes.flat_map(|(node, replicas)| {
        replicas
            .iter()
            .cloned()
            .map(move |report| Replica { node, report })
    });
    each.collect()
}

/// Body of `PUT /v1/retention`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct NewRetention {
    /// Minimum bytes of log to retain; older files are purged. None: no size limit.
    pub bytes: Option<u64>,
    /// Seconds to retain a file after it is closed. None: forever.
    pub seconds: Option<u64>,
    /// Bytes to keep free on each node's disk, by purging the oldest files.
    pub free_bytes: Option<u64>,
    /// Extra bytes retained for a lagging replica or node. None: 16 GiB.
    pub held_bytes: Option<u64>,
    /// Extra seconds that a file is retained for a lagging replica or node. None: one day.
    pub held_seconds: Option<u64>,
}

impl From<NewRetention> for Limits {
    fn from(new: NewRetention) -> Limits {
        Limits {
            bytes: new.bytes,
            seconds: new.seconds,
            free_bytes: new.free_bytes,
            held_bytes: new.held_bytes.unwrap_or(GRACE_BYTES_DEFAULT),
            held_seconds: new.held_seconds.unwrap_or(GRACE_SECONDS_DEFAULT),
        }
    }
}

/// Body of `POST /purge`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewPurge {
    /// Purge everything before this binlog file.
    pub to: String,
}
