//! Runs the admin port's HTTP server, whose requests the node answers. [`routes`] lists the
//! endpoints.

pub mod compat;
mod monitoring;
pub mod routes;
pub mod server;
mod ui;
mod v1;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Json, middleware};
use kingbus_admin_api::Done;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::status::Status;
use kingbus_binlog::gtid::Uuid;
use kingbus_cdc_runtime::changes::Streams;
use kingbus_cdc_runtime::row_index::RowIndex;
use kingbus_cdc_runtime::schema::tracker::SchemaTracker;
use kingbus_log::state::cdc::CdcChange;
use kingbus_mysql_port::local_dump::LocalDumps;
use kingbus_platform::config::Config;
use kingbus_platform::metrics::alert_labels::AlertLabels;
use kingbus_platform::os::TcpListener;
use kingbus_platform::secret::Keys;
use kingbus_platform::tasks::Tasks;
use kingbus_server::StoredAccounts;
use kingbus_store::node::handle::NodeHandle;
use kingbus_store::node::host::{HostHandle, SharedMap};
use kingbus_store::node::serving::OPENING;
use tokio::sync::{SetOnce, watch};
use tokio::time::timeout;

use self::server::auth::{Admission, admit};
use self::server::connections::Connections;
use self::server::errors::{Failure, bad_request, error, node_refusal, refused};
use self::server::limits::{Caller, Limits, READERS_MAX};
use self::server::{dispatch, limits};
use self::v1::binlog::binlogs;
pub use self::v1::cdc::audit::audit_cdc;
use self::v1::cluster::operations::Operations;
pub use self::v1::settings::export_settings;
pub use self::v1::source::password_monitor::monitor_password;

/// Maximum request body size. GTID sets can be long.
const BODY_BYTES_MAX: usize = 4 << 20;

/// How long a request waits for the Raft log to open. Most logs open sooner.
const OPENING_TIMEOUT: Duration = Duration::from_secs(2);

/// The backend that answers admin requests.
#[derive(Clone)]
pub enum Backend {
    /// The running node.
    Node(Arc<NodeHandle>),
    /// Only a fixed status, because the log on disk cannot be trusted.
    Corrupt(Arc<Status>),
}

/// State shared by the admin port's handlers, for one stream.
#[derive(Clone)]
pub struct Port {
    /// Unset until the Raft log is open.
    pub backend: Arc<SetOnce<Backend>>,
    /// The node's current configuration.
    pub config: watch::Receiver<Arc<Config>>,
    /// Keys for encrypting passwords.
    pub keys: Keys,
    /// Authenticates requests.
    pub admission: Admission,
    /// Accounts stored in the Raft log.
    pub accounts: Arc<StoredAccounts>,
    /// Whether other nodes can reach this one.
    pub clustered: bool,
    /// Long-running operations.
    pub operations: Arc<Operations>,
    /// The resources that requests share.
    pub limits: Limits,
    /// Commit times that the index does not have.
    pub last_commits: Arc<binlogs::LastCommits>,
    /// Starts in-process binlog dumps.
    pub dumps: LocalDumps,
    /// The alert texts of the previous scrape.
    pub alert_labels: Arc<AlertLabels>,
    /// Provides the schema history.
    pub tracker: Arc<SchemaTracker>,
    pub row_index: RowIndex,
    /// The tasks that end with the stream.
    pub tasks: Tasks,
    /// The node's identity as seen by replicas.
    pub own: Arc<ReplicaIdentity>,
    pub host: Arc<HostHandle>,
    /// The other running streams. Empty except in the default stream.
    pub others: SharedMap<String, Port>,
}

/// The identity that a node presents to its replicas.
pub struct ReplicaIdentity {
    /// `@@server_id`.
    pub server_id: u32,
    /// `@@server_uuid`.
    pub server_uuid: Uuid,
    /// Address of the MySQL port.
    pub replicas: String,
    /// The replication account.
    pub user: String,
}

impl Port {
    /// Serves requests forever.
    pub async fn listen(self, listener: TcpListener) {
        let connections = Connections::new(self.admission.terms.clone());
        let admission = self.admission.clone();
        let routes = routes::router()
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .layer(middleware::from_fn_with_state(
                self.clone(),
                dispatch::select_stream,
            ))
            .layer(middleware::from_fn_with_state(
                self.limits.clone(),
                limits::enforce,
            ))
            .layer(middleware::from_fn_with_state(admission, admit))
            .with_state(self);
        connections.serve(listener, routes).await;
    }

    /// Returns the backend, or an error if the Raft log is slow to open.
    async fn backend(&self) -> Result<&Backend, &'static str> {
        let backend = timeout(OPENING_TIMEOUT, self.backend.wait()).await;
        backend.map_err(|_| OPENING)
    }

    /// Returns the node's handle, or the reason why the node is unavailable.
    pub(crate) async fn node(&self) -> Result<Arc<NodeHandle>, Refusal> {
        match self.backend().await {
            Err(text) => Err(Refusal::unavailable(text)),
            Ok(Backend::Node(requests)) => Ok(requests.clone()),
            Ok(Backend::Corrupt(_)) => Err(Refusal::unavailable(
                "this node's data is corrupt. Use another node",
            )),
        }
    }

    pub(crate) async fn status(&self) -> Result<Box<Status>, Response> {
        match self.backend().await {
            Err(text) => Err(error(StatusCode::SERVICE_UNAVAILABLE, text)),
            Ok(Backend::Corrupt(status)) => Ok(Box::new((**status).clone())),
            Ok(Backend::Node(requests)) => requests.status().await.ok_or_else(|| {
                error(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "the node is not responding",
                )
            }),
        }
    }

    /// Returns the handle that starts change streams.
    pub async fn streams(&self) -> Result<Streams, Refusal> {
        Ok(Streams {
            node: self.node().await?,
            dumps: self.dumps.clone(),
            tracker: self.tracker.clone(),
            keys: self.keys.clone(),
            budget: self.limits.budget.clone(),
            turns: self.limits.turns.clone(),
        })
    }

    /// Like [`streams`](Self::streams), and counts the request as a stream, which has no time limit.
    async fn streams_for(
        &self,
        Caller {
            account,
            connection,
            ..
        }: &Caller,
    ) -> Result<Streams, Refusal> {
        let is_shared = self.admission.terms.borrow().has_readers();
        connection.stream(self.limits.readers.take(account, is_shared).map_err(|held| {
let text = format!(
                "Too many change streams: the {account} has {held} of this node's {READERS_MAX}, and the \
                 rest are in use or kept for other tokens. Close some, or use another node."
);
Refusal::new(ErrorCode::TooManyRequests, text)
})?);
        self.streams().await
    }

    pub(crate) async fn change_cdc(&self, change: CdcChange) -> Result<Json<Done>, Failure> {
        self.node().await?.change_cdc(change).await?;
        Ok(Json(Done { done: true }))
    }

    /// Sends a request to the node and turns the outcome into an HTTP response.
    pub(crate) async fn done<F>(
        &self,
        request: impl FnOnce(Arc<NodeHandle>) -> F,
    ) -> Result<Json<Done>, Response>
    where
        F: Future<Output = Result<(), Refusal>>,
    {
        let node = self.node().await.map_err(node_refusal)?;
        request(node).await.map_err(node_refusal)?;
        Ok(Json(Done { done: true }))
    }
}
