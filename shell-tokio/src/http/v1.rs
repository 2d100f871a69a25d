//! Serves the `/v1` endpoints that are not in [`http`](super::operations::Operation). Long-running
//! requests start an [`Operation`](super::operations::Operation).

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use kingbus_core::api::report::ReplicaReport;
use kingbus_core::api::search::SearchKey;
use kingbus_core::api::status::{SourceStatus, Status};
use kingbus_core::binlog::gtid::{Gtid, GtidSet};
use kingbus_core::binlog::scn::Scn;
use kingbus_core::node::port::ListedFile;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tracing::info;

use super::connections::ConnectionSlot;
use super::{NewPurge, Port, error, source_body};
use crate::cli::init::check;
use crate::os::timestamp;

/// The OpenAPI description of the admin port. A test generates it from the code.
const OPENAPI: &str = include_str!("../../../docs/openapi.json");

/// Maximum number of files in one listing.
pub const FILES_MAX: usize = 100_000;

/// A stored binlog file.
#[derive(Deserialize, Serialize)]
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

impl From<ListedFile> for Binlog {
    fn from(listed: ListedFile) -> Binlog {
        Binlog {
            name: listed.file.name,
            bytes: listed.bytes,
            last_commit: listed.last_commit_us.map(timestamp::text),
            gtids: listed.gtids,
        }
    }
}

/// A client that reads binlog from one of the nodes.
#[derive(Deserialize, Serialize)]
pub struct Replica {
    /// ID of the node that serves the client.
    pub node: u64,
    /// That node's report on the client.
    #[serde(flatten)]
    pub report: ReplicaReport,
}

/// Query parameters of `GET /v1/transaction`. Exactly one is required.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    /// The transaction with this GTID.
    gtid: Option<String>,
    /// The first transaction committed at or after this time.
    time: Option<String>,
    /// The transaction with this sequence change number.
    scn: Option<u64>,
}

/// The location of a transaction.
#[derive(Deserialize, Serialize)]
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
}

pub(super) async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI).into_response()
}

pub(super) async fn alerts(State(port): State<Port>) -> Response {
    match port.status().await {
        Ok(status) => Json(status.alerts).into_response(),
        Err(response) => response,
    }
}

/// Returns the source status from a leader's report made after it applied `entry`.
pub fn source_after(status: &Status, entry: u64) -> Option<&SourceStatus> {
    let reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    let mut later = reports.filter(|report| report.applied >= entry);
    later.find_map(|report| report.source.as_ref())
}

/// Returns the source status as reported by the leader, the only node that replicates from it.
pub fn leaders_source(status: &Status) -> &SourceStatus {
    let reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    let mut sources = reports.filter_map(|report| report.source.as_ref());
    sources.next().unwrap_or(&status.source)
}

pub(super) async fn source(State(port): State<Port>) -> Response {
    match port.status().await {
        Ok(status) => Json(leaders_source(&status)).into_response(),
        Err(response) => response,
    }
}

/// Lists the clients of all nodes.
pub fn all_replicas(status: &Status) -> Vec<Replica> {
    let nodes = status.nodes.iter().filter_map(|node| {
        let report = node.report.as_ref()?;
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

pub(super) async fn replicas(State(port): State<Port>) -> Response {
    match port.status().await {
        Ok(status) => Json(all_replicas(&status)).into_response(),
        Err(response) => response,
    }
}

pub(super) async fn binlogs(State(port): State<Port>) -> Response {
    let listed = match port.node().await {
        Ok(requests) => requests.files(FILES_MAX).await,
        Err(text) => Err(text),
    };
    match listed {
        Ok(all) => {
            let all: Vec<Binlog> = all.into_iter().map(Binlog::from).collect();
            Json(all).into_response()
        }
        Err(text) => error(StatusCode::SERVICE_UNAVAILABLE, &text),
    }
}

pub(super) async fn transaction(
    State(port): State<Port>,
    Extension(stay): Extension<ConnectionSlot>,
    wanted: Result<Query<Wanted>, axum::extract::rejection::QueryRejection>,
) -> Response {
    let search_key = match wanted {
        Ok(Query(wanted)) => wanted.search_key(),
        Err(wrong) => Err(wrong.body_text()),
    };
    let search_key = match search_key {
        Ok(search_key) => search_key,
        Err(text) => return error(StatusCode::BAD_REQUEST, &text),
    };
    let requests = match port.node().await {
        Ok(requests) => requests,
        Err(text) => return error(StatusCode::SERVICE_UNAVAILABLE, &text),
    };
    // Archived files have no index and are scanned from the start.
    stay.remove_deadline();
    match port.dumps.archive().find(&requests, search_key).await {
        Ok(found) => Json(Place {
            scn: found.scn,
            gtid: found.gtid,
            file: found.file,
            position: found.position,
            bytes: found.bytes,
            committed: timestamp::text(found.committed_us),
            is_first: found.is_first,
        })
        .into_response(),
        Err(text) => error(StatusCode::NOT_FOUND, &text),
    }
}

impl Wanted {
    fn search_key(&self) -> Result<SearchKey, String> {
        match (&self.gtid, &self.time, self.scn) {
            (Some(gtid), None, None) => gtid.trim().parse().map(SearchKey::Gtid).map_err(|_| {
                format!("`{gtid}` is no GTID, such as 3e11fa47-71ca-11e1-9e33-c80aa9429562:23")
            }),
            (None, Some(time), None) => timestamp::parse(time).map(SearchKey::Time),
            (None, None, Some(scn)) => Ok(SearchKey::Scn(Scn(scn))),
            _ => Err("give one of gtid=..., time=... and scn=...".to_owned()),
        }
    }
}

impl Port {
    /// Starts an operation and responds with its ID and location.
    pub(super) fn begin<F>(&self, what: String, work: F) -> Response
    where
        F: Future<Output = Result<String, String>> + Send + 'static,
    {
        match self.operations.begin(what, work) {
            Ok(operation) => {
                let place = format!("/v1/operations/{}", operation.id);
                let head = [(header::LOCATION, place)];
                (StatusCode::ACCEPTED, head, Json(operation)).into_response()
            }
            Err(text) => error(StatusCode::TOO_MANY_REQUESTS, &text),
        }
    }
}

pub(super) async fn operations(State(port): State<Port>) -> Response {
    Json(port.operations.all()).into_response()
}

pub(super) async fn operation(State(port): State<Port>, Path(id): Path<String>) -> Response {
    match port.operations.all().into_iter().find(|one| one.id == id) {
        Some(operation) => Json(operation).into_response(),
        None => {
            let text = format!("this node knows no operation {id}: ask the node that began it");
            error(StatusCode::NOT_FOUND, &text)
        }
    }
}

pub(super) async fn purge(State(port): State<Port>, body: Bytes) -> Response {
    let new: NewPurge = match serde_json::from_slice(&body) {
        Ok(new) => new,
        Err(wrong) => return error(StatusCode::BAD_REQUEST, &wrong.to_string()),
    };
    let (this, what) = (port.clone(), format!("purge before {}", new.to));
    info!("an operator begins: {what}");
    port.begin(what, async move {
        let requests = this.node().await?;
        requests.purge(new.to).await.map(|()| String::new())
    })
}

pub(super) async fn transfer_leadership(State(port): State<Port>) -> Response {
    let this = port.clone();
    info!("an operator has another node lead");
    port.begin("hand over".to_owned(), async move {
        let requests = this.node().await?;
        requests.transfer_leadership().await.map(|()| String::new())
    })
}

pub(super) async fn post_members(State(port): State<Port>, body: Bytes) -> Response {
    let changes = match port.changes(&body) {
        Ok(changes) => changes,
        Err(text) => return error(StatusCode::BAD_REQUEST, &text),
    };
    let this = port.clone();
    port.begin("change the members".to_owned(), async move {
        let requests = this.node().await?;
        requests
            .change_members(changes)
            .await
            .map(|()| String::new())
    })
}

pub(super) async fn test_source(State(port): State<Port>, body: Bytes) -> Response {
    let definition = match source_body::parse(&body, &port.keys) {
        Ok(definition) => definition,
        Err(text) => return error(StatusCode::BAD_REQUEST, &text),
    };
    let what = format!("try the source {}:{}", definition.host, definition.port);
    let this = port.clone();
    port.begin(what, async move {
        let (text, facts) = check::check(&definition, &this.keys).await?;
        let Ok(status) = this.status().await else {
            return Ok(text);
        };
        let mut lacks = status.executed.minus(&facts.executed);
        lacks.subtract(&facts.owned);
        match status.first_file {
            Some(_) if !lacks.is_empty() => Err(format!(
                "{text}It would be refused: it lacks transactions that the store has: {lacks}"
            )),
            Some(_) | None => Ok(text),
        }
    })
}

/// Responds with 404 to an unknown path.
pub(super) async fn not_found() -> Response {
    let text = "there is no such request: GET /v1/openapi.json has all of them";
    (StatusCode::NOT_FOUND, Json(json!({ "error": text }))).into_response()
}
