//! Defines the admin requests and their responses.

use kingbus_api::alert::Kind;
use kingbus_api::cdc::CdcReport;
use kingbus_api::refusal::Refusal;
use kingbus_api::retention::Limits;
use kingbus_api::schema::SchemaReport;
use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_api::status::Status;
use kingbus_api::timeline::TimelineMessage;
use kingbus_base::types::{Index, NodeId};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;
use kingbus_failover::Request;
use kingbus_log::RepairCopy;
use kingbus_log::members::MemberChange;
use kingbus_log::state::catalog::{Catalog, SourceDefinition, SourceUpdate};
use kingbus_log::state::cdc::CdcChange;
use kingbus_log::state::consumers::ConsumerChange;
use kingbus_log::state::failover_state::{FailoverChange, Server};
use kingbus_log::state::index::{BinlogFile, ListedFile, Row};
use kingbus_log::state::safeguards::{ComparedServer, ComparisonResult};
use kingbus_log::state::schemas::{NewSchemas, Schemas};
use kingbus_log::state::streams::{Placement, RegistryChange};
use kingbus_log::state::verification::CaKey;
use kingbus_protocol::accounts::AccountChange;
use kingbus_source::trust::CaReport;
use serde::{Deserialize, Serialize};

use crate::LocalState;
use crate::config::NodeOptions;

/// An admin request. Its `token` is echoed in the response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum AdminInput {
    /// Get the status.
    Status { token: u64 },
    /// Replicate from this source, or from none if `None`.
    SetSource {
        token: u64,
        /// The source, with its password encrypted.
        definition: Option<SourceDefinition>,
    },
    /// Resume or pause replication from the configured source.
    Follow {
        token: u64,
        /// True to resume, false to pause.
        follow: bool,
    },
    /// Change an account. A `Refused` response with the code `Rejected` means that the
    /// request was valid but the account's state does not allow it.
    ChangeAccount { token: u64, change: AccountChange },
    /// List the binlog files.
    Files {
        token: u64,
        /// List the files that start at or after this entry.
        from: Index,
    },
    /// Locate a transaction.
    Find { token: u64, search_key: SearchKey },
    /// Make these membership changes in one step.
    ChangeMembers {
        token: u64,
        /// At most one change per node.
        changes: Vec<MemberChange>,
    },
    /// Purge everything before this binlog file.
    Purge {
        token: u64,
        /// The file's name.
        to: String,
    },
    /// Transfer leadership to another voter.
    TransferLeadership { token: u64 },
    /// The configuration was reloaded. There is no response.
    Configured {
        /// Retention limits, used unless cluster-wide limits are set.
        limits: Limits,
        /// Operator-configured options of this node.
        options: NodeOptions,
    },
    /// Prepare for shutdown. A leader transfers leadership to another voter first.
    StepDown { token: u64 },
    /// Purge the binlog files that were closed by this time.
    PurgeBefore {
        token: u64,
        /// In Unix seconds.
        unix_s: u64,
    },
    /// Change the failover candidates or policy.
    ChangeFailover {
        token: u64,
        /// Must not be a switch.
        change: FailoverChange,
    },
    /// Start or end the maintenance of a candidate.
    SetMaintenance {
        token: u64,
        server: Server,
        is_on: bool,
    },
    /// Replace the key by which a server is recognized.
    AcceptCa {
        token: u64,
        server: Server,
        key: CaKey,
    },
    /// What the logins of this process have shown about the servers' certificates. There is no response.
    CaReport(CaReport),
    /// What the node had saved before its restart. There is no response.
    Restore(LocalState),
    /// Record the result of comparing a server with the source. Without `seen`, it must be a candidate.
    RecordComparison {
        token: u64,
        server: Server,
        seen: Option<ComparedServer>,
        result: ComparisonResult,
    },
    /// Record the position of a row change consumer, or remove the consumer.
    Consume { token: u64, change: ConsumerChange },
    /// Switch over to another source, or skip a hook.
    Failover { token: u64, request: Request },
    /// Archiving has failed or has recovered. There is no response.
    Archive {
        /// The error, or `None` after recovery.
        error: Option<String>,
    },
    /// Set cluster-wide retention limits. With `None`, each leader uses its own configuration.
    SetLimits { token: u64, limits: Option<Limits> },
    /// Get the location of the schema history.
    Schemas { token: u64 },
    /// The schema tracker's report, for the status of all nodes, and the limit that the history is close to.
    SchemaReport(Box<SchemaReport>, Option<String>),
    /// Store this schema history.
    SetSchemas {
        token: u64,
        /// `None` removes the schema history.
        new: Option<NewSchemas>,
    },
    /// Reply to [`AdminEffect::RequestRepairCopies`].
    RepairCopies {
        /// Copied from the request.
        first: Index,
        /// The repair copies found in the archive, or `None` if the archive is unavailable.
        repair_copies: Option<Vec<RepairCopy>>,
    },
    /// Reply to [`AdminEffect::VerifyArchive`].
    ArchiveVerified {
        /// Copied from the request.
        before: Index,
        /// Why the files could not be verified.
        error: Option<String>,
    },
    /// Archived objects are lost or corrupt, or with `None` no longer are. There is no response.
    ArchiveCorruption(Option<String>),
    /// Rejoin the cluster under a new node ID after this node's disk was replaced.
    Rejoin { token: u64 },
    /// Stop reporting a replica as disconnected.
    ForgetReplica { token: u64, server_id: u32 },
    /// Get the catalog as this node has applied it.
    Catalog { token: u64 },
    /// Change connection settings.
    UpdateSource {
        token: u64,
        update: Box<SourceUpdate>,
    },
    /// Transfer leadership to this voter.
    TransferLeadershipTo { token: u64, to: NodeId },
    /// Send a message to the timeline of another member. There is no response.
    Timeline {
        /// `None` for all other members.
        to: Option<NodeId>,
        message: TimelineMessage,
    },
    /// Change the query server, a snapshot or a sink.
    ChangeCdc { token: u64, change: Box<CdcChange> },
    /// A report for the status of all nodes. There is no response.
    CdcReport(CdcReport),
    /// Change the registry of streams.
    ChangeRegistry {
        token: u64,
        change: Box<RegistryChange>,
    },
    /// Adopt a placement, and with the first one this source. There is no response.
    Place(Placement, Option<Box<SourceDefinition>>),
    /// Transfer leadership to this voter if it is about as close to the source. There is no response.
    OfferLeadership(NodeId),
    /// Get a GTID set that includes everything that any node has served so far.
    Served { token: u64 },
    /// The number of panics since the process started. There is no response.
    Panics(u64),
    /// Raise an alert while there are fewer voters than this.
    ExpectVoters { token: u64, count: u32 },
    /// The alerts about the archive's backups, in place of the earlier ones. There is no response.
    BackupAlerts(Vec<(Kind, String)>),
    /// Raise the cluster version to the highest that this binary supports, which rules out a rollback.
    FinalizeUpgrade { token: u64, is_dry_run: bool },
    /// In a named stream, adopt the version of the default stream. There is no response.
    AdoptVersion(Version),
    /// Clear the alert about a gap in the archive.
    AcknowledgeArchiveGap { token: u64 },
    /// The password on the source expires soon, or with `None` does not. There is no response.
    PasswordExpiry(Option<String>),
    /// Abandon stored transactions, and make the server that was promoted without them the source.
    AcceptLoss {
        token: u64,
        server: Server,
        gtids: GtidSet,
    },
}

/// A response to an admin request, identified by the request's `token`, or a request to the shell.
#[derive(Clone, Debug, Serialize)]
pub enum AdminEffect {
    /// Response to `Status`.
    Status { token: u64, status: Box<Status> },
    /// Response to `Served`.
    Served { token: u64, gtids: GtidSet },
    /// Response to `Catalog`.
    Catalog { token: u64, catalog: Box<Catalog> },
    /// Response to `Files`.
    Files {
        token: u64,
        /// One page of files, in order.
        files: Vec<ListedFile>,
        /// The start of the next page, if there is one.
        next: Option<Index>,
    },
    /// Response to `Find`.
    Found {
        token: u64,
        found: Box<FoundTransaction>,
    },
    /// Response to `Schemas`.
    Schemas {
        token: u64,
        /// The location of the schema history.
        schemas: Box<Schemas>,
    },
    /// Response to any other request: it was committed by a quorum.
    Done { token: u64 },
    /// Response to any other request: it failed.
    Refused { token: u64, refusal: Refusal },
    /// Fetch these entries from the archive, because no member could supply them. Reply with
    /// `RepairCopies`, even if there is no archive.
    RequestRepairCopies {
        /// Echoed in the reply.
        first: Index,
        /// The binlog file that contains the entries.
        file: Box<BinlogFile>,
        /// The entries, in ascending order.
        rows: Vec<Row>,
    },
    /// Verify the archived copies of the files before this entry, which are about to be purged.
    /// Reply with `ArchiveVerified`.
    VerifyArchive { before: Index },
    /// Delete the log, which has no applied entries, and restart as a joining node.
    Renumber {
        /// The new node ID.
        node: NodeId,
    },
}
