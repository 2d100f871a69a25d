//! Serves `GET /v1/changes`, which streams row changes as JSON lines until the client disconnects.

use std::time::Duration;

use axum::Extension;
use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use kingbus_admin_api::cdc::WantedChanges;
use kingbus_admin_api::headers::{EVENT_STREAM, LAST_EVENT_ID, START_HEADER};
use kingbus_api::dump::ReaderKind;
use kingbus_api::input::position::Position;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::stream_position::{Job, StreamPosition};
use kingbus_base::invalid::InvalidValue;
use kingbus_cdc::resume::{LinePosition, Resumption, Until};
use kingbus_cdc::{StreamOptions, coverage};
use kingbus_cdc_runtime::changes::{Output, Reader};
use kingbus_log::state::cdc::CdcChange;
use kingbus_rows::Format;
use kingbus_schema::{Selection, SourceTraits};
use kingbus_store::node::handle::NodeHandle;
use tokio::time::{Instant, sleep};

use super::change_range;
use crate::Port;
use crate::server::errors::Failure;
use crate::server::limits::Caller;
use crate::server::signature::JsonLines;
use crate::server::streaming::streaming_body;

/// How long to wait for this node to catch up when a reader arrives from a node that was further
/// ahead.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn changes(
    port: Port,
    Extension(caller): Extension<Caller>,
    privileges: Option<Extension<Selection>>,
    headers: HeaderMap,
    asked: Result<Query<WantedChanges>, QueryRejection>,
) -> Result<JsonLines, Failure> {
    let Query(mut asked) = asked?;
    let said = |name: &str| {
        headers
            .get(name)
            .and_then(|value| str::from_utf8(value.as_bytes()).ok())
    };
    if let Some(id) = said(LAST_EVENT_ID) {
        asked.after = Some(id.to_owned());
    } else if asked.after.is_some() && asked.consumer.is_some() {
        return Err("give either after=... or consumer=...".into());
    }
    let is_event_stream = said("accept").is_some_and(|kinds| kinds.contains(EVENT_STREAM));
    let wanted = StreamOptions {
        privileges: privileges
            .map(|privileges| privileges.0)
            .unwrap_or_default(),
        is_event_stream,
        share: caller.share.clone(),
        ..options(&asked)?
    };
    let (lines, start) = begin(&port, &asked, wanted, caller).await?;
    let kind = if is_event_stream {
        EVENT_STREAM
    } else {
        "application/x-ndjson"
    };
    let head = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-store"),
        // Otherwise nginx holds lines back until its buffer is full.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    let start = start.map(|position| [(START_HEADER, position.to_string())]);
    Ok(JsonLines::new((head, start, streaming_body(lines))))
}

/// Starts the stream, and returns the position after which it starts if it can be written down.
async fn begin(
    port: &Port,
    asked: &WantedChanges,
    mut wanted: StreamOptions,
    caller: Caller,
) -> Result<(Output, Option<StreamPosition>), Failure> {
    let node = port.node().await?;
    let catalog = node.applied_catalog().await?;
    let folds_case = catalog
        .identity
        .as_ref()
        .and_then(|source| SourceTraits::of(&source.variables).folds_case);
    let mut privileges = wanted.privileges.clone();
    if privileges.has_exclusions()
        && let Ok(Some(history)) = port.tracker.current(&node).await
    {
        privileges.follow_renames(history.renames(), u64::MAX);
    }
    check_privileges(&wanted.filter, &privileges, folds_case)?;
    let (streams, began) = (port.streams_for(&caller).await?, Instant::now());
    let consumer = asked.consumer.as_deref();
    let resumption = Resumption {
        after: asked.after.as_deref(),
        consumer,
        stored: consumer.and_then(|name| catalog.position(name)),
        tables: asked.tables.as_deref().unwrap_or_default(),
        wants_snapshot: asked.snapshot,
        snapshot_rate: asked.snapshot_rate,
        has_xa_mode: asked.xa.is_some(),
    };
    let after = match resumption.position() {
        Ok(Some(position)) => Position::Scn(position.scn),
        Ok(None) => change_range::parse("after", resumption.after.unwrap_or("latest").trim())?,
        Err(refusal) => return Err((StatusCode::BAD_REQUEST, refusal).into()),
    };
    let found = loop {
        match change_range::start(&port.dumps, &node, &after).await {
            Err((StatusCode::CONFLICT, _)) if began.elapsed() < CATCH_UP_TIMEOUT => {
                sleep(CATCH_UP_TIMEOUT / 20).await
            }
            found => break found,
        }
    };
    let gap = change_range::require_no_gap(&node, &after).await.err();
    let (executed, scn) = found.map_err(|error| gap.clone().unwrap_or(error))?;
    if !catalog.safeguards.abandonments.is_empty()
        && matches!(
            after,
            Position::Scn(_) | Position::Gtid(_) | Position::Gtids(_)
        )
    {
        let received = match resumption.position()?.as_ref().and_then(LinePosition::of) {
            Some(line) => streams.executed_through(line.scn).await?,
            None => executed.clone(),
        };
        let checked = node.current_status().await?.check_consumer(&received);
        checked.map_err(|refusal| (StatusCode::CONFLICT, refusal))?;
    }
    let mut until = Until::Never;
    if let Some(text) = &asked.until {
        let end = change_range::parse("until", text)?;
        until = match change_range::last_scn(&port.dumps, &node, &end).await? {
            Some(scn) => Until::Scn(scn),
            None => Until::Latest(node.current_status().await?.scn),
        };
    }
    if let (Position::Earliest, Some(first), Until::Scn(last)) = (&after, scn, until)
        && (1..=first.number()).contains(&last.number())
    {
        let text = format!(
            "until: the binlog up to there is purged, or a gap follows it. The available changes start after \
             SCN {first}"
        );
        return Err((StatusCode::GONE, Refusal::new(ErrorCode::Purged, text)).into());
    }
    let start = resumption.start(until, &mut wanted)?;
    let accepts_gap = start.starts_snapshot || wanted.tolerant && after == Position::Earliest;
    if let Some(gap) = gap.filter(|_| !accepts_gap) {
        return Err(gap.into());
    }
    if start.starts_snapshot {
        streams
            .check_snapshot(&Job::default(), wanted.clone())
            .await?;
    }
    if let Some(name) = consumer {
        let recorded = catalog.cdc.snapshot_tables.get(name).map(String::as_str);
        if let Some(first) = recorded.filter(|_| asked.snapshot && !start.starts_snapshot) {
            let state = catalog.cdc.consumers.get(name).cloned().unwrap_or_default();
            coverage::check_consumer(&wanted.filter, name, first, &state.tables, folds_case)?;
        }
        let covered = if asked.snapshot {
            Some(resumption.tables)
        } else {
            recorded.map(|first| coverage::remaining(first, resumption.tables, folds_case))
        };
        if let Some(tables) = covered.filter(|_| covered != recorded) {
            record_snapshot_tables(&node, name, tables.to_owned()).await?;
        }
    }
    let reader = Reader {
        client: "GET /v1/changes".to_owned(),
        consumer: asked.consumer.clone(),
        ends: start.ends,
        kind: ReaderKind::Client,
        disconnect: Some(Box::new(move || caller.connection.close())),
    };
    let start = scn.and_then(|scn| start.position(scn));
    Ok((streams.open(reader, executed, wanted).await?, start))
}

/// Does nothing until an upgrade is finalized.
async fn record_snapshot_tables(
    node: &NodeHandle,
    consumer: &str,
    tables: String,
) -> Result<(), Refusal> {
    match node
        .change_cdc(CdcChange::SetSnapshotTables(consumer.to_owned(), tables))
        .await
    {
        Err(refusal) if refusal.code == ErrorCode::UpgradeRequired => Ok(()),
        result => result,
    }
}

/// Fails if the filter names a table that the token may not read.
pub(crate) fn check_privileges(
    filter: &Selection,
    privileges: &Selection,
    folds_case: Option<bool>,
) -> Result<(), Refusal> {
    filter
        .outside_of(&privileges.clone().for_source(folds_case))
        .map_or(Ok(()), |name| {
            Err(Refusal::new(
                ErrorCode::Forbidden,
                format!("this token may not read {name}; see admin.readers in the configuration"),
            ))
        })
}

fn options(asked: &WantedChanges) -> Result<StreamOptions, InvalidValue> {
    let tables = asked
        .tables
        .as_deref()
        .unwrap_or_default()
        .parse::<Selection>();
    let tables = tables.map_err(|error| InvalidValue::of("tables", error))?;
    let filter = tables.without_columns(asked.exclude_columns.as_deref().unwrap_or_default());
    let format = asked.format.as_deref().unwrap_or("kingbus").parse();
    let format = format.map_err(|error| InvalidValue::of("format", error))?;
    let rows_only = choice("lines", &asked.lines, ["all", "rows"])?.unwrap_or(false);
    let xa_at_commit =
        choice("xa", &asked.xa, ["prepared", "committed"])?.unwrap_or(rows_only || asked.snapshot);
    if asked.snapshot && !xa_at_commit {
        return Err(InvalidValue::new(
            "a snapshot needs xa=committed, because it lacks the rows of prepared transactions",
        ));
    }
    if rows_only && !xa_at_commit {
        return Err(InvalidValue::new(
            "xa=prepared needs lines=all, because rows alone do not show a rollback",
        ));
    }
    if asked.schema && format != Format::Debezium {
        return Err(InvalidValue::of(
            "schema",
            "only the debezium format has a schema",
        ));
    }
    if asked.connection.is_some() && (asked.snapshot || asked.consumer.is_some()) {
        return Err(InvalidValue::of(
            "connection",
            "a snapshot or a named consumer needs the changes of all connections",
        ));
    }
    let with_connection = asked.show_connection || asked.connection.is_some();
    if with_connection && asked.schema {
        return Err(InvalidValue::of(
            "schema",
            "it has no field for a connection",
        ));
    }
    Ok(StreamOptions {
        connection: asked.connection,
        with_connection,
        filter: filter.map_err(|error| InvalidValue::of("exclude_columns", error))?,
        format,
        with_keys: asked.keys,
        with_schema: asked.schema,
        rows_only,
        xa_at_commit,
        tolerant: choice("errors", &asked.errors, ["stop", "skip"])?.unwrap_or(false),
        ..StreamOptions::default()
    })
}

/// Parses a parameter that has one word for false and one for true.
fn choice(
    parameter: &str,
    value: &Option<String>,
    [no, yes]: [&str; 2],
) -> Result<Option<bool>, InvalidValue> {
    match value.as_deref().map(str::trim) {
        None => Ok(None),
        Some(word) if word.eq_ignore_ascii_case(no) => Ok(Some(false)),
        Some(word) if word.eq_ignore_ascii_case(yes) => Ok(Some(true)),
        Some(word) => Err(InvalidValue::of(
            parameter,
            format!("unknown value `{word}`; expected {no} or {yes}"),
        )),
    }
}
