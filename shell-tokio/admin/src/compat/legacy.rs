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
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::states::SourceState;
use kingbus_api::status::{MemberStatus, Status};
use kingbus_api::streams::DEFAULT;
use kingbus_base::types::NodeId;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::members::MemberChange;
use kingbus_platform::config::new_source::{NewSource, without_values};
use kingbus_platform::os::TcpListener;
use kingbus_protocol::auth::Password;
use kingbus_store::node::{audit, source_settings};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::server::connections::Connections;
use crate::server::errors::implied_code;
use crate::server::{cross_site, dispatch};
use crate::{Port, ReplicaIdentity};

/// Shown where kingbus 0.8 showed a password.
const MASKED: &str = "******";

/// How long `start` waits for the source to stream or fail.
const STREAMING_MAX: Duration = Duration::from_secs(10);

/// How long a follower waits to apply a membership change that the leader has confirmed.
const APPLIED_MAX: Duration = Duration::from_secs(2);

/// Slows down the guessing of passwords.
const WRONG_PASSWORD_DELAY: Duration = Duration::from_secs(1);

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

/// The fields of a request that have no effect. Scripts for 0.8 always send some, so they cannot be refused.
#[derive(Default, Deserialize)]
struct Ignored(Map<String, Value>);

impl Ignored {
    /// Adds a warning for each to the response. As in Go, a zero value stands for an omitted field.
    fn report(mut self, answer: Answer) -> Answer {
        let mut answer = answer?;
        self.0
            .retain(|_, value| !value.is_null() && *value != 0 && *value != "");
        let warnings = self.0.keys().map(|field| {
            let reason = match field.as_str() {
                "admin_url" => "set `admin.listen_08` on that node instead",
                "syncer_id" | "syncer_uuid" => "the cluster uses its own, from [identity]",
                _ => "the field is unknown",
            };
            format!("{field:?} was ignored: {reason}")
        });
        let warnings: Vec<_> = warnings.collect();
        if !warnings.is_empty() {
            warn!("0.8 API: {:.1000}", warnings.join("; "));
            answer["warnings"] = warnings.into();
        }
        Ok(answer)
    }
}

fn bad(text: impl Display) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, text)
}

fn conflict(text: impl Display) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, text)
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
    #[serde(flatten)]
    ignored: Ignored,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberUpdate {
    name: String,
    new_peer_url: String,
}

fn node_id(name: &str) -> Result<NodeId, ApiError> {
    let number = name.parse::<u64>().ok().filter(|number| *number > 0);
    number
        .map(NodeId)
        .ok_or_else(|| bad("name: must be the node's `cluster.id`"))
}

fn peer_address(field: &str, url: &str) -> Result<String, ApiError> {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    let address = address.trim_end_matches('/');
    if !kingbus_platform::config::is_address(address) {
        return Err(bad(format!(
            "{field}: must be http://HOST:PORT, with the node's peer address"
        )));
    }
    Ok(address.to_owned())
}

fn find_member(status: &Status, id: NodeId) -> Result<&MemberStatus, ApiError> {
    let found = status.members.iter().find(|member| member.node == id.0);
    found.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, format!("member {id} does not exist")))
}

fn check_unused(status: &Status, id: NodeId, address: &str) -> Result<(), ApiError> {
    let mut others = status.members.iter().filter(|member| member.node != id.0);
    match others.find(|member| member.address == address) {
        Some(owner) => Err(conflict(format!(
            "{address} is already used by member {}",
            owner.node
        ))),
        None => Ok(()),
    }
}

/// Responds with the members once this node, which may be a follower, has applied the change.
async fn change(port: &Port, change: MemberChange) -> Answer {
    let changes = vec![change.clone()];
    port.check_changes(&changes).map_err(bad)?;
    port.change_members(changes).await.map_err(internal_error)?;
    let is_applied = |status: &Status| {
        let member = find_member(status, change.id()).ok();
        member.map(|member| &*member.address) == change.new_address().or(change.updated_address())
    };
    let node = port.node().await.map_err(internal_error)?;
    node.status_when(Instant::now() + APPLIED_MAX, is_applied)
        .await;
    success(listed(&*status(port).await?))
}

async fn add_member(State(port): State<Port>, bytes: Bytes) -> Answer {
    let new: Member = body(&bytes)?;
    let id = node_id(&new.name)?;
    let status = status(&port).await?;
    if find_member(&status, id).is_ok() {
        return Err(conflict(format!("member {id} already exists")));
    }
    let address = peer_address("peer_url", &new.peer_url)?;
    check_unused(&status, id, &address)?;
    new.ignored
        .report(change(&port, MemberChange::Add { id, address }).await)
}

async fn change_member(State(port): State<Port>, bytes: Bytes) -> Answer {
    let update: MemberUpdate = body(&bytes)?;
    let id = node_id(&update.name)?;
    let address = peer_address("new_peer_url", &update.new_peer_url)?;
    let status = status(&port).await?;
    find_member(&status, id)?;
    check_unused(&status, id, &address)?;
    change(&port, MemberChange::Update { id, address }).await
}

async fn remove_member(State(port): State<Port>, bytes: Bytes) -> Answer {
    let gone: Member = body(&bytes)?;
    let id = node_id(&gone.name)?;
    let status = status(&port).await?;
    let address = &find_member(&status, id)?.address;
    if !gone.peer_url.is_empty() && peer_address("peer_url", &gone.peer_url)? != *address {
        return Err(conflict(format!(
            "peer_url: member {id} is at {address}. Correct it, or omit it"
        )));
    }
    gone.ignored
        .report(change(&port, MemberChange::Remove(id)).await)
}

/// The body of the syncer start request.
#[derive(Deserialize)]
struct Syncer {
    #[serde(flatten)]
    ignored: Ignored,
    mysql_addr: String,
    mysql_user: String,
    mysql_password: String,
    #[serde(default)]
    semi_sync: bool,
}

impl Syncer {
    /// The cluster's identity cannot change while it runs, so only its own values are in effect.
    fn take_ignored(&mut self, own: &ReplicaIdentity) -> Ignored {
        let mut ignored = std::mem::take(&mut self.ignored);
        ignored.0.retain(|field, value| match field.as_str() {
            "syncer_id" => *value != own.server_id,
            "syncer_uuid" => *value != own.server_uuid.to_string(),
            _ => true,
        });
        ignored
    }
}

async fn start_syncer(State(port): State<Port>, bytes: Bytes) -> Answer {
    let mut syncer: Syncer = body(&bytes)?;
    let ignored = syncer.take_ignored(&port.own);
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
        .admit_and_change_source(change.map_err(bad)?)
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
            Some((SourceState::Streaming, None)) => return ignored.report(success(0)),
            Some((SourceState::Failed, Some(error))) => {
                return Err(internal_error(Refusal::rejected(error)));
            }
            _ if Instant::now() >= until => {
                let cause = state
                    .and_then(|(_, error)| error)
                    .map_or("no response", String::as_str);
                let text =
                    format!("the source is not streaming yet: {cause}. The node keeps retrying");
                return Err(internal_error(Refusal::new(ErrorCode::Timeout, text)));
            }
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

/// The body of the server start request. It can only confirm what the node is configured with.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Server {
    addr: String,
    user: String,
    password: String,
    #[serde(flatten)]
    ignored: Ignored,
}

impl Server {
    async fn check(&self, port: &Port) -> Result<(), ApiError> {
        let listen = &port.own.replicas;
        if !self.addr.is_empty() && !covers(listen, &self.addr) {
            return Err(conflict(format!(
                "addr: this node serves on {listen}. To change that, set `replicas.listen` and restart it"
            )));
        }
        let has_account = !self.user.is_empty() || !self.password.is_empty();
        if has_account && !self.can_replicate(port) {
            sleep(WRONG_PASSWORD_DELAY).await;
            return Err(conflict(
                "user, password: no replication account matches. Create one with `kingbus users add`, \
                 or set `replicas.user` and `replicas.password`",
            ));
        }
        Ok(())
    }

    fn can_replicate(&self, port: &Port) -> bool {
        let config = port.config.borrow().clone();
        if self.user == config.replicas.user {
            return config.replicas.password.is(&self.password);
        }
        let password = Password::new(self.password.as_bytes());
        port.accounts.all().get(&self.user).is_some_and(|account| {
            let mut hashes = account.password_before.iter().chain([&account.password]);
            account.rights.replicate && hashes.any(|hash| hash.is(&password))
        })
    }
}

/// Whether a port that is bound to `listen` accepts connections to the local address `wanted`.
fn covers(listen: &str, wanted: &str) -> bool {
    let [listen, wanted] =
        [listen, wanted].map(|address| address.replace("localhost:", "127.0.0.1:"));
    match listen.rsplit_once(':') {
        Some(("0.0.0.0" | "[::]", port)) => wanted.ends_with(&format!(":{port}")),
        Some(_) | None => listen == wanted,
    }
}

async fn start_server(State(port): State<Port>, bytes: Bytes) -> Answer {
    let server = match bytes.trim_ascii() {
        b"" | b"null" => Server::default(),
        text => body(text)?,
    };
    server.check(&port).await?;
    if status(&port).await?.serving {
        return server.ignored.report(success(""));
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
