//! Runs the admin port's HTTP server, whose requests the node answers. [`routes`] lists the
//! endpoints.

pub mod auth;
pub mod changes;
pub mod connections;
pub mod consumers;
pub mod cross_site;
pub mod databus;
pub mod failover;
pub mod files;
pub mod legacy;
pub mod metrics;
pub mod operations;
pub mod retention;
pub mod routes;
pub mod schema;
pub mod source_body;
pub mod streaming;
pub mod ui;
pub mod users;
pub mod v1;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, middleware};
use kingbus_core::api::status::{SourceStatus, Status};
use kingbus_core::base::types::NodeId;
use kingbus_core::binlog::gtid::Uuid;
use kingbus_core::log::members::MemberChange;
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::server::StoredAccounts;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::SetOnce;
use tokio::time::timeout;
use tracing::info;

use self::auth::Admission;
use self::auth::admit;
use self::connections::Connections;
use self::operations::Operations;
use super::metrics::history::Sample;
use super::node::handle::NodeHandle;
use crate::config;
use crate::os::TcpListener;
use crate::replicas::local_dump::LocalDumps;
use crate::secret::Keys;
use crate::serve::ports::OPENING;
use crate::source::schema_tracker::SchemaTracker;

/// Maximum request body size. GTID sets can be long.
const BODY_BYTES_MAX: usize = 4 << 20;

/// How long a request waits for the Raft log to open. Most logs open sooner.
const OPENING_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of the liveness check.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// One change in the body of `POST /members`, for example `{"add": {"node": 4, "address": "h:7307"}}` or
/// `{"promote": 4}`.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum Change {
    /// Adds a node as a learner.
    Add {
        /// The node's `cluster.id`.
        node: u64,
        /// The node's peer address.
        address: String,
        /// Whether the leader promotes the node once it has caught up.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        voter: bool,
    },
    /// Promotes a learner to voter.
    Promote(u64),
    /// Demotes a voter to learner.
    Demote(u64),
    /// Removes a node.
    Remove(u64),
}

impl From<Change> for MemberChange {
    fn from(change: Change) -> MemberChange {
        match change {
            Change::Add {
                node,
                address,
                voter,
            } => match (NodeId(node), voter) {
                (id, true) => MemberChange::AddVoter { id, address },
                (id, false) => MemberChange::Add { id, address },
            },
            Change::Promote(node) => MemberChange::Promote(NodeId(node)),
            Change::Demote(node) => MemberChange::Demote(NodeId(node)),
            Change::Remove(node) => MemberChange::Remove(NodeId(node)),
        }
    }
}

/// Response of `GET /status`.
#[derive(Deserialize, Serialize)]
pub struct NodeStatus {
    /// The node's status.
    #[serde(flatten)]
    pub status: Status,
    /// A warning that this port needs no token. None: a token is required.
    #[serde(default)]
    pub admin_open: Option<String>,
}

/// Body of `POST /purge`.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NewPurge {
    /// Purge everything before this binlog file.
    pub to: String,
}

/// The backend that answers admin requests.
#[derive(Clone)]
pub enum Backend {
    /// The running node.
    Node(Arc<NodeHandle>),
    /// Only a fixed status, because the log on disk cannot be trusted.
    Corrupt(Arc<Status>),
}

/// State shared by the admin port's handlers.
#[derive(Clone)]
pub struct Port {
    /// Unset until the Raft log is open.
    pub backend: Arc<SetOnce<Backend>>,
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
    /// Starts in-process binlog dumps.
    pub dumps: LocalDumps,
    /// Provides the schema history.
    pub tracker: Arc<SchemaTracker>,
    /// The node's identity as seen by replicas.
    pub own: Arc<ReplicaIdentity>,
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
    pub(super) async fn node(&self) -> Result<Arc<NodeHandle>, String> {
        match self.backend().await {
            Err(text) => Err(text.to_owned()),
            Ok(Backend::Node(requests)) => Ok(requests.clone()),
            Ok(Backend::Corrupt(_)) => {
                Err("this node's disk cannot be trusted; ask another node".to_owned())
            }
        }
    }

    pub(super) async fn status(&self) -> Result<Box<Status>, Response> {
        match self.backend().await {
            Err(text) => Err(error(StatusCode::SERVICE_UNAVAILABLE, text)),
            Ok(Backend::Corrupt(status)) => Ok(Box::new((**status).clone())),
            Ok(Backend::Node(requests)) => requests
                .status()
                .await
                .ok_or_else(|| error(StatusCode::SERVICE_UNAVAILABLE, "the node does not answer")),
        }
    }

    /// Sends a request to the node and turns the outcome into an HTTP response.
    pub(super) async fn done<F>(&self, request: impl FnOnce(Arc<NodeHandle>) -> F) -> Response
    where
        F: Future<Output = Result<(), String>>,
    {
        let done = match self.node().await {
            Ok(requests) => request(requests).await,
            Err(text) => Err(text),
        };
        match done {
            Ok(()) => Json(json!({ "done": true })).into_response(),
            Err(text) => error(StatusCode::SERVICE_UNAVAILABLE, &text),
        }
    }

    /// Parses and validates the membership changes in a request body.
    pub(super) fn changes(&self, body: &[u8]) -> Result<Vec<MemberChange>, String> {
        let changes: Vec<Change> =
            serde_json::from_slice(body).map_err(|wrong| wrong.to_string())?;
        if !self.clustered {
            let text = "this node stands alone: its configuration has no [cluster]. Add one with this node, \
                        and restart it";
            return Err(text.to_owned());
        }
        let changes: Vec<MemberChange> = changes.into_iter().map(MemberChange::from).collect();
        for change in &changes {
            if let Some(address) = change.new_address()
                && !config::is_address(address)
            {
                return Err(format!(
                    "`{address}` is not HOST:PORT, such as 10.0.0.4:7307"
                ));
            }
        }
        let said: Vec<String> = changes.iter().map(MemberChange::to_string).collect();
        info!("an operator changes the members: {}", said.join(", "));
        Ok(changes)
    }

    async fn set_source(&self, definition: Option<SourceDefinition>) -> Response {
        self.done(|requests| async move { requests.set_source(definition).await })
            .await
    }
}

pub(super) fn error(code: StatusCode, text: &str) -> Response {
    (code, Json(json!({ "error": text }))).into_response()
}

/// Reports whether the process is alive. Cluster state is ignored, because a restart would not fix
/// it.
pub(super) async fn livez(State(port): State<Port>) -> Response {
    let Some(Backend::Node(requests)) = port.backend.get() else {
        // The node is opening its log, or can only report that the log is corrupt.
        return "ok\n".into_response();
    };
    match timeout(LIVENESS_TIMEOUT, requests.status()).await {
        Ok(Some(_)) => "ok\n".into_response(),
        Ok(None) | Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "the node hangs\n").into_response(),
    }
}

pub(super) async fn healthz(State(port): State<Port>) -> Response {
    match port.status().await {
        Err(response) => response,
        Ok(status) if status.serving => "ok\n".into_response(),
        Ok(status) => {
            let because = status.not_serving_because;
            let text = because.unwrap_or_else(|| "not serving replicas yet".to_owned());
            (StatusCode::SERVICE_UNAVAILABLE, text + "\n").into_response()
        }
    }
}

pub(super) async fn status(State(port): State<Port>) -> Response {
    match port.status().await {
        Ok(status) => Json(NodeStatus {
            status: *status,
            admin_open: port.admission.open(),
        })
        .into_response(),
        Err(response) => response,
    }
}

pub(super) async fn history(State(port): State<Port>) -> Response {
    match port.backend().await {
        Ok(Backend::Node(requests)) => Json(requests.history.all()).into_response(),
        Ok(Backend::Corrupt(_)) => Json(Vec::<Sample>::new()).into_response(),
        Err(text) => error(StatusCode::SERVICE_UNAVAILABLE, text),
    }
}

pub(super) async fn metrics(State(port): State<Port>) -> Response {
    let seen = match port.backend.get() {
        Some(Backend::Node(requests)) => requests.history.last(),
        Some(Backend::Corrupt(_)) | None => None,
    };
    let status = match seen {
        Some(status) => status,
        None => match port.status().await {
            Ok(status) => Arc::from(status),
            Err(response) => return response,
        },
    };
    let form = [(header::CONTENT_TYPE, metrics::CONTENT_TYPE)];
    (form, metrics::text(&status)).into_response()
}

pub(super) async fn source(State(port): State<Port>) -> Response {
    match port.status().await {
        Ok(status) => Json::<SourceStatus>(status.source).into_response(),
        Err(response) => response,
    }
}

pub(super) async fn put_source(State(port): State<Port>, body: Bytes) -> Response {
    let definition = match source_body::parse(&body, &port.keys) {
        Ok(definition) => definition,
        Err(text) => return error(StatusCode::BAD_REQUEST, &text),
    };
    info!(
        "an operator names the source {}:{}",
        definition.host, definition.port
    );
    port.set_source(Some(definition)).await
}

pub(super) async fn delete_source(State(port): State<Port>) -> Response {
    info!("an operator ends the following of the source");
    port.set_source(None).await
}

pub(super) async fn pause(State(port): State<Port>) -> Response {
    info!("an operator pauses the following of the source");
    port.done(|requests| async move { requests.follow(false).await })
        .await
}

pub(super) async fn resume(State(port): State<Port>) -> Response {
    info!("an operator has the source followed again");
    port.done(|requests| async move { requests.follow(true).await })
        .await
}

pub(super) async fn members(State(port): State<Port>) -> Response {
    match port.status().await {
        Ok(status) => Json(status.members).into_response(),
        Err(response) => response,
    }
}

pub(super) async fn post_members(State(port): State<Port>, body: Bytes) -> Response {
    match port.changes(&body) {
        Ok(changes) => {
            port.done(|requests| async move { requests.change_members(changes).await })
                .await
        }
        Err(text) => error(StatusCode::BAD_REQUEST, &text),
    }
}

pub(super) async fn purge(State(port): State<Port>, body: Bytes) -> Response {
    let new: NewPurge = match serde_json::from_slice(&body) {
        Ok(new) => new,
        Err(wrong) => return error(StatusCode::BAD_REQUEST, &wrong.to_string()),
    };
    info!("an operator purges what is before {}", new.to);
    port.done(|requests| async move { requests.purge(new.to).await })
        .await
}

pub(super) async fn rejoin(State(port): State<Port>) -> Response {
    info!("an operator lets this node come back with a new disk");
    port.done(|requests| async move { requests.rejoin().await })
        .await
}

pub(super) async fn transfer_leadership(State(port): State<Port>) -> Response {
    info!("an operator has this node hand over");
    port.done(|requests| async move { requests.transfer_leadership().await })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_members_are_read() {
        let body = r#"[{"add":{"node":4,"address":"h:1"}},{"promote":5},{"remove":1}]"#;
        let changes: Vec<Change> = serde_json::from_str(body).expect("accepted");
        let changes: Vec<MemberChange> = changes.into_iter().map(MemberChange::from).collect();
        let added = MemberChange::Add {
            id: NodeId(4),
            address: "h:1".to_owned(),
        };
        let rest = [
            MemberChange::Promote(NodeId(5)),
            MemberChange::Remove(NodeId(1)),
        ];
        assert_eq!(changes, [&[added][..], &rest].concat());
        assert!(serde_json::from_str::<Vec<Change>>(r#"[{"eject":1}]"#).is_err());
    }
}
