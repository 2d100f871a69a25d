//! Serves the kingbus 0.8 HTTP API for existing scripts. Its requests carry no token, so it has its
//! own loopback-only port, which is disabled unless configured.

use std::fmt::Display;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::{Json, Router};
use kingbus_admin_api::source::{leaders_source, source_after};
use kingbus_api::refusal::Refusal;
use kingbus_api::states::SourceState;
use kingbus_api::status::{MemberStatus, Status};
use kingbus_api::streams::DEFAULT;
use kingbus_base::types::NodeId;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::members::MemberChange;
use kingbus_platform::config::new_source::{NewSource, without_values};
use kingbus_platform::os::TcpListener;
use kingbus_store::node::{audit, source_settings};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::Port;
use crate::server::connections::Connections;
use crate::server::errors::implied_code;
use crate::server::{cross_site, dispatch};

/// Shown where kingbus 0.8 showed a password.
const MASKED: &str = "******";

/// How long `start` waits for the source to stream or fail.
const STREAMING_MAX: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(200);

/// Serves the 0.8 API forever.
pub async fn listen(port: Port, listener: TcpListener) {
    let connections = Connections::new(port.admission.terms.clone());
    let routes = Router::new()
        .route("/cluster", get(cluster))
        .route(
            "/members",
            get(members)
                .post(add_member)
                .put(change_member)
                .delete(remove_member),
        )
        .route("/binlog/syncer/start", put(start_syncer))
        .route("/binlog/syncer/stop", put(stop_syncer))
        .route("/binlog/syncer/status", get(syncer_status))
        .route("/binlog/server/start", put(start_server))
        .route("/binlog/server/stop", put(stop_server))
        .route("/binlog/server/status", get(server_status))
        .layer(middleware::from_fn(reject_cross_site))
        .with_state(port);
    connections.serve(listener, routes).await;
}

/// Rejects cross-site requests, since a web page can reach this port too.
async fn reject_cross_site(request: Request, next: Next) -> Response {
    if dispatch::stream_of(&request) != DEFAULT {
        return ApiError::new(StatusCode::NOT_FOUND, "this API has no streams").into_response();
    }
    match cross_site::refusal(request.headers(), cross_site::is_this_machine, true) {
        Some(text) => ApiError::new(StatusCode::FORBIDDEN, text).into_response(),
        None => audit::on_behalf_of(Some("0.8 API".to_owned()), next.run(request)).await,
    }
}

/// An error response: HTTP status and error.
struct ApiError(StatusCode, Refusal);

impl ApiError {
    fn new(status: StatusCode, text: impl Display) -> ApiError {
        ApiError(status, Refusal::new(implied_code(status), text))
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = json!({ "message": self.1.text, "code": self.1.code });
        (self.0, Json(body)).into_response()
    }
}

type Answer = Result<Json<Value>, ApiError>;

fn success(data: impl Into<Value>) -> Answer {
    Ok(Json(json!({ "message": "success", "data": data.into() })))
}

fn bad(text: impl Display) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, text)
}

fn internal_error(refusal: Refusal) -> ApiError {
    ApiError(StatusCode::INTERNAL_SERVER_ERROR, refusal)
}

fn body<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body).map_err(|error| bad(without_values(&error)))
}

async fn status(port: &Port) -> Result<Box<Status>, ApiError> {
    let requests = port.node().await.map_err(internal_error)?;
    let status = requests.status().await;
    status.ok_or_else(|| internal_error(Refusal::unavailable("the node is not responding")))
}

fn member(member: &MemberStatus, id: Value) -> Value {
    json!({
        "Id": id,
        "peerURLs": [format!("http://{}", member.address)],
        "name": member.node.to_string(),
        "adminURLs": [],
    })
}

fn listed(status: &Status) -> Value {
    let members = status.members.iter();
    members.map(|one| member(one, json!(one.node))).collect()
}

async fn cluster(State(port): State<Port>) -> Answer {
    let status = status(&port).await?;
    let members = status.members.iter().map(|one| {
        let mut shown = member(one, json!(format!("{:x}", one.node)));
        shown["isLeader"] = json!(status.leader == Some(one.node));
        shown
    });
    success(members.collect::<Value>())
}

async fn members(State(port): State<Port>) -> Answer {
    success(listed(&*status(&port).await?))
}

/// A member in a request body. Its name is the node ID.
#[derive(Deserialize)]
struct Member {
    name: String,
    #[serde(default)]
    peer_url: String,
}

impl Member {
    fn node(&self) -> Result<u64, ApiError> {
        let number = self.name.parse::<u64>().ok().filter(|number| *number > 0);
        let text = "name: must be the node's `cluster.id`";
        number.ok_or_else(|| bad(text))
    }
}

async fn change(port: &Port, change: MemberChange) -> Answer {
    port.change_members(vec![change])
        .await
        .map_err(internal_error)?;
    success(listed(&*status(port).await?))
}

async fn add_member(State(port): State<Port>, bytes: Bytes) -> Answer {
    let new: Member = body(&bytes)?;
    let (node, status) = (new.node()?, status(&port).await?);
    if status.members.iter().any(|member| member.node == node) {
        let text = format!("member {node} already exists");
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    }
    let address = new
        .peer_url
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .to_owned();
    if !kingbus_platform::config::is_address(&address) {
        return Err(bad(
            "peer_url: must be http://HOST:PORT, with the node's peer address",
        ));
    }
    let id = NodeId(node);
    change(&port, MemberChange::Add { id, address }).await
}

async fn change_member() -> Answer {
    let text =
        "a member's address cannot be changed. Remove the member, and add it with a new node ID";
    Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, text))
}

async fn remove_member(State(port): State<Port>, bytes: Bytes) -> Answer {
    let gone: Member = body(&bytes)?;
    let (node, status) = (gone.node()?, status(&port).await?);
    if !status.members.iter().any(|member| member.node == node) {
        let text = format!("member {node} does not exist");
        return Err(ApiError::new(StatusCode::NOT_FOUND, text));
    }
    change(&port, MemberChange::Remove(NodeId(node))).await
}

/// The body of the syncer start request. `syncer_id` and `syncer_uuid` are ignored in favor of the
/// cluster's own.
#[derive(Deserialize)]
struct Syncer {
    mysql_addr: String,
    mysql_user: String,
    mysql_password: String,
    #[serde(default)]
    semi_sync: bool,
}

async fn start_syncer(State(port): State<Port>, bytes: Bytes) -> Answer {
    let syncer: Syncer = body(&bytes)?;
    let source = NewSource {
        host: Some(syncer.mysql_addr),
        user: Some(syncer.mysql_user),
        password: Some(syncer.mysql_password),
        semi_sync: Some(syncer.semi_sync),
        ..NewSource::default()
    };
    let requests = port.node().await.map_err(internal_error)?;
    let catalog = requests.catalog().await.map_err(internal_error)?;
    let change = source
        .with_defaults()
        .and_then(|new| source_settings::plan(new, &catalog, &port.keys));
    requests
        .change_source(change.map_err(bad)?)
        .await
        .map_err(internal_error)?;
    let until = Instant::now() + STREAMING_MAX;
    let named_at = status(&port).await?.applied;
    loop {
        sleep(PAUSE).await;
        let status = status(&port).await?;
        let source = source_after(&status, named_at);
        let state = source.map(|source| (source.state, source.error.as_ref()));
        match state {
            Some((SourceState::Streaming, None)) => return success(0),
            Some((SourceState::Failed, Some(error))) => {
                return Err(internal_error(Refusal::rejected(error)));
            }
            // The node keeps retrying in the background.
            _ if Instant::now() >= until => return success(0),
            _ => {}
        }
    }
}

async fn stop_syncer(State(port): State<Port>) -> Answer {
    let requests = port.node().await.map_err(internal_error)?;
    if status(&port).await?.source.host.is_some() {
        requests.follow(false).await.map_err(internal_error)?;
    }
    success("")
}

/// Returns the fields common to the syncer status and the server status.
fn store(status: &Status) -> Value {
    json!({
        "current_gtid": last_gtid(&status.executed),
        "last_binlog_file": status.binlog.file,
        "last_file_position": status.binlog.position,
        "executed_gtid_set": status.executed,
        "purged_gtid_set": status.purged,
    })
}

/// Returns the last GTID if all transactions come from one server.
fn last_gtid(executed: &GtidSet) -> String {
    let mut ranges = executed.ranges().collect::<Vec<_>>();
    match (executed.tsids().count(), ranges.pop()) {
        (1, Some((tsid, _, last))) => format!("{}{last}", tsid.prefix()),
        (_, _) => String::new(),
    }
}

async fn syncer_status(State(port): State<Port>) -> Answer {
    let status = status(&port).await?;
    let (source, own) = (leaders_source(&status), &port.own);
    let place = match (&source.host, source.port) {
        (Some(host), Some(port)) => format!("{host}:{port}"),
        (_, _) => String::new(),
    };
    let mut shown = store(&status);
    shown["syncer_id"] = json!(own.server_id);
    shown["syncer_uuid"] = json!(own.server_uuid.to_string());
    shown["mysql_addr"] = json!(place);
    shown["mysql_user"] = json!(source.user);
    shown["mysql_password"] = json!(MASKED);
    shown["semi_sync"] = json!(source.semi_sync);
    shown["status"] = json!(running(source.state == SourceState::Streaming));
    shown["error"] = json!(source.error);
    success(shown)
}

fn running(runs: bool) -> &'static str {
    if runs { "running" } else { "stopped" }
}

async fn start_server(State(port): State<Port>) -> Answer {
    if status(&port).await?.serving {
        return success("");
    }
    let text = "the node starts serving on `replicas.listen` automatically once it is ready; see GET \
                /binlog/server/status";
    Err(ApiError::new(StatusCode::CONFLICT, text))
}

async fn stop_server() -> Answer {
    let text = "serving cannot be stopped separately. Stop the node instead";
    Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, text))
}

async fn server_status(State(port): State<Port>) -> Answer {
    let status = status(&port).await?;
    let slaves = status.replicas.iter().map(|replica| {
        let (user, place) = replica.client.split_once('@').unwrap_or_default();
        let (host, port) = place.rsplit_once(':').unwrap_or((place, ""));
        json!({
            "replication_state": replica.state,
            "server_id": replica.server_id,
            "server_uuid": replica.uuid,
            "host_name": host,
            "port": port.parse::<u16>().unwrap_or_default(),
            "user": user,
            "password": MASKED,
            "connect_time": "",
            "heartbeat": "",
            "stats": {},
        })
    });
    let mut shown = store(&status);
    shown["slaves"] = slaves.collect();
    shown["addr"] = json!(port.own.replicas);
    shown["user"] = json!(port.own.user);
    shown["password"] = json!(MASKED);
    shown["status"] = json!(running(status.serving));
    shown["error"] = json!(status.not_serving_because);
    success(shown)
}
