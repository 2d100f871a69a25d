//! Tells the destination which tables are stale, and how current its copy is.
//!
//! A record has the whole stored state, so one that is lost or repeated in a takeover does no harm.

use std::sync::Arc;

use kingbus_api::input::time;
use kingbus_api::sink_tables::StaleReason;
use kingbus_rows::Format;
use serde_json::{Value, json};

use crate::queue::Queue;
use crate::worker::{Assignment, Facts, TICK_MS};
use crate::{Config, Partition, Record, RecordKind, Route};

#[derive(Debug, Default)]
pub(crate) struct StatusRecords {
    /// The tables in the last record.
    tables: Value,
    checked_ms: u64,
    sent_ms: u64,
    count: u64,
    /// The next one waits until this many records are done, so that an outage does not pile them up.
    due_after: u64,
}

impl StatusRecords {
    /// Returns the record that is due, which must be pushed next.
    pub(crate) fn take(
        &mut self,
        config: &Config,
        stored: &Assignment,
        facts: &Facts,
        queue: &Queue,
        now_ms: u64,
    ) -> Option<Record> {
        let policy = &config.policy;
        if !policy.has_status_records
            || now_ms < self.checked_ms + TICK_MS
            || queue.records_done() < self.due_after
        {
            return None;
        }
        self.checked_ms = now_ms;
        let tables = tables(stored);
        let is_heartbeat = (policy.heartbeat_ms).is_some_and(|ms| now_ms >= self.sent_ms + ms);
        if tables == self.tables && !is_heartbeat {
            return None;
        }
        self.tables = tables;
        self.sent_ms = now_ms;
        self.count += 1;
        self.due_after = queue.records_pushed() + 1;
        Some(self.record(config, stored, facts))
    }

    fn record(&self, config: &Config, stored: &Assignment, facts: &Facts) -> Record {
        // Debezium consumers treat every record with `op` as a row change.
        let field = match config.stream.format {
            Format::Kingbus => "op",
            Format::Debezium | Format::Maxwell => "type",
        };
        let mut value = json!({
            field: "status",
            "sink": config.name,
            "scn": stored.position.scn.0,
            "current_as_of": facts.current_as_of_us.map(time::format),
        });
        for (name, tables) in self.tables.as_object().into_iter().flatten() {
            value[name] = tables.clone();
        }
        let route = Route {
            topic: (config.topics.as_ref())
                .map_or_else(String::new, |topics| topics.status.clone()),
            table: Arc::new(("*".to_owned(), "*".to_owned())),
            partition: Partition::First,
            is_dead_letter: false,
            rejection: None,
        };
        Record {
            route: Arc::new(route),
            kind: RecordKind::Status,
            scn: stored.position.scn,
            id: format!("{}/status/{}", stored.sequence(), self.count),
            key: json!({ "sink": config.name }).to_string().into(),
            value: value.to_string().into(),
            avro_schema: None,
            headers: None,
        }
    }
}

fn tables(stored: &Assignment) -> Value {
    let stale = stored.delivery.stale.marks().map(|(tables, mark)| {
        json!({
            "database": tables.database(),
            "table": tables.table(),
            "reasons": Vec::from_iter(mark.reasons().map(StaleReason::as_str)),
            "scn": mark.scn.0,
        })
    });
    let reading = stored.jobs().map(|job| match &*job.tables {
        "" => "*.*",
        patterns => patterns,
    });
    json!({
        "stale": Vec::from_iter(stale),
        "reading": Vec::from_iter(reading),
        "tracks_tables": !stored.delivery.misses_cascades,
    })
}
