//! Compares the datums that the change stream writes with those that are converted from its JSON.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use kingbus_avro::{Converted, Converter, Part};
use kingbus_binlog::event::make_scn_event;
use kingbus_cdc::event::{ChangeKind, Encoding, Event};
use kingbus_cdc::{Changes, StreamOptions};
use kingbus_sink::{Config, Record};
use serde_json::json;

use crate::conversion::record;

#[test]
#[allow(clippy::disallowed_methods, reason = "it reads the corpus")]
fn every_row_of_the_corpus_has_the_bytes_of_its_json() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../corpus");
    let servers = fs::read_dir(corpus).expect("the corpus").flatten();
    let files = servers
        .filter_map(|server| fs::read_dir(server.path()).ok())
        .flatten()
        .flatten();
    let mut compared = 0;
    for path in files.map(|file| file.path()) {
        if path
            .extension()
            .is_some_and(|extension| extension == "binlog")
        {
            let dump = [
                make_scn_event(0),
                fs::read(&path).expect("a binlog").split_off(4),
            ]
            .concat();
            for decimals in ["precise", "string", "double"] {
                compared += compare(&dump, decimals, &path);
            }
        }
    }
    assert!(compared > 500, "{compared}");
}

/// Returns the number of rows.
fn compare(dump: &[u8], decimals: &str, path: &Path) -> usize {
    let settings = json!({
        "kafka": "b:1", "format": "avro", "schema_registry": "http://h", "decimals": decimals,
    });
    let config =
        Config::new("s", serde_json::from_value(settings).expect("settings")).expect("valid");
    let datums = rows(dump, &config, Encoding::Avro);
    let payloads = rows(dump, &config, Encoding::DebeziumRecord);
    assert_eq!(datums.len(), payloads.len(), "{path:?}");
    let mut converter = Converter::new(&config);
    let mut next_id = 0;
    let mut encode = |record: &Record| loop {
        match converter
            .convert(record, Part::Value)
            .expect("it fits its schema")
        {
            Converted::Message(message) => return message,
            Converted::NeedsId(registration) => converter.set_id(&registration, next_id),
            Converted::Unchanged => panic!("it has a value"),
        }
        next_id += 1;
    };
    for (datum, payload) in datums.iter().zip(&payloads) {
        assert!(datum.avro_schema.is_some() && payload.avro_schema.is_none());
        assert_eq!(datum.key, payload.key);
        let expected = encode(payload);
        assert!(encode(datum) == expected, "{path:?}: {:?}", payload.value);
        assert!(
            encode(&record(datum.json_value())) == expected,
            "{path:?}: {:?}",
            payload.value
        );
    }
    datums.len()
}

fn rows(mut dump: &[u8], config: &Config, encoding: Encoding) -> Vec<Record> {
    let mut changes = Changes::new(StreamOptions {
        history: Some(Arc::default()),
        events: Some(encoding),
        ..config.stream.clone()
    });
    let mut rows = Vec::new();
    while !dump.is_empty() || changes.has_more() {
        let mut out = Vec::new();
        // Some files are encrypted or cut off.
        let Ok(taken) = changes.take(dump, &mut out) else {
            break;
        };
        dump = &dump[taken..];
        for event in changes.events(out) {
            if let Event::Change(change) = event
                && change.kind != ChangeKind::Notice
            {
                rows.push(Record {
                    key: change.key,
                    avro_schema: change.avro_schema,
                    ..record(change.value)
                });
            }
        }
        if taken == 0 && !changes.has_more() {
            break;
        }
    }
    rows
}
