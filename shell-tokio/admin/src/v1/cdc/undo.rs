//! Serves the SQL of a small undo, and the rows and table facts from which `kingbus undo` builds any.

use std::str::FromStr;
use std::time::Duration;

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::{Extension, Json};
use kingbus_admin_api::inspection::{UndoQuery, UndoSql};
use kingbus_api::input::position::Position;
use kingbus_api::inspection::{TableFacts, UndoSource};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::invalid::InvalidValue;
use kingbus_binlog::gtid::GtidSet;
use kingbus_cdc::StreamOptions;
use kingbus_cdc_runtime::changes::{Output, Reader, Streams, read_lines};
use kingbus_schema::Name;
use kingbus_sql_client::{Options, SqlClient};
use kingbus_undo::scan::Scan;
use kingbus_undo::{CascadeOrder, Detail, Planner, Scope, Script};
use tokio::time::timeout;

use super::{change_range, freshness, inspection};
use crate::Port;
use crate::server::connections::ConnectionSlot;
use crate::server::errors::Failure;
use crate::server::limits::Caller;
use crate::server::signature::{JsonBody, Text};
use crate::server::streaming::streaming_body;

/// A larger undo needs the command, which keeps its rows in a file.
const SQL_BYTES_MAX: usize = 16 << 20;
const LINES_BYTES_MAX: usize = 8 << 20;
const RESERVATION_BYTES: usize = 1 << 20;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The search for foreign keys can open every table of the server.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn sql(
    port: Port,
    Extension(caller): Extension<Caller>,
    query: Result<Query<UndoQuery>, QueryRejection>,
) -> Result<Json<UndoSql>, Failure> {
    let (Query(query), streams) = (query?, port.streams_for(&caller).await?);
    let options = kingbus_undo::Options {
        on_conflict: list("on_conflict", &query.on_conflict, ',')?
            .pop()
            .unwrap_or_default(),
        ignored: list("ignore", &query.ignore, ',')?,
        time_zone: query.time_zone.clone(),
        exempt_columns: list("exempt_columns", &query.exempt_columns, ',')?,
        commits_each_change: false,
        is_open_ended: query.is_open_ended(),
        is_script: true,
        is_resumed: false,
    };
    let reserve = |bytes| {
        caller
            .share
            .reserve(bytes)
            .map_err(|denied| Refusal::unavailable(denied.to_string()))
    };
    let _lines_memory = reserve(LINES_BYTES_MAX)?;
    let source = freshness::check(&streams).await?;
    let mut planner = Planner::default();
    let mut lines = Vec::new();
    let mut bytes = 0;
    read_lines(
        scan(&query, &streams, &caller, Detail::FullRows).await?,
        |line| {
            if planner.take(line)? {
                lines.push(line.to_vec());
                bytes += line.len() + size_of::<Vec<u8>>();
            }
            check_size(bytes, LINES_BYTES_MAX)
        },
    )
    .await?;
    while let names @ [_, ..] = &planner.unknown_tables()[..] {
        planner.set_facts(names, facts(&streams, names).await?);
    }
    let plan = planner.finish(options, source)?;
    if let Some(mut order) = CascadeOrder::new(&plan) {
        lines = lines
            .into_iter()
            .flat_map(|line| order.take(&line))
            .collect();
    }
    let mut script = Script::start(&plan);
    let mut sql_memory = Vec::new();
    while let Some(line) = lines.pop() {
        script.take(&line);
        let bytes = script.output().text.len();
        check_size(bytes, SQL_BYTES_MAX)?;
        // The response is a second copy.
        while sql_memory.len() * RESERVATION_BYTES < 2 * bytes {
            sql_memory.push(reserve(RESERVATION_BYTES)?);
        }
    }
    script.finish();
    let sql = std::mem::take(&mut script.output().text);
    Ok(Json(UndoSql {
        summary: plan.summary,
        sql,
    }))
}

fn check_size(bytes: usize, bytes_max: usize) -> Result<(), Refusal> {
    if bytes > bytes_max {
        return Err(Refusal::rejected(
            "This undo is too large for one response. Use `kingbus undo`.",
        ));
    }
    Ok(())
}

pub(crate) async fn source(port: Port) -> Result<Json<UndoSource>, Failure> {
    Ok(Json(freshness::check(&port.streams().await?).await?))
}

pub(crate) async fn changes(
    port: Port,
    caller: Extension<Caller>,
    query: Result<Query<UndoQuery>, QueryRejection>,
) -> Result<Text, Failure> {
    rows(Detail::Changes, port, caller, query).await
}

pub(crate) async fn full_rows(
    port: Port,
    caller: Extension<Caller>,
    query: Result<Query<UndoQuery>, QueryRejection>,
) -> Result<Text, Failure> {
    rows(Detail::FullRows, port, caller, query).await
}

async fn rows(
    detail: Detail,
    port: Port,
    Extension(caller): Extension<Caller>,
    query: Result<Query<UndoQuery>, QueryRejection>,
) -> Result<Text, Failure> {
    let Query(query) = query?;
    let output = scan(&query, &port.streams_for(&caller).await?, &caller, detail).await?;
    Ok(Text::new(streaming_body(output)))
}

pub(crate) async fn tables(
    port: Port,
    Extension(stay): Extension<ConnectionSlot>,
    names: JsonBody<Vec<Name>>,
) -> Result<Json<Vec<TableFacts>>, Failure> {
    stay.remove_deadline();
    Ok(Json(facts(&port.streams().await?, &names.parse()?).await?))
}

/// Asks the source and the query server. Each account may see only a part, and the plan warns of the rest.
async fn facts(streams: &Streams, names: &[Name]) -> Result<Vec<TableFacts>, Refusal> {
    let catalog = streams.node.applied_catalog().await?;
    let mut facts = vec![TableFacts::default(); names.len()];
    let statements = kingbus_undo::statements_for_facts(names);
    for server in catalog.query_server().into_iter().chain(catalog.source) {
        let options = Options {
            timeout: STATEMENT_TIMEOUT,
            ..Options::default()
        };
        let login = SqlClient::connect(&server, &streams.keys, &streams.node.host.logins, options);
        let Ok(Ok(mut client)) = timeout(LOGIN_TIMEOUT, login).await else {
            continue;
        };
        client.allow_large_results();
        if let Ok(replies) = client.rows_of_each(&statements).await {
            kingbus_undo::add_facts(&mut facts, names, replies);
        }
        client.close().await;
    }
    Ok(facts)
}

async fn scan(
    query: &UndoQuery,
    streams: &Streams,
    caller: &Caller,
    detail: Detail,
) -> Result<Output, Failure> {
    let filter = inspection::tables(query.tables.as_deref())?;
    let (operations, keys) = (
        list("operations", &query.operations, ',')?,
        list("keys", &query.keys, '\n')?,
    );
    if query.tables.is_some() && filter.is_all()
        || !keys.is_empty() && filter.single_table().is_none()
    {
        return Err("tables: name at least one table, and with keys exactly one".into());
    }
    let scope = Scope {
        operations,
        keys,
        detail,
        connection: query.connection,
        has_tool_tables: filter.single_table().is_some(),
        history: streams.tracker.current(&streams.node).await?,
        ..transactions(query, streams).await?
    };
    let (first, until) = (
        scope.range.0,
        Some(streams.node.current_status().await?.scn),
    );
    let options = StreamOptions {
        filter,
        until,
        share: caller.share.clone(),
        ..Scan::Undo(scope).options()
    };
    Ok(streams
        .scan(
            Reader {
                client: "undo".to_owned(),
                ..Reader::default()
            },
            first,
            options,
        )
        .await?)
}

async fn transactions(query: &UndoQuery, streams: &Streams) -> Result<Scope, Failure> {
    let (node, archive) = (&*streams.node, streams.dumps.archive());
    let gtids = match (&query.target, &query.since, &query.until) {
        (None, Some(since), until) => {
            return range(streams, since, until.as_deref().unwrap_or("latest")).await;
        }
        (Some(target), None, None) => match change_range::parse("target", target)? {
            Position::Gtids(gtids) => gtids,
            one @ (Position::Gtid(_)
            | Position::Scn(_)
            | Position::File {
                offset: Some(_), ..
            }) => GtidSet::of(archive.locate(node, &one).await?.gtid),
            _ => {
                return Err(
                    "target: give a GTID, a GTID set or an SCN. For times, use since and until"
                        .into(),
                );
            }
        },
        _ => return Err("give either a target, or since with an optional until".into()),
    };
    let status = node.current_status().await?;
    let missing = gtids.minus(&status.executed).to_string();
    if !missing.is_empty() {
        return Err(Refusal::new(
            ErrorCode::NotReceived,
            format!("These GTIDs are not in the binlog: {missing:.200}"),
        )
        .into());
    }
    let range = (
        archive.first_of(node, &gtids).await?.scn.number(),
        status.scn.number(),
    );
    Ok(Scope {
        range,
        gtids: Some(gtids),
        ..Scope::default()
    })
}

async fn range(streams: &Streams, since: &str, until: &str) -> Result<Scope, Failure> {
    let (since, until) = (
        change_range::parse("since", since)?,
        change_range::parse("until", until)?,
    );
    let (first, false) = inspection::first(streams, &since).await? else {
        let text = "The range starts before the stored binlog. To undo what is stored, start at `earliest`.";
        return Err(Refusal::new(ErrorCode::Purged, text).into());
    };
    let last = change_range::last_scn(&streams.dumps, &streams.node, &until).await?;
    if last.is_some_and(|last| last.number() + 1 < first) {
        return Err("the range ends before it starts. Check `since` and `until`".into());
    }
    let newest = streams.node.current_status().await?.scn.number();
    Ok(Scope {
        range: (first, last.map_or(newest, |last| last.number().min(newest))),
        ..Scope::default()
    })
}

/// Parses a list. An empty item is an error, because an empty list would mean everything.
fn list<T: FromStr<Err = InvalidValue>>(
    parameter: &str,
    text: &Option<String>,
    separator: char,
) -> Result<Vec<T>, InvalidValue> {
    let items = text.iter().flat_map(|text| text.trim().split(separator));
    items
        .map(|item| {
            item.parse()
                .map_err(|error| InvalidValue::of(parameter, error))
        })
        .collect()
}
