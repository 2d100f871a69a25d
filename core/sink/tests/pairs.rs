//! Tests every pair of the declared settings, on a Kafka sink and on a webhook.

use std::collections::BTreeMap;

use kingbus_api::sink_settings::{Destination, Kind, SETTINGS, Secrecy, Setting, SinkSettings};
use kingbus_sink::comparison::{Purpose, Request};
use kingbus_sink::{Config, Record, RecordKind, merge, without_secrets};
use serde_json::{Value, json};

use crate::comparison::{Topic, as_reads};
use crate::records::{assert_valid, records};

const FILE: &str = "mysql-9.7/row-full-metadata";
const SECRET: &str = "s3cret";

/// Returns a setting's values, each with the other settings that it needs.
fn samples(setting: &Setting) -> Vec<Value> {
    let name = setting.name;
    let sasl = json!({ "sasl_mechanism": "PLAIN", "user": "u", "password": SECRET });
    let oauth = json!({ "sasl_mechanism": "OAUTHBEARER", "oauth_token_url": "http://h/" });
    let avro = json!({ "format": "avro", "schema_registry": "http://h/" });
    let (values, needs) = match (name, setting.kind) {
        (_, Kind::Bool) => (json!([true, false]), json!({})),
        ("partitions" | "replication_factor", _) => (json!([2]), json!({ "create_topics": true })),
        (_, Kind::Number(_)) => (json!([2]), json!({})),
        ("ssl_cert" | "ssl_key", _) => (json!([]), json!({ "ssl_cert": "c", "ssl_key": SECRET })),
        ("sasl_mechanism" | "user" | "password", _) => (json!([]), sasl),
        ("oauth_token_url", _) => (json!([]), joined(&sasl, &oauth)),
        ("oauth_scope" | "oauth_extensions", _) => (json!(["a=b"]), joined(&sasl, &oauth)),
        ("schema_registry", _) => (json!([]), avro),
        ("avro_names", _) => (json!(["standard", "legacy"]), avro),
        (_, Kind::Credential(_)) => (json!([SECRET]), json!({})),
        ("url", _) => (json!([format!("http://h/{SECRET}")]), json!({})),
        ("headers", _) => (json!([[format!("Key: {SECRET}")]]), json!({})),
        ("tables", _) => (json!(["*.*,!mysql.*"]), json!({})),
        ("exclude_columns", _) => (json!(["*.*.*a*"]), json!({})),
        ("include_columns", _) => (json!(["*.*.*i*"]), json!({})),
        ("mask_columns", _) => (json!(["*.*.*"]), json!({ "mask_key": SECRET })),
        ("format", _) => (json!(["kingbus", "debezium", "maxwell"]), json!({})),
        ("decimals", _) => (
            json!(["precise", "double"]),
            json!({ "format": "debezium" }),
        ),
        ("on_stale", _) => (json!(["repair,cascade=ignore"]), json!({})),
        ("outbox_topic" | "outbox_key" | "outbox_payload" | "outbox_headers", _) => {
            (json!(["id"]), json!({ "outbox": true, "tables": "*.*" }))
        }
        ("on_reject", _) => (json!(["skip"]), json!({})),
        ("delivery", _) => (json!(["exactly-once"]), json!({})),
        ("repair", _) => (json!(["compare", "resend"]), json!({})),
        ("table_in_key", _) => (json!(["auto", "always", "never"]), json!({})),
        ("topic", _) => (json!(["{prefix}.{table}"]), json!({})),
        ("topic_config", _) => (json!([["a=b"]]), json!({ "create_topics": true })),
        ("producer_properties", _) => (json!([["linger.ms=1"]]), json!({})),
        ("compression", _) => (json!(["zstd"]), json!({})),
        ("max_record_size", _) => (json!(["2MiB"]), json!({})),
        (_, Kind::Text("DURATION")) => (json!(["2s"]), json!({})),
        (_, Kind::Text("NAME" | "TEXT" | "USER" | "HOST:PORT,...") | Kind::Pem) => {
            (json!([name]), json!({}))
        }
        _ => panic!("{name} has no sample"),
    };
    match values.as_array().expect("a list").as_slice() {
        [] => vec![needs],
        values => Vec::from_iter(
            values
                .iter()
                .map(|value| joined(&needs, &json!({ name: value }))),
        ),
    }
}

fn joined(first: &Value, second: &Value) -> Value {
    let fields = [first, second]
        .into_iter()
        .flat_map(|part| part.as_object().expect("an object").clone());
    Value::Object(fields.collect())
}

fn settings(json: &Value) -> SinkSettings {
    serde_json::from_value(json.clone()).expect("settings")
}

#[test]
fn any_two_settings_work_together_or_are_refused_by_name() {
    for (destination, base) in [
        (Destination::Kafka, json!({ "kafka": "k" })),
        (Destination::Webhook, json!({ "url": "http://h" })),
    ] {
        let own = SETTINGS
            .iter()
            .filter(|one| [Destination::Any, destination].contains(&one.destination));
        let all = Vec::from_iter(own.flat_map(samples));
        let mut accepted = 0;
        for (index, first) in all.iter().enumerate() {
            for second in &all[..index] {
                accepted += usize::from(check(&base, &joined(first, second)));
            }
        }
        let pairs = all.len() * (all.len() - 1) / 2;
        assert!(accepted > pairs * 3 / 4, "{accepted} of {pairs}");
    }
}

/// Returns whether the settings are accepted.
fn check(base: &Value, pair: &Value) -> bool {
    let stored = merge(&settings(base), &settings(pair)).expect("no secret moves");
    if let Err(error) = Config::new("s", stored.clone()) {
        let text = error.to_string();
        let is_named = stored.given().any(|setting| text.contains(setting.name));
        assert!(is_named && !text.contains(SECRET), "{pair}: {text}");
        return false;
    }
    let shown = json!(without_secrets(&stored, "h")).to_string();
    assert!(!shown.contains(SECRET), "{pair}: {shown}");
    assert_can_be_unset(&stored, base);
    if stored.outbox != Some(true) {
        assert_records_are_sound(&joined(base, pair));
    }
    true
}

fn assert_can_be_unset(stored: &SinkSettings, base: &Value) {
    let names = stored.given().map(|setting| setting.name);
    let unset = Vec::from_iter(names.filter(|name| base[name].is_null()));
    let rest = merge(stored, &settings(&json!({ "unset": unset }))).expect("unset");
    // These return to the defaults of a new sink.
    let renewed = ["table_in_key", "avro_names", "repair"];
    let is_left =
        |setting: &Setting| base[setting.name].is_null() && !renewed.contains(&setting.name);
    assert!(!rest.given().any(is_left), "{unset:?}");
    assert_eq!(
        rest.given()
            .filter(|one| one.secrecy == Secrecy::Secret)
            .count(),
        usize::from(rest.url.is_some())
    );
    Config::new("s", rest).expect("the defaults are valid");
}

fn assert_records_are_sound(settings: &Value) {
    let mut all = records(FILE, settings);
    all.retain(|record| record.kind != RecordKind::Notice);
    for record in &mut all {
        record.value = record.json_value();
    }
    assert!(!all.is_empty(), "{settings}");
    for bytes in all
        .iter()
        .flat_map(|record| [&record.key, &record.value])
        .filter(|bytes| !bytes.is_empty())
    {
        let message: Value = serde_json::from_slice(bytes).expect("JSON");
        let text = message.to_string();
        assert!(!text.contains(SECRET), "{settings}: {text}");
        if message["schema"].is_object() && settings["debezium_compatible"] == true {
            assert_valid(&message["schema"], &message["payload"]);
        }
    }
    if settings["repair"] == "compare" {
        assert_repair_sends_only_differences(&all, settings);
    }
}

/// The table has lost its first row since these records were sent.
fn assert_repair_sends_only_differences(all: &[Record], settings: &Value) {
    let is_keyed_row =
        |record: &&Record| record.kind != RecordKind::Status && !record.key.is_empty();
    let Some(first) = all.iter().find(is_keyed_row) else {
        return;
    };
    let request = Request {
        table: first.route.table.clone(),
        topic: first.route.topic.clone(),
        sink_id: Topic::sink_id(first),
        purpose: Purpose::Repair,
    };
    let upserts = all
        .iter()
        .filter(|one| one.route.table == request.table && one.kind == RecordKind::Upsert);
    let mut rows = BTreeMap::from_iter(upserts.map(|record| (record.key.clone(), record.clone())));
    let mut topic = Topic::of(rows.values());
    let (lost, _) = rows.pop_first().expect("a row");
    for expected in [vec![lost], Vec::new()] {
        let (sent, _) = topic.repair(&request, as_reads(rows.values()));
        assert_eq!(sent, expected, "{settings}");
    }
}
