//! Defines the status that a node reports to operators.

use std::collections::BTreeMap;

use kingbus_base::types::Coordinate;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

use super::abandonment::Abandonment;
use super::alert::AlertStatus;
use super::cdc::{QueryServerStatus, SinkStatus};
use super::failover::{self, FailoverStatus};
use super::failover_stats::FailoverStats;
use super::report::NodeReport;
use super::retention::Limits;
use super::schema::SchemaStatus;
use super::states::{Commits, DiskState, MemberRole, NodeRole, ReplicaState, SourceState};

/// The response of `GET /status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Status {
    /// This node's ID.
    pub node: u64,
    /// `leader`, `follower`, `candidate`, `learner`, `outside` (not yet or no longer a member) or
    /// `damaged` (out of the cluster until its disk is repaired).
    pub role: NodeRole,
    /// Node ID of the leader, if known.
    pub leader: Option<u64>,
    /// Raft term.
    pub term: u64,
    /// Index of the last entry known to be committed.
    pub commit: u64,
    /// Index of the last entry reflected in `executed`.
    pub applied: u64,
    /// Index of the last entry in this node's log.
    pub last: u64,
    /// Whether the node is serving replicas.
    pub serving: bool,
    /// Why the node is not serving replicas.
    pub not_serving_because: Option<String>,
    /// All GTIDs that the cluster has received, including purged ones.
    pub executed: GtidSet,
    /// The subset of `executed` that has been purged or was never stored.
    pub purged: GtidSet,
    /// Stored transactions that the source does not have. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub abandonments: Vec<Abandonment>,
    /// The stored transactions that a server was missing when another tool promoted it, by `HOST:PORT`.
    /// Absent if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub promoted_without: BTreeMap<String, GtidSet>,
    /// Whether a new source has yet to be checked for skipped transactions. Absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub source_unchecked: bool,
    /// The tables or transactions in which the source may differ from the former one. Absent if none do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_doubt: Option<String>,
    /// The UUID of each server that is known to differ from the source, by `HOST:PORT`. Absent if there are
    /// none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "schema", schemars(with = "BTreeMap<String, String>"))]
    pub differing_servers: BTreeMap<String, Uuid>,
    /// Sequence change number (SCN) of the last transaction.
    #[serde(default)]
    pub scn: Scn,
    /// SCN of the first retained transaction.
    #[serde(default)]
    pub first_scn: Scn,
    /// Index of the first retained entry.
    pub first: u64,
    /// Name of the first retained binlog file.
    pub first_file: Option<String>,
    /// Binlog file and position of the end of the stream.
    pub binlog: Coordinate,
    /// The position that clients are told instead, while a gap may follow the end of the stream.
    #[serde(skip)]
    pub resume_position: Option<u64>,
    /// The source's commit time of the latest transaction, in Unix microseconds. Null if none has
    /// arrived since this node started.
    #[serde(default)]
    pub last_commit_us: Option<u64>,
    /// Milliseconds since the latest transaction arrived.
    #[serde(default)]
    pub quiet_ms: u64,
    /// Status of the source.
    pub source: SourceStatus,
    /// `HOST:PORT` of the server that may take writes now. Null if there is none, or if this node
    /// has lost contact with the leader.
    #[serde(default)]
    pub writer: Option<String>,
    /// The lag of the candidates, and the failovers that this node has led.
    #[serde(default)]
    pub failover_stats: FailoverStats,
    /// Describes a recent cluster ID mismatch and how to fix it. This happens when one cluster is
    /// told to add a node that belongs to another.
    pub stranger: Option<String>,
    /// Describes an identity mismatch in the last few minutes: which peer claimed to be a different
    /// node, and the evidence.
    #[serde(default)]
    pub impostor: Option<String>,
    /// The cluster membership, as known to this node.
    pub members: Vec<MemberStatus>,
    /// Clients that are reading binlog from this node.
    pub replicas: Vec<ReplicaStatus>,
    /// Replicas that used to read from the cluster and are not connected to any node.
    #[serde(default)]
    pub disconnected_replicas: Vec<DisconnectedReplica>,
    /// Row change consumers that have reported their position.
    #[serde(default)]
    pub consumers: Vec<ConsumerStatus>,
    /// Status of column names and the schema history. Null until a source has been reached.
    #[serde(default)]
    pub schema: Option<SchemaStatus>,
    /// The server that snapshots and passed-through statements read from. Null if there is none.
    #[serde(default)]
    pub query_server: Option<QueryServerStatus>,
    /// The sinks.
    #[serde(default)]
    pub sinks: Vec<SinkStatus>,
    /// Status of this node's disk.
    pub disk: DiskStatus,
    /// The retention limits in effect.
    #[serde(default)]
    pub retention: Limits,
    /// Whether the retention limits are set cluster-wide. Otherwise, the leader uses its own
    /// configuration.
    #[serde(default)]
    pub retention_agreed: bool,
    /// Active alerts in the cluster, most severe first.
    #[serde(default, rename = "findings")]
    pub alerts: Vec<AlertStatus>,
    /// The latest health report of each member.
    #[serde(default)]
    pub nodes: Vec<NodeReport>,
    /// The cluster version.
    #[serde(default, rename = "speaks")]
    pub cluster_version: u8,
    /// The highest cluster version that this node's binary supports.
    #[serde(default, rename = "knows")]
    pub supported_version: u8,
}

impl Status {
    /// Whether this node leads, at a cluster version at which it can run.
    pub fn is_ready_leader(&self) -> bool {
        self.role == NodeRole::Leader && self.cluster_version >= Version::MINIMUM.0
    }

    /// Whether a member is unreachable, so that its latest report says nothing about the present.
    pub fn is_unreachable(&self, id: u64) -> bool {
        let mut alerts = self.alerts.iter();
        alerts.any(|alert| {
            alert.name == crate::alert::Kind::NodeUnreachable.name() && alert.node == Some(id)
        })
    }
}

/// Status of the source, as seen by this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SourceStatus {
    /// `none`, `connecting`, `streaming`, `stalled` (out of disk space or quota), `failed` (retried
    /// automatically), `paused` (by an operator) or `followed by the leader`.
    pub state: SourceState,
    /// Host name or IP address.
    pub host: Option<String>,
    /// TCP port.
    pub port: Option<u16>,
    /// The replication user.
    pub user: Option<String>,
    /// The source's version.
    pub version: Option<String>,
    /// Why the source is not streaming, and how to fix it.
    pub error: Option<String>,
    /// Whether the source is refused, so that it is not retried until an operator configures a
    /// source again.
    #[serde(default)]
    pub refused: bool,
    /// Whether the source treats this cluster as a semi-sync replica. `commits` shows whether it
    /// currently waits.
    pub semi_sync: bool,
    /// Whether the connection to the source is encrypted.
    #[serde(default)]
    pub encrypted: bool,
    /// Whether the source waited for an acknowledgement of its most recent transaction. Null if
    /// semi-sync is off or no transaction has been sent.
    #[serde(default)]
    pub waits: Option<bool>,
    /// Lag behind the source in milliseconds, or null if unknown.
    #[serde(default)]
    pub behind_ms: Option<u64>,
    /// Failover status. Present only on the leader.
    #[serde(default, rename = "succession", with = "failover::compatible")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<FailoverStatus>"))]
    pub failover_state: Option<FailoverStatus>,
    /// What commits on the source wait for: `quorum`, `asynchronous` (nothing), `other_replicas`,
    /// `blocked`, `may_be_blocked` or `unknown`.
    #[serde(default, with = "json_only")]
    #[cfg_attr(feature = "schema", schemars(with = "Commits"))]
    pub commits: Commits,
    /// Whether semi-sync was enabled on the source when kingbus last saw it. Null if unknown.
    #[serde(default, with = "json_only")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<bool>"))]
    pub semi_sync_enabled: Option<bool>,
    /// The cluster has everything that the source had committed this many milliseconds ago. Null if
    /// unknown.
    #[serde(default, with = "json_only")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<u64>"))]
    pub confirmed_ms: Option<u64>,
}

/// Omits a field from binary formats, where an older node could not skip it. A health report carries
/// such fields in its trailer.
pub(crate) mod json_only {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        match to.is_human_readable() {
            true => value.serialize(to),
            false => to.serialize_unit(),
        }
    }

    pub(crate) fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: Default + Deserialize<'de>,
        D: Deserializer<'de>,
    {
        match from.is_human_readable() {
            true => T::deserialize(from),
            false => Ok(T::default()),
        }
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberStatus {
    /// Node ID.
    pub node: u64,
    /// Address at which other nodes reach it.
    pub address: String,
    /// `voter`, `learner` or `leaving` (removed when the change in progress completes).
    pub role: MemberRole,
    /// Whether it was a voter before the membership change in progress.
    pub outgoing: bool,
    /// Whether it is a learner that the leader promotes once it has caught up.
    #[serde(default)]
    pub becomes_voter: bool,
    /// Lag in log entries. Present only on the leader.
    pub lacks: Option<u64>,
    /// The highest cluster version that its binary supports, once it has been seen.
    #[serde(default, rename = "knows")]
    pub supported_version: Option<u8>,
}

/// A client that is reading binlog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplicaStatus {
    /// User and address.
    pub client: String,
    /// The client's server ID.
    pub server_id: u32,
    /// The client's server UUID.
    pub uuid: Option<String>,
    /// `locating`, `streaming` or `waiting` (for new binlog from the source).
    pub state: ReplicaState,
    /// GTIDs that the client has and this node does not. Either they are errant, or this node is
    /// lagging.
    pub ahead: GtidSet,
    /// Index of the last entry sent.
    pub sent_index: u64,
    /// The position that it last acknowledged. Present only for semi-sync replicas.
    #[serde(default)]
    pub acknowledged: Option<Coordinate>,
}

/// A replica that is no longer connected to any node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DisconnectedReplica {
    /// The replica's server ID.
    pub server_id: u32,
    /// The replica's server UUID.
    pub uuid: String,
    /// User and address of its last connection.
    pub client: String,
    /// Its `report_host:report_port`, if this node has seen it set.
    #[serde(default)]
    pub name: Option<String>,
    /// ID of the node that it was last connected to.
    pub node: u64,
    /// Seconds since it was last seen.
    pub disconnected_s: u64,
    /// The oldest binlog file that it pins. Null if its position is unknown, so that it pins all files.
    #[serde(default)]
    pub pinned_file: Option<String>,
}

/// A row change consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ConsumerStatus {
    /// The consumer's name.
    pub name: String,
    /// SCN of the last transaction that it has consumed.
    pub scn: Scn,
    /// Lag in transactions.
    pub behind: u64,
    /// Seconds since it last reported its position, by this node's clock.
    pub silent_s: Option<u64>,
    /// Progress of its snapshot: `pending`, the table that is being read, `complete` or `cancelled`.
    /// Null if it has had none.
    #[serde(default)]
    pub snapshot: Option<String>,
}

/// Status of a node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DiskStatus {
    /// `ok`, `nearly full`, `full` or `damaged`.
    pub state: DiskState,
    /// The problem and how to fix it. If the state is `ok`, why the disk holds more binlog than the
    /// retention limits allow.
    pub error: Option<String>,
    /// The segment being written.
    pub segment: u64,
    /// Corrupt ranges of the log. The node still votes and serves the rest.
    #[serde(default, rename = "damage")]
    pub corruption: Vec<CorruptionStatus>,
    /// Number of repairs since the node started.
    #[serde(default)]
    pub repaired: u64,
    /// The most recently repaired range.
    #[serde(default)]
    pub last_repaired: Option<CorruptionStatus>,
    /// Progress of the scrub, which checks for corruption.
    #[serde(default)]
    pub scrub: ScrubStatus,
}

/// A corrupt range of a node's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "DamageStatus"))]
pub struct CorruptionStatus {
    /// The segment of the first corrupt record.
    pub segment: u64,
    /// Offset of that record.
    pub offset: u64,
    /// Description of the corruption.
    pub what: String,
    /// The first entry in or after the corrupt range.
    pub first: u64,
    /// The last affected entry.
    pub last: u64,
    /// The transactions that cannot be read.
    pub gtids: GtidSet,
    /// Whether all members and the archive have reported that they have no copy.
    pub lost: bool,
}

impl std::fmt::Display for CorruptionStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "segment {0} ({0:016x}.seg) at offset {1}, ",
            self.segment, self.offset
        )?;
        match self.first == self.last {
            true => write!(f, "entry {}: {}", self.first, self.what),
            false => write!(f, "entries {} to {}: {}", self.first, self.last, self.what),
        }
    }
}

/// Status of the scrub, which continuously verifies a node's whole log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ScrubStatus {
    /// Any corruption is detected within this many seconds.
    pub within_s: u64,
    /// Progress of the current pass, in percent.
    pub percent: u64,
    /// Number of completed passes.
    pub passes: u64,
    /// When the last pass completed, in Unix seconds.
    pub ended_unix_s: Option<u64>,
}
