//! Reduces Kafka records to what Debezium and a sink can agree on, and lists their differences.

use std::collections::BTreeSet;

use kingbus_harness::kafka::Record;
use serde_json::{Value, json};

/// The fields of `source` that differ between two servers.
pub(crate) const POSITION: [&str; 4] = ["server_id", "gtid", "file", "pos"];

/// Omits Debezium's snapshot. The topics lose their prefix, and a schema is kept only where it changes.
pub(crate) fn comparable(records: &[Record], ignored: &[&str]) -> Vec<Value> {
    let mut last_schema = Value::Null;
    let mut all = Vec::new();
    for record in records {
        let mut value = record.json()["value"].take();
        let mut schema = Value::Null;
        if value.get("schema").is_some() {
            schema = value["schema"].take();
            value = value["payload"].take();
        }
        if let Some(source) = value.get_mut("source") {
            if source["snapshot"] != "false" {
                continue;
            }
            let times = ["ts_ms", "ts_us", "ts_ns"];
            blank(
                source,
                &[&["version", "thread"], &times[..], ignored].concat(),
            );
            blank(&mut value, &times);
        }
        let headers = record
            .headers
            .iter()
            .filter(|(name, _)| name != "kingbus.id" && name != "kingbus.sink");
        let headers = headers.map(|(name, value)| match name.as_str() {
            "__debezium.context.runId" => format!("{name}: {} bytes", value.len()),
            _ => format!("{name}: {}", String::from_utf8_lossy(value)),
        });
        let mut kept = json!({
            "topic": record.topic.split_once('.').map_or("ddl", |(_, table)| table),
            "partition": record.key.as_ref().map(|_| record.partition),
            "key": record.key.as_deref().map(String::from_utf8_lossy),
            "headers": Vec::from_iter(headers),
            "value": value,
        });
        if !schema.is_null() && schema != last_schema {
            last_schema = schema.clone();
            if schema["fields"][0]["field"] == "before" {
                assert_eq!(
                    schema["fields"][0]["fields"].take(),
                    schema["fields"][1]["fields"]
                );
            }
            kept["schema"] = schema;
        }
        all.push(kept);
    }
    all
}

fn blank(object: &mut Value, fields: &[&str]) {
    for field in fields {
        object.get_mut(field).map(Value::take);
    }
}

/// Returns lines of the form `TABLE.PATH: kingbus, Debezium`.
pub(crate) fn differences(ours: &[Value], theirs: &[Value]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (ours, theirs) in ours.iter().zip(theirs) {
        let topic = ours["topic"].as_str().expect("a topic");
        compare(
            topic.rsplit('.').next().expect("a name"),
            ours,
            theirs,
            &mut found,
        );
    }
    assert_eq!(ours.len(), theirs.len(), "{found:#?}");
    found
}

fn compare(path: &str, ours: &Value, theirs: &Value, found: &mut BTreeSet<String>) {
    match (ours, theirs) {
        (Value::Object(a), Value::Object(b)) if a.keys().eq(b.keys()) => {
            for (name, value) in a {
                let path = path.replace(".before", ".after");
                compare(&format!("{path}.{name}"), value, &b[name], found);
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (a, b) in a.iter().zip(b) {
                let name = a["field"]
                    .as_str()
                    .or(a["name"].as_str())
                    .unwrap_or_default();
                compare(&format!("{path}[{name}]"), a, b, found);
            }
        }
        _ if ours == theirs || theirs.is_f64() && ours.as_f64() == theirs.as_f64() => {}
        _ => {
            found.insert(format!(
                "{path}: {:.150}, {:.150}",
                ours.to_string(),
                theirs.to_string()
            ));
        }
    }
}
