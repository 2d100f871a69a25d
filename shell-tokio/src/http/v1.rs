//! Requests of `/v1` beyond those that [`http`](super) has. What takes long is begun as an
//! [`Operation`](super::operations::Operation).

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use kingbus_core::api::report::ReplicaReport;
use kingbus_core::api::search::Sought;
use kingbus_core::api::status::{SourceStatus, Status};
use kingbus_core::binlog::gtid::{Gtid, GtidSet};
use kingbus_core::binlog::scn::Scn;
use kingbus_core::node::port::ListedFile;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tracing::info;

use super::connections::Stay;
use super::{NewPurge, Port, error, source_body};
use crate::cli::init::check;
use crate::os::timestamp as moment;

/// What describes this port for programs. A test makes it from the code.
const OPENAPI: &str = include_str!("../../../docs/openapi.json");

/// Files in one list.
pub const FILES_MAX: usize = 100_000;

/// A stored binlog file.
#[derive(Deserialize, Serialize)]
pub struct Binlog {
    /// Its name.
    pub name: String,
    /// Its length, as far as the store has it.
    pub bytes: u64,
    /// When its last transaction was committed, in UTC; None: not known.
    pub last_commit: Option<String>,
    /// The transactions in it.
    pub gtids: GtidSet,
}

impl From<ListedFile> for Binlog {
    fn from(listed: ListedFile) -> Binlog {
        Binlog {
            name: listed.file.name,
            bytes: listed.bytes,
            last_commit: listed.last_commit_us.map(moment::text),
            gtids: listed.gtids,
        }
    }
}

/// A client that reads binlog from one of the nodes.
#[derive(Deserialize, Serialize)]
pub struct Replica {
    /// The node.
    pub node: u64,
    /// What the node says of it.
    #[serde(flatten)]
    pub report: ReplicaReport,
}

/// What `GET /v1/transaction` looks for: one of these.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    /// This GTID.
    gtid: Option<String>,
    /// The first transaction that was committed then or later.
    time: Option<String>,
    /// The transaction with this sequence change number.
    scn: Option<u64>,
}

/// Where a transaction is.
#[derive(Deserialize, Serialize)]
pub struct Place {
    /// Its sequence change number, by which `GET /v1/changes` goes.
    #[serde(default)]
    pub scn: Scn,
    /// Its GTID.
    pub gtid: Gtid,
    /// The binlog file.
    pub file: String,
    /// Where it begins there.
    pub position: u64,
    /// Its length.
    pub bytes: u64,
    /// When the source committed it, in UTC.
    pub committed: String,
    /// Whether it was looked for by time, and the store has nothing from before that time.
    pub is_first: bool,
}

pub(super) async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI).into_response()
}

pub(super) async fn findings(State(port): State<Port>) -> Response {
    match port.status().await {
        Ok(status) => Json(status.findings).into_response(),
        Err(response) => response,
    }
}

/// The source as the leader saw it when it had applied this entry.
pub fn source_after(status: &Status, entry: u64) -> Option<&SourceStatus> {
    let reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    let mut later = reports.filter(|report| report.applied >= entry);
    later.find_map(|report| report.source.as_ref())
}

/// The source as the leader sees it, which alone follows it.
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

/// The clients of all nodes.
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
    Extension(stay): Extension<Stay>,
    wanted: Result<Query<Wanted>, axum::extract::rejection::QueryRejection>,
) -> Response {
    let sought = match wanted {
        Ok(Query(wanted)) => wanted.sought(),
        Err(wrong) => Err(wrong.body_text()),
    };
    let sought = match sought {
        Ok(sought) => sought,
        Err(text) => return error(StatusCode::BAD_REQUEST, &text),
    };
    let requests = match port.node().await {
        Ok(requests) => requests,
        Err(text) => return error(StatusCode::SERVICE_UNAVAILABLE, &text),
    };
    // An archived file has no index, and is read from its beginning.
    stay.as_long_as_it_takes();
    match port.dumps.archive().find(&requests, sought).await {
        Ok(found) => Json(Place {
            scn: found.scn,
            gtid: found.gtid,
            file: found.file,
            position: found.position,
            bytes: found.bytes,
            committed: moment::text(found.committed_us),
            is_first: found.is_first,
        })
        .into_response(),
        Err(text) => error(StatusCode::NOT_FOUND, &text),
    }
}

impl Wanted {
    fn sought(&self) -> Result<Sought, String> {
        match (&self.gtid, &self.time, self.scn) {
            (Some(gtid), None, None) => gtid.trim().parse().map(Sought::Gtid).map_err(|_| {
                format!("`{gtid}` is no GTID, such as 3e11fa47-71ca-11e1-9e33-c80aa9429562:23")
            }),
            (None, Some(time), None) => moment::parse(time).map(Sought::Time),
            (None, None, Some(scn)) => Ok(Sought::Scn(Scn(scn))),
            _ => Err("give one of gtid=..., time=... and scn=...".to_owned()),
        }
    }
}

impl Port {
    /// Has this done, and says by which name it can be looked at.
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

pub(super) async fn hand_over(State(port): State<Port>) -> Response {
    let this = port.clone();
    info!("an operator has another node lead");
    port.begin("hand over".to_owned(), async move {
        let requests = this.node().await?;
        requests.hand_over().await.map(|()| String::new())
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

/// What is asked for without a path that is known.
pub(super) async fn nothing() -> Response {
    let text = "there is no such request: GET /v1/openapi.json has all of them";
    (StatusCode::NOT_FOUND, Json(json!({ "error": text }))).into_response()
}
