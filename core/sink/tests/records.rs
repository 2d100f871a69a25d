//! Tests the records of real binlog files: their released bytes, their keys and their schemas.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use kingbus_base::fingerprint::Fingerprint;
use kingbus_binlog::event::make_scn_event;
use kingbus_cdc::{Changes, StreamOptions, connect_schemas};
use kingbus_sink::{Record, RecordKind};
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

pub(crate) fn records(file: &str, settings: &Value) -> Vec<Record> {
    decode(file, settings).0
}

/// Also returns the sink's options, with the schema history at the end of the file.
#[allow(clippy::disallowed_methods, reason = "it reads the corpus")]
fn decode(file: &str, settings: &Value) -> (Vec<Record>, StreamOptions) {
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
        ..options.clone()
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
    let history = changes.into_history().map(Arc::new);
    (node.delivered, StreamOptions { history, ..options })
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
            let mut all = FILES.map(|file| records(file, &settings)).concat();
            if schema && destination == "kafka" {
                remove_ddl_schemas(&mut all);
            }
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

/// Version 1.0 sent the schemaless DDL record, with a null schema.
fn remove_ddl_schemas(all: &mut [Record]) {
    let plain = FILES
        .map(|file| records(file, &json!({ "kafka": "x" })))
        .concat();
    for (record, plain) in all.iter_mut().zip(plain) {
        if record.kind == RecordKind::Notice {
            [record.key, record.value] = [plain.key, plain.value].map(|bytes| {
                json!({ "schema": null, "payload": parse(&bytes) })
                    .to_string()
                    .into()
            });
        }
    }
}

fn parse(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).expect("JSON")
}

#[test]
fn payloads_are_valid_for_their_schemas() {
    for mut settings in [
        json!({ "schema": true }),
        json!({ "debezium_compatible": true, "table_in_key": "always" }),
        json!({ "debezium_compatible": true, "decimals": "double" }),
        json!({ "debezium_compatible": true, "mask_columns": "*.*.*", "mask_key": "k" }),
    ] {
        settings["kafka"] = "x".into();
        let mut all = FILES.map(|file| records(file, &settings)).concat();
        if settings["schema"] == true {
            all.retain(|record| record.kind == RecordKind::Notice);
        } else {
            let mut headers = all
                .iter()
                .flat_map(|record| record.headers.as_deref())
                .flatten();
            assert!(
                headers
                    .any(|(name, value)| *name == "kingbus.notes"
                        && parse(value)["absent"].is_array())
            );
        }
        for bytes in all
            .iter()
            .flat_map(|record| [&record.key, &record.value])
            .filter(|bytes| !bytes.is_empty())
        {
            let message = parse(bytes);
            assert_valid(&message["schema"], &message["payload"]);
        }
    }
}

pub(crate) fn assert_valid(schema: &Value, value: &Value) {
    let is_valid = match (schema["type"].as_str().expect("a type"), value) {
        (_, Value::Null) => schema["optional"] == true,
        ("struct", Value::Object(object)) => {
            let fields = schema["fields"].as_array().expect("fields");
            for field in fields {
                assert_valid(field, &object[field["field"].as_str().expect("a name")]);
            }
            fields.len() == object.len()
        }
        ("array", Value::Array(items)) => {
            items
                .iter()
                .for_each(|item| assert_valid(&schema["items"], item));
            true
        }
        ("int16" | "int32" | "int64", _) => value.is_i64(),
        ("float" | "double", Value::Number(_))
        | ("string" | "bytes", Value::String(_))
        | ("boolean", Value::Bool(_)) => true,
        _ => false,
    };
    assert!(is_valid, "{value} for {schema}");
}

#[test]
fn schemas_from_the_history_are_those_of_the_records() {
    for file in ["mysql-9.7/row-types", "mariadb-10.11/row-types"] {
        let (all, options) = decode(file, &json!({ "kafka": "x", "debezium_compatible": true }));
        let row = all
            .iter()
            .find(|record| record.kind == RecordKind::Upsert)
            .expect("a row");
        let schemas = connect_schemas(&options, &row.route.table).expect("a known table");
        assert_eq!(parse(&schemas.envelope), parse(&row.value)["schema"]);
        assert_eq!(
            parse(&schemas.key.expect("a key")),
            parse(&row.key)["schema"]
        );
    }
}

#[test]
fn key_names_its_table_if_the_topic_does_not() {
    for (mut settings, names_table) in [
        (json!({ "topic": "all" }), false),
        (json!({ "table_in_key": "auto" }), false),
        (json!({ "table_in_key": "auto", "topic": "all" }), true),
        (
            json!({ "table_in_key": "always", "format": "kingbus" }),
            true,
        ),
        (
            json!({ "table_in_key": "always", "format": "maxwell" }),
            false,
        ),
    ] {
        settings["kafka"] = "x".into();
        for record in records("mysql-9.7/row-types", &settings)
            .iter()
            .filter(|record| !record.key.is_empty())
        {
            let (database, table) = &*record.route.table;
            let expected = (names_table && record.kind != RecordKind::Notice)
                .then(|| format!("s.{database}.{table}"));
            assert_eq!(
                parse(&record.key)["__dbz__physicalTableIdentifier"],
                json!(expected)
            );
        }
    }
}
