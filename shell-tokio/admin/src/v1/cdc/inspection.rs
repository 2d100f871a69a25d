//! Finds the largest transactions and the history of a row, and configures the row index.

use std::ops::RangeInclusive;

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::{Extension, Json};
use kingbus_admin_api::Done;
use kingbus_admin_api::inspection::{HistoryQuery, IndexedTables, RowIndexStatus, TopQuery};
use kingbus_api::input::position::Position;
use kingbus_api::inspection::{RowHistory, Top};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::invalid::InvalidValue;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::StreamOptions;
use kingbus_cdc_runtime::changes::{Reader, Streams, read_lines};
use kingbus_log::state::cdc::CdcChange;
use kingbus_rows::key::KeyLayout;
use kingbus_schema::Selection;
use kingbus_undo::scan::index::Lookup;
use kingbus_undo::scan::{self, Lineage, Scan};

use super::change_range;
use crate::Port;
use crate::server::errors::Failure;
use crate::server::limits::Caller;
use crate::server::signature::JsonBody;
use crate::v1::binlog::time_search;

const TOP_MAX: usize = 1_000;

/// What the changes of one row take at most, unless single rows are huge.
const HISTORY_BYTES: usize = 16 << 20;

pub(crate) async fn top(
    port: Port,
    Extension(caller): Extension<Caller>,
    query: Result<Query<TopQuery>, QueryRejection>,
) -> Result<Json<Top>, Failure> {
    let (Query(query), streams) = (query?, port.streams_for(&caller).await?);
    let limit = Some(query.limit.unwrap_or(10))
        .filter(|limit| (1..=TOP_MAX).contains(limit))
        .ok_or(format!("limit: must be 1 to {TOP_MAX}"))?;
    let (range, is_cut) = range(
        &streams,
        query.since.as_deref().or(Some("1 hour ago")),
        query.until.as_deref(),
    )
    .await?;
    let options = StreamOptions {
        filter: tables(query.tables.as_deref())?,
        share: caller.share,
        ..Scan::Top(limit).options()
    };
    let mut top = Top::default();
    scan(&streams, "GET /v1/top", range, options, |line| {
        if scan::stream_line(line)?.is_none() {
            top = scan::tagged(line)?;
        }
        Ok(())
    })
    .await?;
    top.start_purged = is_cut && query.since.is_some();
    Ok(Json(top))
}

pub(crate) async fn history(
    port: Port,
    Extension(caller): Extension<Caller>,
    privileges: Option<Extension<Selection>>,
    query: Result<Query<HistoryQuery>, QueryRejection>,
) -> Result<Json<RowHistory>, Failure> {
    let (Query(query), streams) = (query?, port.streams_for(&caller).await?);
    let _memory = caller
        .share
        .reserve(HISTORY_BYTES)
        .map_err(|denied| Refusal::unavailable(denied.to_string()))?;
    let folds_case = port
        .tracker
        .source_traits(&streams.node)
        .await
        .map_err(Refusal::unavailable)?
        .folds_case;
    let filter = tables(Some(&query.table))?.for_source(folds_case);
    let name = filter
        .single_table()
        .ok_or("table: give one DATABASE.TABLE, without wildcards")?;
    let privileges = privileges.map(|one| one.0).unwrap_or_default();
    super::changes::check_privileges(&filter, &privileges, folds_case)?;
    let key = query.key.parse()?;
    let stale = if privileges.is_all() {
        super::freshness::check(&streams).await?.stale
    } else {
        super::freshness::check_for_reader(&streams).await?
    };
    let (wanted, start_purged) =
        range(&streams, query.since.as_deref(), query.until.as_deref()).await?;
    let as_of = match &query.as_of {
        Some(text) => Some(last(&streams, "as_of", text).await?),
        None => None,
    };
    let mut lineage = Lineage::new(key, as_of.map(Scn));
    if as_of.is_some_and(|last| {
        last + 1 < *wanted.start() || last > *wanted.end() && query.until.is_some()
    }) {
        return Err(
            "as_of: it is outside the searched range. Widen that with since or until".into(),
        );
    }
    let schema = port
        .tracker
        .current(&streams.node)
        .await
        .map_err(Refusal::unavailable)?;
    let is_unknown = stale.is_none()
        && schema
            .as_ref()
            .is_some_and(|known| known.never_had(&name, None));
    let schema = schema.unwrap_or_default();
    // An error or a lookup in the index could reveal a hidden key.
    let mut rules = privileges.clone().for_source(folds_case);
    rules.follow_renames(schema.renames(), u64::MAX);
    let hides_columns = rules.may_exclude_columns(&name.0, &name.1)
        || rules.may_inherit_by_name(&name)
        || rules.excluded_relative(&name).is_some();
    if !hides_columns
        && let (Some(definition), _) = schema.at(&name, *wanted.end())
        && let Some(layout) = KeyLayout::defined(&name, definition)
    {
        lineage.check_key(&layout);
    }
    let mut indexed = false;
    while let Some(key) = lineage.key() {
        let ranges = if !query.scan && !hides_columns {
            let lookup = Lookup::new(name.clone(), key.clone(), wanted.clone(), schema.clone());
            port.row_index.ranges(lookup, folds_case).await
        } else {
            None
        };
        indexed |= ranges.is_some();
        let options = StreamOptions {
            filter: filter.clone(),
            privileges: privileges.clone(),
            share: caller.share.clone(),
            ..Scan::History(name.clone(), key).options()
        };
        for range in ranges.unwrap_or_else(|| vec![wanted.clone()]) {
            scan(
                &streams,
                "GET /v1/row-history",
                range,
                options.clone(),
                |line| lineage.take(line),
            )
            .await?;
        }
        lineage.end_search();
    }
    let mut history = lineage.finish()?;
    // The binlog can be older than the schema history.
    if is_unknown && history.changes.is_empty() {
        let text = format!(
            "{}.{} does not exist. Check its spelling and case.",
            name.0, name.1
        );
        return Err(Refusal::new(ErrorCode::NotFound, text).into());
    }
    if let Some(wanted) = query.connection {
        let changes = &mut history.changes;
        changes.retain(|change| change.connection.is_none_or(|id| id == wanted));
    }
    let known = port.tables(filter, privileges).await.unwrap_or_default();
    history.unlogged_cascades = known.iter().any(|table| table.unlogged_cascades);
    if let Some(state) = &mut history.as_of {
        state.uncertain |= history.unlogged_cascades;
    }
    let renamed_from = schema.renames().renamed_within(&name, &wanted);
    Ok(Json(RowHistory {
        renamed_from: renamed_from.map(|(database, table)| format!("{database}.{table}")),
        indexed,
        stale,
        start_purged,
        first_scn: Scn(*wanted.start()),
        ..history
    }))
}

pub(crate) async fn index(port: Port) -> Result<Json<RowIndexStatus>, Failure> {
    let (node, state) = (port.node().await?, port.row_index.state());
    let status = node.current_status().await?;
    let purged = status.first_scn.number().saturating_sub(1);
    let through = state.coverage.through.max(purged);
    Ok(Json(RowIndexStatus {
        tables: node.applied_catalog().await?.cdc.indexed_tables,
        transactions: through - purged,
        lag_transactions: status.scn.number().saturating_sub(through),
        bytes: state.bytes,
        error: state.error,
    }))
}

pub(crate) async fn put_index(
    port: Port,
    body: JsonBody<IndexedTables>,
) -> Result<Json<Done>, Failure> {
    let patterns = body.parse()?.tables;
    if tables(Some(&patterns))?.is_all() {
        return Err("tables: give at least one pattern, or *.* for all tables".into());
    }
    port.change_cdc(CdcChange::SetIndexedTables(Some(patterns)))
        .await
}

pub(crate) async fn delete_index(port: Port) -> Result<Json<Done>, Failure> {
    port.change_cdc(CdcChange::SetIndexedTables(None)).await
}

pub(crate) fn tables(patterns: Option<&str>) -> Result<Selection, InvalidValue> {
    patterns
        .unwrap_or_default()
        .parse()
        .map_err(|error| InvalidValue::of("tables", error))
}

async fn scan(
    streams: &Streams,
    client: &str,
    range: RangeInclusive<u64>,
    options: StreamOptions,
    line: impl FnMut(&[u8]) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    if range.is_empty() {
        return Ok(());
    }
    let reader = Reader {
        client: client.to_owned(),
        ..Reader::default()
    };
    let options = StreamOptions {
        until: Some(Scn(*range.end())),
        ..options
    };
    read_lines(streams.scan(reader, *range.start(), options).await?, line).await
}

/// Returns the numbers of the stored transactions between two positions, and whether purged ones may be too.
async fn range(
    streams: &Streams,
    since: Option<&str>,
    until: Option<&str>,
) -> Result<(RangeInclusive<u64>, bool), Failure> {
    let (first, is_cut) = match since {
        Some(text) => first(streams, &change_range::parse("since", text)?).await?,
        None => (
            streams
                .node
                .current_status()
                .await?
                .first_scn
                .number()
                .max(1),
            false,
        ),
    };
    let last = last(streams, "until", until.unwrap_or("latest")).await?;
    if first > last + 1 {
        return Err("the range ends before it starts. Check `since` and `until`".into());
    }
    Ok((first..=last, is_cut))
}

/// Returns the number of the first transaction at or after a position, and whether purged ones may be too.
pub(crate) async fn first(streams: &Streams, since: &Position) -> Result<(u64, bool), Refusal> {
    let next = streams.node.current_status().await?.scn.number() + 1;
    match time_search::locate(&streams.dumps, &streams.node, since)
        .await
        .map(|located| located.found)
    {
        Ok(found) => Ok((
            found.scn.number(),
            matches!(since, Position::Time(_)) && found.is_first && !found.before.is_empty(),
        )),
        Err(refusal) if refusal.code == ErrorCode::NotReceived && is_boundary(since) => {
            Ok((next, false))
        }
        Err(refusal) => Err(refusal),
    }
}

/// Returns the number of the transaction that a position names, or of the last one before a time or offset.
async fn last(streams: &Streams, parameter: &str, text: &str) -> Result<u64, Failure> {
    let position = change_range::parse(parameter, text)?;
    if position == Position::Latest {
        return Ok(streams.node.current_status().await?.scn.number());
    }
    match first(streams, &position).await? {
        (_, true) => Err(Refusal::new(
            ErrorCode::Purged,
            format!("{parameter}: the binlog of that time has been purged. See `kingbus binlogs`"),
        )
        .into()),
        (number, false) => Ok(number - u64::from(is_boundary(&position))),
    }
}

/// Whether a position lies between transactions.
fn is_boundary(position: &Position) -> bool {
    matches!(
        position,
        Position::Earliest | Position::Time(_) | Position::File { .. }
    )
}
