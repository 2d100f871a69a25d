//! Tests that the records of real binlog files keep the bytes that version 1.0 has sent.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use kingbus_base::fingerprint::Fingerprint;
use kingbus_binlog::event::make_scn_event;
use kingbus_cdc::{Changes, StreamOptions};
use kingbus_sink::Record;
use serde_json::{Value, json};

use crate::support::Node;

const FILES: [&str; 11] = [
    "mariadb-10.11/ddl",
    "mariadb-10.11/row-types",
    "mysql-9.7/atomic-ddl-ctas",
    "mysql-9.7/ddl",
    "mysql-9.7/json-partial",
    "mysql-9.7/row-full-metadata",
    "mysql-9.7/row-minimal-image-with-rows-query",
    "mysql-9.7/row-types",
    "mysql-9.7/statement",
    "mysql-9.7/transaction-payload",
    "mysql-9.7/xa",
];

#[allow(clippy::disallowed_methods, reason = "it reads the corpus")]
fn records(file: &str, settings: &Value) -> Vec<Record> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../corpus/{file}.binlog"));
    let dump = [
        make_scn_event(0),
        fs::read(path).expect("a file of the corpus").split_off(4),
    ]
    .concat();
    let mut node = Node::new(settings.clone());
    let options = node.log.config.stream_at(&node.log.stored());
    let mut changes = Changes::new(StreamOptions {
        history: Some(Arc::default()),
        ..options
    });
    let mut events = Vec::new();
    // Lines are then open while their events are drained.
    for mut piece in dump.chunks(61) {
        while !piece.is_empty() || changes.has_more() {
            let mut out = Vec::new();
            piece = &piece[changes.take(piece, &mut out).expect("a sink is tolerant")..];
            events.extend(changes.events(out));
        }
    }
    node.feed(events);
    node.delivered
}

#[test]
fn records_keep_their_released_bytes() {
    let mut summary = String::new();
    for destination in ["kafka", "url"] {
        for (format, schema) in [
            ("kingbus", false),
            ("maxwell", false),
            ("debezium", false),
            ("debezium", true),
        ] {
            let settings = json!({ destination: "x", "format": format, "schema": schema });
            let all = FILES.map(|file| records(file, &settings)).concat();
            let parts = Vec::from_iter(
                all.iter()
                    .map(|record| (&record.route.topic, &record.id, &record.key, &record.value)),
            );
            summary += &format!(
                "{settings} {} {:016x}\n",
                all.len(),
                Fingerprint::of(&parts)
            );
        }
    }
    assert_eq!(summary, include_str!("released_records.txt"));
}
