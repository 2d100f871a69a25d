//! Formats the lines about the schema history, the query server and the sinks.

use kingbus_api::cdc::{QueryServerHealth, QueryServerStatus, SinkState, SinkStatus};
use kingbus_api::schema::{NameOrigin, SchemaStatus};
use kingbus_api::sink_tables::{SinkTable, TableState};
use kingbus_base::text::printable;
use kingbus_platform::config::units::span;

/// Formats the `schema` lines of `kingbus status`.
pub(super) fn schema_lines(status: &SchemaStatus) -> Vec<String> {
    let report = &status.report;
    let origin = match status.names {
        NameOrigin::Binlog => "column names come from the binlog",
        NameOrigin::History => "column names come from the schema history",
        NameOrigin::Unknown => "the origin of column names is unknown",
        NameOrigin::None => "the change stream has no column names",
    };
    let mut lines = vec![match report.tables {
        _ if status.stopped => format!("{origin}; tracking is off until `kingbus schema snapshot`"),
        Some(tables) => format!(
            "{origin}; tables: {tables}, unknown: {}",
            report.unknown_tables
        ),
        None => origin.to_owned(),
    }];
    lines.extend(
        report
            .error
            .iter()
            .map(|error| format!("cannot read table definitions: {error}")),
    );
    lines.extend(report.grant.iter().map(|grant| {
        format!("to let kingbus see all table definitions, run on the source: {grant};")
    }));
    if report.unlogged_cascades > 0 {
        let named = &report.unlogged_cascade_tables;
        let more = match report.unlogged_cascades.saturating_sub(named.len() as u64) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        lines.push(format!(
            "the source does not log foreign key cascades, so the change stream misses them in {}{more}",
            named.join(", ")
        ));
    }
    lines
}

pub(crate) fn query_server(server: &QueryServerStatus) -> String {
    let health = match &server.health {
        None => "unknown".to_owned(),
        Some(QueryServerHealth {
            error: Some(text), ..
        }) => text.clone(),
        Some(QueryServerHealth {
            lag_transactions: 0,
            ..
        }) => "healthy, no lag".to_owned(),
        Some(health) => format!(
            "lag {} ({} transaction{})",
            span(health.lag_ms / 1_000),
            health.lag_transactions,
            if health.lag_transactions == 1 {
                ""
            } else {
                "s"
            }
        ),
    };
    let role = if server.follows_source {
        " (the current source)"
    } else {
        ""
    };
    printable(&format!(
        "{}@{}{role}: {health}",
        server.user,
        server.address.as_deref().unwrap_or("none")
    ))
    .into_owned()
}

/// Describes a sink in one line.
pub(crate) fn sink(sink: &SinkStatus) -> String {
    if sink.state == SinkState::Unknown {
        return format!(
            "{} to {}: unknown, because this node has no leader",
            sink.name, sink.destination
        );
    }
    let node = sink
        .node
        .map(|id| format!(" on node {id}"))
        .unwrap_or_default();
    format!(
        "{} to {}: {}{node}, lag {}, {} records/s, tables {}",
        sink.name,
        sink.destination,
        sink.state,
        span(sink.report.lag_ms / 1_000),
        sink.report.records_per_s,
        summarize(&sink.tables, sink.tracks_tables)
    )
}

/// Summarizes the tables that are not live.
pub(crate) fn summarize(tables: &[SinkTable], is_tracked: bool) -> &'static str {
    let has = |state| tables.iter().any(|table| table.state == state);
    match (has(TableState::Stale), has(TableState::Reading)) {
        (false, false) if !is_tracked => "unknown",
        (false, false) => "live",
        (false, true) => "reading",
        (true, false) => "stale",
        (true, true) => "stale, reading",
    }
}
