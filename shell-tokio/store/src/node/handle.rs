//! Sends admin requests to the node and waits for its responses.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kingbus_api::alert::Kind;
use kingbus_api::cdc::CdcReport;
use kingbus_api::refusal::Refusal;
use kingbus_api::retention::Limits;
use kingbus_api::schema::SchemaReport;
use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_api::status::Status;
use kingbus_api::streams::CopyStatus;
use kingbus_base::types::{Index, NodeId, StreamId};
use kingbus_binlog::gtid::GtidSet;
use kingbus_failover::Request;
use kingbus_host::Share;
use kingbus_log::RepairCopy;
use kingbus_log::members::MemberChange;
use kingbus_log::state::catalog::{Catalog, SourceDefinition, SourceUpdate};
use kingbus_log::state::cdc::CdcChange;
use kingbus_log::state::consumers::ConsumerChange;
use kingbus_log::state::failover_state::{FailoverChange, Server};
use kingbus_log::state::index::{BinlogFile, Row};
use kingbus_log::state::safeguards::{ComparedServer, ComparisonResult};
use kingbus_log::state::schemas::{NewSchemas, Schemas};
use kingbus_log::state::streams::RegistryChange;
use kingbus_node::config::NodeOptions;
use kingbus_node::io::{AdminEffect, AdminInput, Event, ListedFile};
use kingbus_platform::config::rejoined::RejoinedId;
use kingbus_platform::metrics::history::History;
use kingbus_platform::tasks::Tasks;
use kingbus_protocol::accounts::AccountChange;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;

use crate::node::audit::PendingAction;
use crate::node::files::KnownFiles;
use crate::node::host::{HostHandle, SharedMap};
use crate::node::inbox::Inbox;
use crate::node::journal::Journal;
use crate::node::sampler::StatusCache;
use crate::node::subscriptions::Subscriptions;

/// How long to wait for the node's response. The node's own timeout is shorter.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a request waits for this node to apply what is committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// The error for a node that has stopped or hangs.
pub const NODE_UNRESPONSIVE: &str = "the node is not responding";

/// The node's response to an admin request.
#[derive(Debug)]
pub enum Answer {
    Status(Box<Status>),
    Catalog(Box<Catalog>),
    Served(GtidSet),
    /// A page of files, and the index at which the next page starts.
    Files(Vec<ListedFile>, Option<Index>),
    /// The result of a transaction search.
    Found(Box<FoundTransaction>),
    /// The location of the schema history.
    Schemas(Box<Schemas>),
    /// The change is committed on a quorum.
    Done,
    /// The request was rejected, with the reason and a suggested fix.
    Refused(Refusal),
}

/// A handle for sending requests to the node. Errors give the reason and a suggested fix.
#[derive(Debug)]
pub struct NodeHandle {
    inbox: Inbox,
    last: AtomicU64,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Answer>>>,
    /// Recent status samples.
    pub history: History,
    pub status_cache: StatusCache,
    /// The timeline of events.
    pub journal: Journal,
    /// Wakes tasks on the node's events.
    pub events: Subscriptions,
    /// The node's latest request for repair copies from the archive.
    pub wanted: watch::Sender<Option<(Index, BinlogFile, Vec<Row>)>>,
    /// The node's latest request to verify the archive: the first entry that a purge keeps.
    pub purge_check: watch::Sender<Option<Index>>,
    /// The new node ID to restart with.
    pub renumbered: watch::Sender<Option<RejoinedId>>,
    pub stream: StreamId,
    pub host: Arc<HostHandle>,
    /// The tasks that end with the stream.
    pub tasks: Tasks,
    /// The source connections, including one that another node is taking over.
    pub source_connections: TaskTracker,
    /// Limits the stream's connections to each query server.
    pub query_sessions: SharedMap<Server, Arc<Semaphore>>,
    /// The stream's share of the node.
    pub share: watch::Sender<Share>,
    copy_status: Mutex<Option<CopyStatus>>,
    pub(super) known_files: KnownFiles,
}

impl NodeHandle {
    pub fn new(inbox: Inbox) -> NodeHandle {
        NodeHandle {
            inbox,
            last: AtomicU64::new(0),
            waiting: Mutex::default(),
            history: History::default(),
            status_cache: StatusCache::default(),
            journal: Journal::default(),
            events: Subscriptions::default(),
            wanted: watch::Sender::default(),
            purge_check: watch::Sender::default(),
            renumbered: watch::Sender::default(),
            stream: StreamId::DEFAULT,
            host: Arc::default(),
            tasks: Tasks::default(),
            source_connections: TaskTracker::new(),
            query_sessions: SharedMap::default(),
            share: watch::Sender::new(Share::MIN),
            copy_status: Mutex::default(),
            known_files: KnownFiles::default(),
        }
    }

    pub fn on_host(self, host: Arc<HostHandle>, stream: StreamId, tasks: Tasks) -> NodeHandle {
        NodeHandle {
            stream,
            host,
            tasks,
            ..self
        }
    }

    /// Returns what the driver last published, without waiting for it.
    pub fn copy_status(&self) -> Option<CopyStatus> {
        self.copy_status.lock().ok()?.clone()
    }

    pub fn publish(&self, status: CopyStatus) {
        *self
            .copy_status
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(status);
    }

    pub async fn change_registry(&self, change: Box<RegistryChange>) -> Result<(), Refusal> {
        self.request(|token| AdminInput::ChangeRegistry { token, change })
            .await
    }

    /// Returns the node's status, retrying until it responds. Returns `None` if the node has
    /// stopped.
    pub async fn next_status(&self) -> Option<Box<Status>> {
        while !self.inbox.is_gone() {
            if let Some(status) = self.status().await {
                return Some(status);
            }
        }
        None
    }

    /// Returns the node's status, or `None` if the node has stopped or hangs.
    pub async fn status(&self) -> Option<Box<Status>> {
        match self.ask(|token| AdminInput::Status { token }).await {
            Some(Answer::Status(status)) => Some(status),
            Some(_) | None => None,
        }
    }

    /// Like [`status`](Self::status), with an error for a request.
    pub async fn current_status(&self) -> Result<Box<Status>, Refusal> {
        self.status()
            .await
            .ok_or_else(|| Refusal::unavailable(NODE_UNRESPONSIVE))
    }

    /// Waits until the node has applied enough for `is_reached`, or until `deadline`, and returns
    /// the status at that time. Returns `None` if the node has stopped or hangs.
    pub async fn status_when(
        &self,
        deadline: Instant,
        is_reached: impl Fn(&Status) -> bool,
    ) -> Option<Box<Status>> {
        let progress = self
            .events
            .subscribe(|event| matches!(event, Event::Applied(_) | Event::Serving));
        loop {
            let status = self.status().await?;
            if is_reached(&status) || Instant::now() >= deadline {
                return Some(status);
            }
            drop(status);
            progress.wait_until(deadline).await;
        }
    }

    /// Returns a GTID set that includes everything that any node had served before the call.
    pub async fn served(&self) -> Result<GtidSet, Refusal> {
        match self.ask(|token| AdminInput::Served { token }).await {
            Some(Answer::Served(gtids)) => Ok(gtids),
            Some(Answer::Refused(refusal)) => Err(refusal),
            Some(_) | None => Err(Refusal::unavailable(NODE_UNRESPONSIVE)),
        }
    }

    /// Resumes or pauses replication from the source.
    pub async fn follow(&self, follow: bool) -> Result<(), Refusal> {
        self.request(|token| AdminInput::Follow { token, follow })
            .await
    }

    /// Creates, changes or removes an account.
    pub async fn change_account(&self, change: AccountChange) -> Result<(), Refusal> {
        self.request(|token| AdminInput::ChangeAccount { token, change })
            .await
    }

    /// Configures or removes the source.
    pub async fn set_source(&self, definition: Option<SourceDefinition>) -> Result<(), Refusal> {
        let address = definition.as_ref().map(|new| new.server().to_string());
        self.wait_for_version().await;
        self.request(|token| AdminInput::SetSource { token, definition })
            .await?;
        self.wait_until_reported(address.as_deref()).await;
        Ok(())
    }

    /// Changes connection settings of the source and the candidates.
    pub async fn update_source(&self, update: SourceUpdate) -> Result<(), Refusal> {
        let update = Box::new(update);
        self.request(|token| AdminInput::UpdateSource { token, update })
            .await
    }

    /// Returns the catalog. A node that lags refuses, because a change that is based on outdated
    /// settings would undo newer ones.
    pub async fn catalog(&self) -> Result<Catalog, Refusal> {
        let committed = self.status().await.map_or(0, |status| status.commit);
        let is_current = |status: &Status| status.leader.is_none() || status.applied >= committed;
        let status = self
            .status_when(Instant::now() + CATCH_UP_TIMEOUT, is_current)
            .await;
        if status.is_some_and(|status| !is_current(&status)) {
            return Err(Refusal::unavailable(
                "This node lags behind the leader. Use another node.",
            ));
        }
        self.applied_catalog().await
    }

    /// Returns the catalog as far as this node has applied the log.
    pub async fn applied_catalog(&self) -> Result<Catalog, Refusal> {
        match self.ask(|token| AdminInput::Catalog { token }).await {
            Some(Answer::Catalog(catalog)) => Ok(*catalog),
            Some(_) | None => Err(Refusal::unavailable(NODE_UNRESPONSIVE)),
        }
    }

    /// Applies membership changes in one step.
    pub async fn change_members(&self, changes: Vec<MemberChange>) -> Result<(), Refusal> {
        self.request(|token| AdminInput::ChangeMembers { token, changes })
            .await
    }

    /// Purges everything before the binlog file `to`.
    pub async fn purge(&self, to: String) -> Result<(), Refusal> {
        self.request(|token| AdminInput::Purge { token, to }).await
    }

    /// Transfers leadership to the voter `to`, or else to the most up-to-date one.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), Refusal> {
        self.request(|token| match to {
            Some(to) => AdminInput::TransferLeadershipTo { token, to },
            None => AdminInput::TransferLeadership { token },
        })
        .await
    }

    /// Transfers leadership away from this node. Fails if it is not the leader or no other voter
    /// can take over.
    pub async fn step_down(&self) -> Result<(), Refusal> {
        self.request(|token| AdminInput::StepDown { token }).await
    }

    /// Locates a transaction.
    pub async fn find(&self, search_key: SearchKey) -> Result<FoundTransaction, Refusal> {
        match self
            .ask(|token| AdminInput::Find { token, search_key })
            .await
        {
            Some(Answer::Found(found)) => Ok(*found),
            Some(Answer::Refused(refusal)) => Err(refusal),
            Some(_) | None => Err(Refusal::unavailable(NODE_UNRESPONSIVE)),
        }
    }

    /// Purges the binlog files that were closed by the Unix time `unix_s`.
    pub async fn purge_before(&self, unix_s: u64) -> Result<(), Refusal> {
        self.request(|token| AdminInput::PurgeBefore { token, unix_s })
            .await
    }

    /// Sets or clears the cluster-wide retention limits.
    pub async fn set_limits(&self, limits: Option<Limits>) -> Result<(), Refusal> {
        self.request(|token| AdminInput::SetLimits { token, limits })
            .await
    }

    /// Changes the failover candidates or the failover policy.
    pub async fn change_failover(&self, change: FailoverChange) -> Result<(), Refusal> {
        self.request(|token| AdminInput::ChangeFailover { token, change })
            .await
    }

    /// Starts or ends the maintenance of a candidate.
    pub async fn set_maintenance(&self, server: Server, is_on: bool) -> Result<(), Refusal> {
        self.request(|token| AdminInput::SetMaintenance {
            token,
            server,
            is_on,
        })
        .await
    }

    /// Records the result of comparing a server with the source.
    pub async fn record_comparison(
        &self,
        server: Server,
        seen: Option<ComparedServer>,
        result: ComparisonResult,
    ) -> Result<(), Refusal> {
        self.request(|token| AdminInput::RecordComparison {
            token,
            server,
            seen,
            result,
        })
        .await
    }

    /// Records a consumer's position, or removes the consumer.
    pub async fn consume(&self, change: ConsumerChange) -> Result<(), Refusal> {
        self.request(|token| AdminInput::Consume { token, change })
            .await
    }

    /// Changes the query server, a snapshot or a sink.
    pub async fn change_cdc(&self, change: CdcChange) -> Result<(), Refusal> {
        self.request(|token| AdminInput::ChangeCdc {
            token,
            change: Box::new(change),
        })
        .await
    }

    /// Publishes a report in the status of all nodes.
    pub async fn report_cdc(&self, report: CdcReport) {
        // Irrelevant if the node has stopped.
        let _ = self.inbox.admin(AdminInput::CdcReport(report)).await;
    }

    /// Stops reporting a replica as disconnected.
    pub async fn forget_replica(&self, server_id: u32) -> Result<(), Refusal> {
        self.request(|token| AdminInput::ForgetReplica { token, server_id })
            .await
    }

    pub async fn acknowledge_archive_gap(&self) -> Result<(), Refusal> {
        self.request(|token| AdminInput::AcknowledgeArchiveGap { token })
            .await
    }

    pub async fn accept_loss(&self, server: Server, gtids: GtidSet) -> Result<(), Refusal> {
        self.request(|token| AdminInput::AcceptLoss {
            token,
            server,
            gtids,
        })
        .await
    }

    pub async fn finalize_upgrade(&self, is_dry_run: bool) -> Result<(), Refusal> {
        self.request(|token| AdminInput::FinalizeUpgrade { token, is_dry_run })
            .await
    }

    pub async fn expect_voters(&self, count: u32) -> Result<(), Refusal> {
        self.request(|token| AdminInput::ExpectVoters { token, count })
            .await
    }

    /// Returns the location of the schema history.
    pub async fn schemas(&self) -> Result<Schemas, Refusal> {
        match self.ask(|token| AdminInput::Schemas { token }).await {
            Some(Answer::Schemas(schemas)) => Ok(*schemas),
            Some(_) | None => Err(Refusal::unavailable(NODE_UNRESPONSIVE)),
        }
    }

    /// Stores a new schema history, or removes it.
    pub async fn set_schemas(&self, new: Option<NewSchemas>) -> Result<(), Refusal> {
        self.request(|token| AdminInput::SetSchemas { token, new })
            .await
    }

    /// Publishes the schema tracker's report in the status of all nodes.
    pub async fn report_schema(&self, report: SchemaReport, near_limit: Option<String>) {
        // A node that has stopped has no status.
        let _ = self
            .inbox
            .admin(AdminInput::SchemaReport(Box::new(report), near_limit))
            .await;
    }

    /// Starts a switchover to another source.
    pub async fn failover(&self, request: Request) -> Result<(), Refusal> {
        self.request(|token| AdminInput::Failover { token, request })
            .await
    }

    /// Passes reloaded configuration to the node, and wakes the tasks that may depend on it.
    pub async fn configured(&self, limits: Limits, options: NodeOptions) {
        // Irrelevant if the node has stopped.
        let configured = AdminInput::Configured { limits, options };
        let _ = self.inbox.admin(configured).await;
        self.events.wake_all();
    }

    /// Reports why archiving fails, or `None` once it works again.
    pub async fn report_archive_error(&self, error: Option<String>) {
        // Irrelevant if the node has stopped.
        let _ = self.inbox.admin(AdminInput::Archive { error }).await;
    }

    /// Reports lost or corrupt objects in the archive, or `None` once there are none.
    pub async fn report_archive_corruption(&self, text: Option<String>) {
        // Irrelevant if the node has stopped.
        let _ = self.inbox.admin(AdminInput::ArchiveCorruption(text)).await;
    }

    /// Replaces the alerts about the archive's backups.
    pub async fn report_backup_alerts(&self, alerts: Vec<(Kind, String)>) {
        // Irrelevant if the node has stopped.
        let _ = self.inbox.admin(AdminInput::BackupAlerts(alerts)).await;
    }

    pub async fn report_password_expiry(&self, text: Option<String>) {
        // Irrelevant if the node has stopped.
        let _ = self.inbox.admin(AdminInput::PasswordExpiry(text)).await;
    }

    /// Answers the node's request to verify the archive.
    pub async fn report_archive_verified(&self, before: Index, error: Option<String>) {
        let answer = AdminInput::ArchiveVerified { before, error };
        // Irrelevant if the node has stopped.
        let _ = self.inbox.admin(answer).await;
    }

    /// Delivers the archive's repair copies of the entries that the node requested.
    pub async fn repair_copies(&self, first: Index, repair_copies: Option<Vec<RepairCopy>>) {
        // Irrelevant if the node has stopped.
        let _ = self
            .inbox
            .admin(AdminInput::RepairCopies {
                first,
                repair_copies,
            })
            .await;
    }

    /// Lets this node rejoin the cluster with a new node ID.
    pub async fn rejoin(&self) -> Result<(), Refusal> {
        self.request(|token| AdminInput::Rejoin { token }).await
    }

    /// Requests a change, and records it in the timeline if it is an operator's.
    pub(super) async fn request(
        &self,
        request: impl FnOnce(u64) -> AdminInput,
    ) -> Result<(), Refusal> {
        let mut pending = None;
        let answer = self.ask(|token| {
            let input = request(token);
            pending = PendingAction::of(&input, &self.journal);
            input
        });
        let result = match answer.await {
            Some(Answer::Done) => Ok(()),
            Some(Answer::Refused(refusal)) => Err(refusal),
            Some(_) | None => return Err(Refusal::unavailable(NODE_UNRESPONSIVE)),
        };
        if let Some(pending) = &mut pending {
            pending.result = Some(result.clone());
        }
        result
    }

    pub(super) async fn ask(&self, question: impl FnOnce(u64) -> AdminInput) -> Option<Answer> {
        let token = self.last.fetch_add(1, Ordering::Relaxed);
        let (to, answer) = oneshot::channel();
        self.waiting().insert(token, to);
        let asked = self.inbox.admin(question(token)).await;
        let answer = match asked {
            Ok(()) => timeout(ANSWER_TIMEOUT, answer)
                .await
                .ok()
                .and_then(Result::ok),
            Err(_) => None,
        };
        self.waiting().remove(&token);
        answer
    }

    /// Delivers a response from the node to the waiting request.
    pub fn carry_out(&self, effect: AdminEffect) {
        let (token, answer) = match effect {
            AdminEffect::Status { token, status } => (token, Answer::Status(status)),
            AdminEffect::Catalog { token, catalog } => (token, Answer::Catalog(catalog)),
            AdminEffect::Files { token, files, next } => (token, Answer::Files(files, next)),
            AdminEffect::Found { token, found } => (token, Answer::Found(found)),
            AdminEffect::Schemas { token, schemas } => (token, Answer::Schemas(schemas)),
            AdminEffect::Served { token, gtids } => (token, Answer::Served(gtids)),
            AdminEffect::Done { token } => (token, Answer::Done),
            AdminEffect::Refused { token, refusal } => (token, Answer::Refused(refusal)),
            AdminEffect::RequestRepairCopies { first, file, rows } => {
                self.wanted.send_replace(Some((first, *file, rows)));
                return;
            }
            AdminEffect::VerifyArchive { before } => {
                self.purge_check.send_replace(Some(before));
                return;
            }
            AdminEffect::Renumber { node } => {
                self.renumbered
                    .send_replace(Some(RejoinedId { node: node.0 }));
                return;
            }
        };
        if let Some(to) = self.waiting().remove(&token) {
            // The requester may have given up.
            let _ = to.send(answer);
        }
    }

    fn waiting(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, oneshot::Sender<Answer>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
