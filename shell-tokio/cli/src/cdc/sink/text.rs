//! Describes sinks and their tables for people.

use kingbus_admin_api::cdc::SinkDetails;
use kingbus_api::cdc::{SinkState, SinkStatus};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::sink_tables::{SinkTable, TableState};
use kingbus_base::text::printable;
use kingbus_platform::config::units::span;
use kingbus_sink::advice;
use serde_json::{Value, json};

use crate::status::cdc::{sink, summarize};
use crate::status::text::table;

const TABLES_SHOWN_MAX: usize = 50;

pub(super) fn list(all: Vec<SinkStatus>) -> String {
    let rows = all.into_iter().map(|sink| {
        let reported = |text: String| match sink.state {
            SinkState::Unknown => "?".to_owned(),
            _ => text,
        };
        [
            sink.name.clone(),
            sink.destination.clone(),
            sink.state.to_string(),
            sink.node.map(|id| id.to_string()).unwrap_or_default(),
            reported(span(sink.report.lag_ms / 1_000)),
            reported(sink.report.records_per_s.to_string()),
            summarize(&sink.tables, sink.tracks_tables).to_owned(),
            sink.report
                .error
                .or(sink.snapshot_error)
                .unwrap_or_default(),
        ]
    });
    table(
        [
            "SINK",
            "DESTINATION",
            "STATE",
            "NODE",
            "LAG",
            "RECORDS/S",
            "TABLES",
            "ERROR",
        ],
        &rows.collect::<Vec<_>>(),
    )
}

pub(super) fn details(
    SinkDetails {
        status,
        position,
        snapshot,
        settings,
        tables,
        warnings,
        ..
    }: SinkDetails,
) -> String {
    let report = &status.report;
    let counter = |count: u64| (status.state != SinkState::Unknown).then_some(count);
    let state = json!({
        "position": position,
        "transactions after it": status.lag_transactions,
        "snapshot": snapshot,
        "snapshot error": status.snapshot_error,
        "error": report.error,
        "warning": report.warning,
        "records": counter(report.records),
        "failed attempts": counter(report.errors),
        "dead letters": counter(report.dead_letters),
        "latest dead letter": status.dead_letter,
        "not fenced": status.fencing_error,
    });
    let lines = |fields: Value| -> String {
        let line = |(name, value): (&String, &Value)| match value {
            Value::Null => String::new(),
            Value::String(text) if text.contains("-----BEGIN") => format!("  {name}: (PEM)\n"),
            Value::String(text) => format!("  {name}: {}\n", printable(text)),
            other => format!("  {name}: {other}\n"),
        };
        fields.as_object().into_iter().flatten().map(line).collect()
    };
    let mut text = format!("{}\n{}", sink(&status), lines(state));
    text += &table_states(tables);
    if status
        .tables
        .iter()
        .any(|table| table.state == TableState::Stale)
    {
        let is_repairing = report.is_repairing && status.state == SinkState::Running;
        text += &advice::for_stale_tables(&status.name, &status.tables, &settings, is_repairing);
    }
    for warning in warnings {
        text += &format!("Note: {}\n", printable(&warning));
    }
    text + "Settings:\n" + &lines(json!(settings))
}

/// Returns what an operator should know after changing these settings.
pub(super) fn consequences(changed: &SinkSettings, details: SinkDetails) -> Vec<String> {
    let SinkDetails {
        status,
        added_tables,
        mut warnings,
        ..
    } = details;
    if status
        .tables
        .iter()
        .any(|table| table.state == TableState::Stale)
    {
        warnings.extend(
            status
                .report
                .warning
                .map(|text| format!("{text}. See `kingbus sinks show {}`.", status.name)),
        );
    }
    if changed.tables.is_some() && !added_tables.is_empty() {
        warnings.push(format!(
            "A snapshot request keeps {} in the sink. Exclude it with `!`.",
            added_tables.join(",")
        ));
    }
    if changed.url.is_some() || changed.kafka.is_some() {
        let text = "If this destination lacks the earlier rows, run `kingbus sinks reset` with --snapshot.";
        warnings.push(text.to_owned());
    }
    warnings
}

fn table_states(mut tables: Vec<SinkTable>) -> String {
    if tables.is_empty() {
        return String::new();
    }
    tables.sort_by_key(|table| {
        (
            table.state != TableState::Stale,
            table.state == TableState::Live,
        )
    });
    let mut text = "Tables:\n".to_owned();
    for table in tables.iter().take(TABLES_SHOWN_MAX) {
        text += &format!("  {}: {}", printable(&table.table), table.state);
        if let (Some(reason), Some(scn)) = (&table.text, table.scn) {
            text += &format!(" because {reason}, at SCN {scn}");
        }
        text += "\n";
    }
    if let Some(rest @ [_, ..]) = tables.get(TABLES_SHOWN_MAX..) {
        text += &format!(
            "  and {} more ({}), which --json shows\n",
            rest.len(),
            summarize(
                rest,
                rest.iter().all(|table| table.state != TableState::Unknown)
            )
        );
    }
    text
}
