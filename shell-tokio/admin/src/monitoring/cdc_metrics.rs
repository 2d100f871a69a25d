//! Exports the metrics of the query server and the sinks.

use kingbus_api::cdc::{SinkState, SinkStatus};
use kingbus_api::sink_tables::{TableState, VerifyResult};
use kingbus_api::status::Status;
use kingbus_platform::metrics::exposition::Exposition;

pub(crate) fn add(page: &mut Exposition, status: &Status) {
    if let Some(health) = status
        .query_server
        .as_ref()
        .and_then(|server| server.health.as_ref())
    {
        page.one(
            "query_server_up",
            "Whether the query server is usable",
            u8::from(health.error.is_none()),
        );
        page.one(
            "query_server_lag_seconds",
            "Age of the oldest transaction that the query server lacks",
            health.lag_ms as f64 / 1e3,
        );
    }
    let labels: Vec<_> = status
        .sinks
        .iter()
        .map(|sink| [("sink", sink.name.clone())])
        .collect();
    let each = |value: fn(&SinkStatus) -> f64| {
        labels
            .iter()
            .map(|one| &one[..])
            .zip(status.sinks.iter().map(value))
    };
    page.gauge(
        "sink_up",
        "Whether a sink is running without errors",
        each(|sink| f64::from(sink.state == SinkState::Running)),
    );
    page.gauge(
        "sink_lag_seconds",
        "Age of a sink's oldest unacknowledged transaction",
        each(|sink| sink.report.lag_ms as f64 / 1e3),
    );
    page.gauge(
        "sink_stale_tables",
        "Stale tables of a sink. A group such as shop.* counts as one",
        each(|sink| count_tables(sink, TableState::Stale)),
    );
    page.gauge(
        "sink_snapshot_running",
        "Whether a sink has tables left to read",
        each(|sink| count_tables(sink, TableState::Reading)),
    );
    page.counters(
        "sink_records_total",
        "Acknowledged records",
        each(|sink| sink.report.records as f64),
    );
    page.counters(
        "sink_errors_total",
        "Failed delivery attempts",
        each(|sink| sink.report.errors as f64),
    );
    page.counters(
        "sink_dead_letters_total",
        "Records sent to the dead-letter topic",
        each(|sink| sink.report.dead_letters as f64),
    );
    let mut results = Vec::new();
    for sink in &status.sinks {
        let counts = &sink.report.verifications;
        for (result, count) in [
            (VerifyResult::Equal, counts.equal),
            (VerifyResult::Different, counts.different),
            (VerifyResult::NotChecked, counts.not_checked),
        ] {
            let labels = [("sink", sink.name.clone()), ("result", result.to_string())];
            results.push((labels, count as f64));
        }
    }
    page.counters(
        "sink_verifications_total",
        "Scheduled comparisons of a table with its topic, on the leader",
        results.iter().map(|(labels, count)| (&labels[..], *count)),
    );
}

fn count_tables(sink: &SinkStatus, state: TableState) -> f64 {
    sink.tables
        .iter()
        .filter(|table| table.state == state)
        .count() as f64
}
