//! Serves `GET /v1/changes`, which streams row changes as JSON lines until the client disconnects.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use kingbus_core::api::input::position::Position;
use kingbus_core::api::refusal::{ErrorCode, Refusal};
use kingbus_core::api::status::Status;
use kingbus_core::binlog::gtid::GtidSet;
use kingbus_core::rows::resume;
use kingbus_core::rows::{Changes, Filter, StreamOptions};
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::change_range::{self, Rejection};
use super::change_stream::Stream;
use super::limits::{Caller, READERS_MAX};
use super::signature::JsonLines;
use super::streaming::StreamingBody;
use super::{Port, error, refused};
use crate::node::handle::{NODE_UNRESPONSIVE, NodeHandle};
use crate::replicas::local_dump::LocalDumps;

/// Maximum number of line buffers in flight to one reader.
const BUFFERS_MAX: usize = 2;

/// How long to wait for this node to catch up when a reader arrives from a node that was further
/// ahead.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

const EVENT_STREAM: &str = "text/event-stream";

/// Query parameters of `GET /v1/changes`.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct WantedChanges {
    /// Start after this position: the `scn` of a line, a GTID, a GTID set, a time, `FILE:OFFSET`,
    /// `earliest` or `latest`.
    /// Default: `latest`
    after: Option<String>,
    /// Start at the stored position of this consumer, instead of `after`.
    consumer: Option<String>,
    /// Stop after this `scn` or GTID, before this time or `FILE:OFFSET`, or with `latest` at the
    /// current end of the binlog.
    /// Default: never
    until: Option<String>,
    /// Table patterns, such as `shop.*,!shop.log`.
    /// Default: all
    tables: Option<String>,
    /// `skip`: report each undecodable event in an error line and continue.
    /// Default: end the stream
    errors: Option<String>,
    /// Line format: `kingbus`, `debezium` or `maxwell`.
    /// Default: `kingbus`
    format: Option<String>,
}

pub(super) async fn changes(
    State(port): State<Port>,
    Extension(caller): Extension<Caller>,
    rights: Option<Extension<Filter>>,
    headers: HeaderMap,
    asked: Result<Query<WantedChanges>, QueryRejection>,
) -> Result<JsonLines, Response> {
    let wrong = |text: String| error(StatusCode::BAD_REQUEST, &text);
    let Query(mut asked) = asked.map_err(|rejection| wrong(rejection.body_text()))?;
    let said = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    if let Some(id) = said("last-event-id") {
        (asked.after, asked.consumer) = (Some(id.to_owned()), None);
    }
    let is_event_stream = said("accept").is_some_and(|kinds| kinds.contains(EVENT_STREAM));
    let wanted = StreamOptions {
        rights: rights.map(|rights| rights.0).unwrap_or_default(),
        is_event_stream,
        share: caller.share.clone(),
        ..asked.wanted().map_err(wrong)?
    };
    let (to, lines) = mpsc::channel(BUFFERS_MAX);
    let stream = begin(&port, &asked, wanted, caller, to)
        .await
        .map_err(|(status, refusal)| refused(status, refusal))?;
    tokio::spawn(stream.run());
    let kind = if is_event_stream {
        EVENT_STREAM
    } else {
        "application/x-ndjson"
    };
    let head = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-store"),
    ];
    Ok(JsonLines::new((head, Body::new(StreamingBody(lines)))))
}

fn unavailable(text: impl Into<String>) -> Rejection {
    node_refused(Refusal::unavailable(text))
}

fn node_refused(refusal: Refusal) -> Rejection {
    (StatusCode::SERVICE_UNAVAILABLE, refusal)
}

async fn begin(
    port: &Port,
    asked: &WantedChanges,
    mut wanted: StreamOptions,
    caller: Caller,
    to: mpsc::Sender<Option<Bytes>>,
) -> Result<Stream, Rejection> {
    if let Some(name) = wanted.filter.outside_of(&wanted.rights) {
        let text =
            format!("this token may not read {name}; see admin.readers in the configuration");
        return Err((
            StatusCode::FORBIDDEN,
            Refusal::new(ErrorCode::Forbidden, text),
        ));
    }
    let Caller {
        account,
        connection,
        ..
    } = caller;
    let is_shared = port.admission.terms.borrow().has_readers();
    let slot = port.limits.readers.take(&account, is_shared);
    connection.stream(slot.map_err(|held| {
        let text = format!(
            "Too many change streams: the {account} has {held} of this node's {READERS_MAX}, and the rest \
             are in use or kept for other tokens. Close some, or use another node."
        );
        node_refused(Refusal::new(ErrorCode::TooManyRequests, text))
    })?);
    let requests = port.node().await.map_err(unavailable)?;
    let began = Instant::now();
    let executed = loop {
        match start(&port.dumps, &requests, asked).await {
            Err((StatusCode::CONFLICT, _)) if began.elapsed() < CATCH_UP_TIMEOUT => {
                sleep(CATCH_UP_TIMEOUT / 20).await
            }
            found => break found?,
        }
    };
    let history =
        (port.tracker).for_consumer(&requests, |file| !executed.contains_set(&file.gtids));
    wanted.history = history.await.map_err(unavailable)?;
    if let Some(until) = &asked.until {
        let until = change_range::parse("until", until)?;
        wanted.until = change_range::last_scn(&port.dumps, &requests, &until).await?;
    }
    let ends = asked.until.is_some() && wanted.until.is_none();
    let request = resume::request("GET /v1/changes", executed, ends);
    let dump = port.dumps.begin_for(request, wanted.share.clone());
    Ok(Stream {
        changes: Changes::new(wanted),
        dump: dump.ok_or_else(|| unavailable(NODE_UNRESPONSIVE))?,
        to,
        connection,
        budget: port.limits.budget.clone(),
        turns: port.limits.turns.clone(),
        tracker: port.tracker.clone(),
        node: requests,
        out: Vec::new(),
        flushed: Instant::now(),
    })
}

/// Returns the GTID set to start after, if this node can serve everything that follows it.
async fn start(
    dumps: &LocalDumps,
    requests: &NodeHandle,
    asked: &WantedChanges,
) -> Result<GtidSet, Rejection> {
    let mut status = requests
        .status()
        .await
        .ok_or_else(|| unavailable(NODE_UNRESPONSIVE))?;
    if let Some(text) = status
        .not_serving_because
        .as_ref()
        .filter(|_| !status.serving)
    {
        return Err(unavailable(format!("{text}. Use another node")));
    }
    let after = asked.place(&status).map_err(|text| {
        (
            StatusCode::BAD_REQUEST,
            Refusal::new(ErrorCode::InvalidRequest, text),
        )
    })?;
    let after = change_range::parse("after", &after)?;
    // Try the node first, so that a reader that needs no archived binlog does not depend on the
    // archive.
    match served(dumps, requests, &status, &after).await {
        Err((StatusCode::GONE, _)) => {}
        Ok(_) if after == Position::Earliest && !status.purged.is_empty() => {}
        here => return here,
    }
    let archive = dumps.archive();
    archive.current(&status).await.map_err(unavailable)?;
    archive.extend_start(&mut status);
    served(dumps, requests, &status, &after).await
}

/// Like `start`, but only for the range of binlog that `status` reports.
async fn served(
    dumps: &LocalDumps,
    requests: &NodeHandle,
    status: &Status,
    after: &Position,
) -> Result<GtidSet, Rejection> {
    let executed = change_range::executed(dumps, requests, status, after).await?;
    let missing = status.purged.minus(&executed);
    if missing.is_empty() {
        return Ok(executed);
    }
    let (first, file) = (
        status.first_scn,
        status.first_file.as_deref().unwrap_or_default(),
    );
    let text = format!(
        "the requested changes have been purged; the oldest stored SCN is {first}, in {file}. Missing: \
         {missing}"
    );
    Err((StatusCode::GONE, Refusal::new(ErrorCode::Purged, text)))
}

impl WantedChanges {
    fn place(&self, status: &Status) -> Result<String, String> {
        match (&self.after, &self.consumer) {
            (Some(_), Some(_)) => Err("give either after=... or consumer=...".to_owned()),
            (Some(after), None) => Ok(after.trim().to_owned()),
            (None, None) => Ok("latest".to_owned()),
            (None, Some(name)) => {
                let known = status.consumers.iter().find(|known| known.name == *name);
                let known = known.map(|known| known.scn.to_string());
                known.ok_or_else(|| {
                    let ask = format!("Store one with PUT /v1/consumers/{name}, or give after=...");
                    format!("consumer {name} has no stored position. {ask}")
                })
            }
        }
    }

    fn wanted(&self) -> Result<StreamOptions, String> {
        let tables = self.tables.as_deref().unwrap_or_default();
        let format = self.format.as_deref().unwrap_or("kingbus");
        Ok(StreamOptions {
            filter: tables.parse().map_err(|error| format!("tables: {error}"))?,
            format: format.parse().map_err(|error| format!("format: {error}"))?,
            tolerant: match self.errors.as_deref() {
                None => false,
                Some("skip") => true,
                Some(other) => {
                    return Err(format!("errors: unknown value `{other}`; expected skip"));
                }
            },
            ..StreamOptions::default()
        })
    }
}
