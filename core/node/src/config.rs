//! Defines a node's configuration, timeouts and limits.

use kingbus_api::retention::Limits;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_failover::{HookOptions, LoginRules};
use kingbus_log::Layout;
use kingbus_log::members::Members;
use serde::{Deserialize, Serialize};

use super::members::rejoin::REJOIN_STEP;
use crate::protection::Protection;

/// Settings of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// This node's ID.
    pub id: NodeId,
    /// The initial membership, used until the log contains one. It must be the same on all initial
    /// members. Empty on a node that joins an existing cluster, which learns the membership from
    /// the log.
    pub members: Members,
    /// The cluster's UUID, which is also the server UUID that replicas see.
    pub cluster: Uuid,
    /// The server id that replicas see.
    pub server_id: u32,
    /// Seed for the randomized election timeouts.
    pub seed: u64,
    /// A random value drawn at each start. It marks everything written from then on, and becomes
    /// the disk ID if the disk has no log yet.
    pub opening: u32,
    /// Length of a new segment file, in bytes.
    pub segment_bytes: u64,
    /// Bodies of at least this many bytes start on a block boundary of the segment file, so that
    /// they can be written without being copied.
    pub long_body_bytes: usize,
    /// Bytes of log between two checkpoints of the index.
    pub checkpoint_bytes: u64,
    /// Number of applied entries whose metadata stays in memory, for followers and replicas with
    /// little lag.
    pub recent_rows_max: usize,
    /// Retention limits for automatic purging, used unless cluster-wide limits are set.
    pub limits: Limits,
    /// Operator-configured options of this node.
    pub options: NodeOptions,
    /// The highest supported version. This is the binary's latest version, except in upgrade tests.
    pub supported_version: Version,
    /// A named stream takes its cluster version from the default stream.
    pub is_named_stream: bool,
    /// When this node first ran with a binary that supports more than the cluster version, in Unix seconds.
    pub upgraded_unix_s: Option<u64>,
}

impl Config {
    /// Returns the segment layout.
    pub(crate) fn layout(&self) -> Layout {
        Layout {
            cluster: self.cluster,
            segment_bytes: self.segment_bytes,
            long_body_bytes: self.long_body_bytes,
        }
    }
}

/// Per-node options that operators can configure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeOptions {
    /// Whether the node keeps serving the binlog it has to replicas while no leader is known.
    pub serves_alone: bool,
    /// Total rate limit, in bytes per second, for learners that are far behind.
    pub learner_bytes_s: u64,
    /// Whether an archive is configured, so that the shell verifies it before each purge.
    #[serde(default)]
    pub has_archive: bool,
    /// Whether binlog is retained until it is archived, regardless of the retention limits.
    pub requires_archive: bool,
    /// Scrub period in seconds: any corruption is detected within this time.
    pub scrub_s: u64,
    /// Whether this node rejoins automatically after its disk is replaced.
    pub rejoins: bool,
    /// The amount added to the node ID on rejoining: [`REJOIN_STEP`], except in the simulator.
    pub rejoin_step: u64,
    /// The failover steps that hooks take over.
    pub hooks: HookOptions,
    /// What a candidate needs to replicate from this node.
    pub logins: LoginRules,
    /// The CRC32C of the peer address that this node advertises.
    #[serde(default)]
    pub address_crc: Option<u32>,
    /// `None` in a named stream, which leaves the comparison of the nodes to the default one.
    pub shared: Option<SharedSettings>,
    #[serde(default)]
    pub protection: Protection,
}

/// The shell's settings that must be the same on all nodes. A hook may name its own host, so only its
/// presence matters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedSettings {
    pub archive_url_crc: Option<u32>,
    /// The CRC32C of the fingerprint of the key that encrypts.
    pub archive_key_crc: Option<u32>,
    pub archive_keep_s: Option<u64>,
    pub has_hook_command: bool,
    pub has_hook_url: bool,
}

impl Default for NodeOptions {
    fn default() -> NodeOptions {
        NodeOptions {
            serves_alone: false,
            learner_bytes_s: LEARNER_BYTES_S_DEFAULT,
            has_archive: false,
            requires_archive: false,
            scrub_s: SCRUB_S_DEFAULT,
            rejoins: false,
            rejoin_step: REJOIN_STEP,
            hooks: HookOptions::default(),
            logins: LoginRules::default(),
            address_crc: None,
            shared: None,
            protection: Protection::default(),
        }
    }
}

/// Default rate limit, in bytes per second, for learners that are far behind. A disk or network
/// sized for binlog has this much headroom.
pub const LEARNER_BYTES_S_DEFAULT: u64 = 100 << 20;

/// The longest `SOURCE_PASSWORD` that a MySQL replica accepts.
pub const REPLICA_PASSWORD_BYTES_MAX: usize = 32;

/// Default scrub period in seconds.
pub const SCRUB_S_DEFAULT: u64 = 14 * 86_400;

/// Default number of log bytes between two index checkpoints.
pub const CHECKPOINT_BYTES_DEFAULT: u64 = 16 << 20;

/// Default size from which bodies are block-aligned. The padding is at most two blocks, which is
/// less than 2%.
pub const LONG_BODY_BYTES_DEFAULT: usize = 512 << 10;

/// Default number of applied entries whose metadata stays in memory.
pub const RECENT_ROWS_MAX_DEFAULT: usize = 4096;

/// Default size of a segment file.
pub const SEGMENT_BYTES_DEFAULT: u64 = 256 << 20;

/// A disk with free space for fewer segments than this is nearly full: a purge uses one or two
/// segments before it frees any.
pub const SEGMENTS_FREE_MIN: u64 = 4;

/// With free space for fewer segments than this, a follower rejects entries that can be committed
/// without it. The remaining space is reserved for the snapshot that frees its disk.
pub const SEGMENTS_RESERVED: u64 = 2;

/// Interval at which the leader checks whether anything should be purged.
pub const RETENTION_TICKS: u64 = 50;

/// Maximum number of binlog file records in one index read.
pub const FILES_READ_MAX: usize = 64;

/// Maximum number of purge reads in flight, including those from an earlier term as leader.
pub const PURGE_READS_MAX: usize = 4;

/// A snapshot that is not acknowledged within this time is sent again.
pub const SNAPSHOT_MS_MAX: u64 = 2_000;

/// Raft heartbeat interval.
pub const HEARTBEAT_TICKS: usize = 10;

/// Minimum election timeout. The maximum is just under twice this value.
pub const ELECTION_TICKS: usize = 50;

/// Maximum number of append messages in flight to one follower.
pub const INFLIGHT_MESSAGES_MAX: usize = 16;

/// Maximum size in bytes of the entries that wait to be sent to the slower follower. Their frame must
/// remain a [short one](crate::links::SHORT_FRAME_BYTES_MAX).
pub const DEFERRED_BYTES_MAX: usize = 48 << 10;

/// Maximum size in bytes, excluding payload, of one batch of committed entries.
pub const COMMITTED_BYTES_MAX: u64 = 1 << 20;

/// A node disconnects its replicas after this long without contact with a leader.
pub const CONTACT_LOST_MS: u64 = 2_000;

/// A node disconnects its replicas after lagging behind the leader for longer than this.
pub const LAG_MS_MAX: u64 = 10_000;

/// A leader transfers leadership if its disk is unresponsive for this long.
pub const DISK_STUCK_MS: u64 = 3_000;

/// Retry interval for confirming leadership with the other nodes.
pub const CONFIRM_MS: u64 = 200;

/// Initial delay before reconnecting to the source.
pub const RETRY_MS_MIN: u64 = 100;
/// Maximum delay before reconnecting to the source. After the source restarts, its commits can
/// block for this long.
pub const RETRY_MS_MAX: u64 = 500;
/// Maximum delay if connections keep failing inside the same transaction. Each attempt fetches its
/// parts again, and they stay in the log.
pub const RETRY_MID_TRANSACTION_MS_MAX: u64 = 600_000;
/// Initial delay after the source rejects the credentials. The source may delay its responses by
/// one more second for each failed login.
pub const RETRY_REFUSED_MS_MIN: u64 = 5_000;
/// Maximum delay after the source rejects the credentials.
pub const RETRY_REFUSED_MS_MAX: u64 = 300_000;
/// Delay after another replica with our server UUID displaced our connection. Our next attempt
/// displaces that replica in turn.
pub const RETRY_DUPLICATE_UUID_MS: u64 = 300_000;
/// A source is considered healthy once it has streamed for this long and is not inside a
/// transaction.
pub const STEADY_MS: u64 = 1_000;

/// Interval at which the source's state is queried while it streams.
pub const PROBE_INTERVAL_MS: u64 = 5_000;
/// The interval while a replica waits for the result. It is sent nothing meanwhile, and may time out.
pub const URGENT_PROBE_TICKS: u64 = 100;
/// GTIDs that the source has purged are investigated if they are still missing from the cluster
/// after this long.
pub const PURGED_GTIDS_GRACE_MS: u64 = 1_000;

/// Timeout for an admin request.
pub const REQUEST_MS_MAX: u64 = 10_000;

/// Timeout for a requested leadership transfer.
pub const LEADER_TRANSFER_MS_MAX: u64 = 2_000;

/// A learner that lags by more entries than this is not promoted to voter.
pub const PROMOTION_LAG_ENTRIES_MAX: u64 = 1_000;

/// A learner is also not promoted if it lags by more bytes than the segment size divided by this
/// value.
pub const PROMOTION_LAG_SEGMENT_DIVISOR: u64 = 4;

/// Maximum number of pending admin requests.
pub const REQUESTS_MAX: usize = 64;

/// Maximum number of pending read barriers. A pass-through session has one at a time.
pub const BARRIERS_MAX: usize = 256;

/// Maximum bytes of events in flight to one replica's socket.
pub const REPLICA_CREDIT_BYTES: u64 = 4 << 20;

/// The shell reports the bytes written to a replica's socket whenever this many have accumulated.
/// Unreported bytes count against the replica's credit, and must not be able to exhaust it on their
/// own.
pub const REPLICA_DRAINED_BYTES: u64 = 512 << 10;
const _: () = assert!(REPLICA_DRAINED_BYTES <= REPLICA_CREDIT_BYTES / 2);

/// Maximum number of index rows in one read by a replica's cursor.
pub const CURSOR_ROWS_MAX: usize = 256;

/// Number of rows a cursor skips one by one, without sending anything, before it searches for a
/// position to jump to. With full chunks, this is the distance between two checkpoints.
pub const CURSOR_SKIPPED_ROWS_MAX: usize = 64;

/// How long to wait before telling a client that the position it requested does not exist. The
/// client may have read further on another node or on the source.
pub const POSITION_WAIT_MS: u64 = 5_000;
/// Interval at which the position is looked up again during that wait.
pub const POSITION_RETRY_MS: u64 = 200;

/// Maximum number of concurrent binlog dumps. The shell's limit is lower.
pub const DUMPS_MAX: usize = 16_384;

/// Maximum number of Raft ready states waiting for the disk. Beyond this, the node drops messages
/// from peers and stops ticking Raft until the disk responds.
pub const PENDING_MAX: usize = 1_024;

/// With this many pending states, a leader batches new entries into one write but keeps sending.
pub const LEADER_PENDING_MAX: usize = PENDING_MAX / 4;

/// Maximum bytes of entries that a leader acknowledges before its own disk has them. Beyond this,
/// the source waits for that disk.
pub const AHEAD_BYTES_MAX: u64 = 8 << 20;

/// Maximum number of unapplied entries in the log. Beyond this, a leader accepts no new entries.
pub const UNAPPLIED_ENTRIES_MAX: usize = 16_384;

/// Maximum memory used by changes waiting for the index. Beyond this, the log accepts no new
/// entries.
pub const UNINDEXED_BYTES_MAX: usize = 64 << 20;

/// Maximum number of concurrent disk reads on behalf of Raft. Raft retries any further ones later.
pub const FETCHES_MAX: usize = 64;

/// Maximum number of effects per input, not counting those that each dump adds.
pub const EFFECTS_MAX: usize = 1 << 17;

/// Maximum number of terms that have entries. Each successful election adds one, which takes 16
/// bytes.
pub const TERMS_MAX: usize = 1 << 20;

/// An idle log gets the commit index written to it after this long.
pub const COMMIT_WRITE_TICKS: u64 = 20;
