//! Describes sinks and their tables for people.

use kingbus_admin_api::cdc::SinkDetails;
use kingbus_api::cdc::{SinkState, SinkStatus};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::sink_tables::{SinkTable, StaleReason, TableState};
use kingbus_base::text::printable;
use kingbus_platform::config::units::span;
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
    let state = json!({
        "position": position,
        "transactions after it": status.lag_transactions,
        "snapshot": snapshot,
        "snapshot error": status.snapshot_error,
        "error": report.error,
        "warning": report.warning,
        "records": report.records,
        "failed attempts": report.errors,
        "dead letters": report.dead_letters,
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
        text += &repair_advice(&status, &settings);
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

/// Whether a repair reads the topic back.
pub(super) fn compares(settings: &SinkSettings) -> bool {
    let method = settings.repair.as_deref().unwrap_or_default();
    method.trim().eq_ignore_ascii_case("compare") && settings.markers != Some(true)
}

/// Returns the option that a repair needs to delete rows, unless the sink has one.
pub(super) fn missing_sweep(settings: &SinkSettings) -> Option<&'static str> {
    match settings.kafka {
        _ if settings.markers == Some(true) || compares(settings) => None,
        Some(_) => Some("--repair compare"),
        None => Some("--markers"),
    }
}

fn repair_advice(status: &SinkStatus, settings: &SinkSettings) -> String {
    let sink = &status.name;
    if settings.outbox == Some(true) {
        return format!(
            "Events may be missing. To send them again, run `kingbus sinks reset {sink} --after POSITION`. \
             Then run `kingbus sinks ack {sink}`.\n"
        );
    }
    if status.report.is_repairing {
        return "The sink repairs them automatically.\n".to_owned();
    }
    let has = |reason| status.tables.iter().any(|one| one.reason == Some(reason));
    let mut text = format!("To read the stale tables again, run `kingbus sinks repair {sink}`.\n");
    if let Some(option) = missing_sweep(settings) {
        text += &format!("Without {option}, that deletes no rows at the destination.\n");
    }
    if has(StaleReason::LeftoverRows) && compares(settings) {
        text += &format!(
            "Old rows that one repair has left usually survive the next. `kingbus sinks verify {sink}` says \
             why. To start over, delete the topic if nothing else writes to it, clear the table at its \
             consumers, and repair it.\n"
        );
    }
    if has(StaleReason::Repeated) && settings.markers != Some(true) {
        text += "Each repair duplicates the rows of a table without a key. Clear it at the destination \
                 first, and acknowledge it once it has been read.\n";
    }
    text + &format!(
        "To accept them as they are, run `kingbus sinks ack {sink}`. Both take --tables.\n"
    )
}
