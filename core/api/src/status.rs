//! What an operator may know of a node.

use kingbus_base::types::Coordinate;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

use super::finding::FindingStatus;
use super::limits::Limits;
use super::report::NodeReport;

/// The answer of `GET /status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// This node.
    pub node: u64,
    /// `leader`, `follower`, `candidate`, `learner`, `outside`: not a member, not yet or no more, or
    /// `damaged`: out of the cluster until its disk is mended.
    pub role: String,
    /// The leader, as far as this node knows one.
    pub leader: Option<u64>,
    /// Raft term.
    pub term: u64,
    /// Last entry known to be on a majority.
    pub commit: u64,
    /// Last entry that counts in `executed`.
    pub applied: u64,
    /// Last entry in this node's log.
    pub last: u64,
    /// Whether replicas are served.
    pub serving: bool,
    /// Why replicas are not served.
    pub not_serving_because: Option<String>,
    /// All GTIDs the store has or had.
    pub executed: GtidSet,
    /// Of `executed`, those that it has no more, or never had.
    pub purged: GtidSet,
    /// The sequence change number of the last transaction.
    #[serde(default)]
    pub scn: Scn,
    /// That of the first one that is not purged.
    #[serde(default)]
    pub first_scn: Scn,
    /// The first entry that is not purged.
    pub first: u64,
    /// The binlog file that the store begins with.
    pub first_file: Option<String>,
    /// The end of the stream in the source's binlog.
    pub binlog: Coordinate,
    /// When the source committed what came last, in microseconds since 1970; None: nothing came since this
    /// node was started.
    #[serde(default)]
    pub last_commit_us: Option<u64>,
    /// For how many milliseconds nothing came.
    #[serde(default)]
    pub quiet_ms: u64,
    /// The source.
    pub source: SourceStatus,
    /// A node of another cluster that was just heard of, since one of the two was told to add a node of the
    /// other; and what to do.
    pub stranger: Option<String>,
    /// Who said within the last minutes to be a node that it is not, and what shows it.
    #[serde(default)]
    pub impostor: Option<String>,
    /// Who belongs to the cluster, as far as this node knows.
    pub members: Vec<MemberStatus>,
    /// The clients with a dump on this node.
    pub replicas: Vec<ReplicaStatus>,
    /// The programs that read changes of rows and have told how far they are.
    #[serde(default)]
    pub consumers: Vec<ConsumerStatus>,
    /// This node's disk.
    pub disk: DiskStatus,
    /// How much binlog is kept.
    #[serde(default)]
    pub retention: Limits,
    /// Whether the cluster has agreed on that. Otherwise the leader does as its configuration says.
    #[serde(default)]
    pub retention_agreed: bool,
    /// What is wrong with the cluster, the most urgent first.
    #[serde(default)]
    pub findings: Vec<FindingStatus>,
    /// All members, as they said last that they are.
    #[serde(default)]
    pub nodes: Vec<NodeReport>,
    /// The version of what the cluster writes.
    #[serde(default)]
    pub speaks: u8,
    /// The newest version that this node's program knows.
    #[serde(default)]
    pub knows: u8,
}

/// The source, seen from this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceStatus {
    /// `none`, `connecting`, `streaming`, `failed` (tried again by itself), `paused` by an operator, or
    /// `followed by the leader`.
    pub state: String,
    /// Name or address.
    pub host: Option<String>,
    /// TCP port.
    pub port: Option<u16>,
    /// The account.
    pub user: Option<String>,
    /// The source's version.
    pub version: Option<String>,
    /// Why it is not streaming, and what to do.
    pub error: Option<String>,
    /// Whether it is not tried again before an operator names a source.
    #[serde(default)]
    pub refused: bool,
    /// Whether the source takes this store for a semi-synchronous replica. Whether it waits at the moment,
    /// its `Rpl_semi_sync_source_status` says.
    pub semi_sync: bool,
    /// Whether the connection to the source is encrypted.
    #[serde(default)]
    pub encrypted: bool,
    /// Whether the source waited for this store with the last transaction that it sent; None: it is not
    /// semi-synchronous, or has sent none.
    #[serde(default)]
    pub waits: Option<bool>,
    /// For how many milliseconds the store lacks something that the source has; None: not known.
    #[serde(default)]
    pub behind_ms: Option<u64>,
    /// Who can take its place; only the leader knows.
    #[serde(default)]
    pub succession: Option<SuccessionStatus>,
}

/// Who can take the source's place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuccessionStatus {
    /// After so many milliseconds without a source, one of them takes over by itself. None: when an operator
    /// says so.
    pub after_ms: Option<u64>,
    /// Whether one that is read-only is made writable then.
    pub promotes: bool,
    /// Whom the store is going over to just now.
    pub switching_to: Option<String>,
    /// Why the last one did not take over.
    pub failed: Option<String>,
    /// Who would take over now.
    pub next: Option<String>,
    /// Whether the store had all that the source had, when the source was heard of last. Otherwise nobody
    /// takes its place by itself.
    pub had_all: bool,
    /// Whether commits of the source could wait for the store then.
    pub had_semi_sync: bool,
    /// All of them.
    pub candidates: Vec<CandidateStatus>,
}

/// A server that can take the source's place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CandidateStatus {
    /// Name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// The account.
    pub user: String,
    /// The lowest is taken first.
    pub priority: u32,
    /// Whether it is the source now.
    pub is_source: bool,
    /// Whether it lets nobody write, as it said last.
    pub read_only: Option<bool>,
    /// Whether it has all that the store has.
    pub ready: bool,
    /// How it is, in words.
    pub text: String,
}

/// One member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its number.
    pub node: u64,
    /// Where other nodes reach it.
    pub address: String,
    /// `voter`, `learner`, or `leaving`: gone when the running change ends.
    pub role: String,
    /// Whether a change runs before which it was a voter.
    pub outgoing: bool,
    /// Whether it is a learner that the leader promotes when it has caught up.
    #[serde(default)]
    pub becomes_voter: bool,
    /// Entries of the log that it lacks; only the leader knows.
    pub lacks: Option<u64>,
    /// The newest version that its program knows, once it was heard of.
    #[serde(default)]
    pub knows: Option<u8>,
}

/// One client with a dump.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// User and address.
    pub client: String,
    /// Its server id.
    pub server_id: u32,
    /// Its UUID.
    pub uuid: Option<String>,
    /// `locating`, `streaming` or `waiting` (for the source to go on).
    pub state: String,
    /// GTIDs it has and this node does not: errant, or this node is behind.
    pub ahead: GtidSet,
    /// Last entry sent.
    pub sent_index: u64,
    /// Up to where it has everything, as it said last; only a semi-synchronous replica does.
    #[serde(default)]
    pub acknowledged: Option<Coordinate>,
}

/// A program that reads changes of rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerStatus {
    /// What it is called.
    pub name: String,
    /// The last transaction that it has.
    pub scn: Scn,
    /// How many transactions came since.
    pub behind: u64,
    /// For how many seconds it said nothing, by the clock of this node.
    pub silent_s: Option<u64>,
}

/// A node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStatus {
    /// `ok`, `nearly full`, `full` or `damaged`.
    pub state: String,
    /// What is wrong and what to do; of a disk that is `ok`, why it has more binlog than it should.
    pub error: Option<String>,
    /// The segment being written.
    pub segment: u64,
    /// The parts of the log that cannot be read. The node votes, and serves the rest.
    #[serde(default)]
    pub damage: Vec<DamageStatus>,
    /// Repairs since the start.
    #[serde(default)]
    pub repaired: u64,
    /// What was repaired last.
    #[serde(default)]
    pub last_repaired: Option<DamageStatus>,
    /// The search for damage.
    #[serde(default)]
    pub scrub: ScrubStatus,
}

/// A damaged part of a node's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamageStatus {
    /// The segment of the first bad record.
    pub segment: u64,
    /// Where the record begins.
    pub offset: u64,
    /// What is wrong with it.
    pub what: String,
    /// The first entry in or behind the damage.
    pub first: u64,
    /// The last one.
    pub last: u64,
    /// The transactions that cannot be read.
    pub gtids: GtidSet,
    /// Whether all members, and the archive, say that they have no copy.
    pub lost: bool,
}

impl std::fmt::Display for DamageStatus {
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

/// The scrub, which reads a node's whole log again and again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubStatus {
    /// Seconds in which it finds any damage.
    pub within_s: u64,
    /// How much of the log this pass has read.
    pub percent: u64,
    /// Passes that have ended.
    pub passes: u64,
    /// When the last one ended, in seconds since 1970.
    pub ended_unix_s: Option<u64>,
}
