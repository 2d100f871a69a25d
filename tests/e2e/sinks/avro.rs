//! Tests Avro sinks with a fake registry, and with Apicurio and Confluent's deserializer.

use std::collections::BTreeSet;
use std::fs;

use apache_avro::Schema;
use apache_avro::reader::datum::GenericDatumReader;
use kingbus_harness::cdc::Stage;
use kingbus_harness::kafka::registry::{Apicurio, FakeRegistry};
use kingbus_harness::kafka::{Broker, Isolation, Record, unique};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;
use serde_json::{Value, json};

use super::{wait_delivered, words};
use crate::changes::types::{FLAGS, all_types};

fn wait_records(broker: &Broker, topic: &str, count: usize) -> Vec<Record> {
    wait::until(&format!("{topic} has {count} records"), || {
        let mut records = broker.raw_records(topic, Isolation::Committed);
        records.retain(|record| record.topic == topic);
        (records.len() >= count).then_some(records)
    })
}

fn wait_stopped(stage: &Stage, sink: &str, reason: &str) {
    wait::until("the sink has stopped", || {
        let status = stage.node().status()?;
        let mut alerts = status["findings"].as_array()?.iter().map(Value::to_string);
        alerts.find(|alert| {
            ["sink-stopped", sink, reason]
                .iter()
                .all(|part| alert.contains(part))
        })
    });
}

fn decode(registry: &FakeRegistry, message: &Option<Vec<u8>>) -> Value {
    let Some(message) = message else {
        return Value::Null;
    };
    let schema = Schema::parse_str(&registry.schema_of(message)).expect("a valid schema");
    let reader = GenericDatumReader::builder(&schema)
        .build()
        .expect("a reader");
    let value = reader
        .read_value(&mut &message[5..])
        .expect("a valid datum");
    value.try_into().expect("JSON")
}

#[test]
fn schemas_follow_ddl_and_a_refused_one_loses_nothing() {
    let broker = Broker::shared();
    let stage = Stage::start("avro", 1, Versions::all(Version::V8_4), &[]);
    let registry = FakeRegistry::start(&stage.scratch);
    let node = stage.node();
    let run = |line: String| node.succeeds(&words(&line));
    let options = format!("--kafka {} {}", broker.address(), registry.options());
    stage.run(&["CREATE DATABASE d"]);

    for delivery in ["--fencing=false", "--delivery exactly-once"] {
        let sink = unique("avro");
        let topic = format!("{sink}.d.t");
        run(format!(
            "sinks add {sink} {options} {delivery} --create-topics --on-reject skip"
        ));
        stage
            .node()
            .wait_output(&["sinks", "test", &sink], "Failed: 0.");
        stage.run(&[
            "CREATE TABLE d.t (id INT PRIMARY KEY, `a b` ENUM('x', 'y') DEFAULT 'y')",
            "INSERT INTO d.t SET id = 1",
        ]);
        wait_delivered(node, &sink);

        // The pause puts good records and the refused one into one batch.
        run(format!("sinks pause {sink}"));
        registry.refuse(409);
        stage.run(&[
            "DELETE FROM d.t",
            "ALTER TABLE d.t ADD n INT NOT NULL",
            "INSERT INTO d.t VALUES (2, 'x', 7)",
        ]);
        run(format!("sinks resume {sink}"));
        wait_stopped(&stage, &sink, "the registry's own reason");
        wait_records(&broker, &topic, 3);
        registry.refuse(403);
        run(format!("sinks resume {sink}"));
        node.wait_output(&["sinks", "show", &sink], "403");
        registry.accept();
        wait_delivered(node, &sink);

        let mut records = wait_records(&broker, &topic, 4);
        if !delivery.ends_with("exactly-once") {
            let mut seen = BTreeSet::new();
            records.retain(|record| seen.insert(record.header("kingbus.id").map(str::to_owned)));
        }
        let summary = records.iter().map(|record| {
            let value = decode(&registry, &record.value);
            json!([decode(&registry, &record.key), value["op"], value["after"]])
        });
        let expected = json!([
            [{ "id": 1 }, "c", { "id": 1, "a_b": "y" }],
            [{ "id": 1 }, "d", null],
            [{ "id": 1 }, null, null],
            [{ "id": 2 }, "c", { "id": 2, "a_b": "x", "n": 7 }],
        ]);
        assert_eq!(summary.collect::<Value>(), expected);
        let ddl = decode(&registry, &wait_records(&broker, &sink, 2)[0].value);
        assert_eq!(ddl["tableChanges"][0]["type"], "CREATE");
        for (flags, message) in [
            (String::new(), &records[3].value),
            (format!("--topic-prefix {sink}"), &records[3].value),
            (format!("--sink {sink} --key"), &records[3].key),
        ] {
            let registered = registry.schema_of(message.as_ref().expect("not null"));
            assert_eq!(run(format!("schema avro d.t {flags}")).trim(), registered);
        }
        run(format!("sinks remove {sink}"));
        stage.run(&["DROP TABLE d.t"]);
    }
    node.refuses(&words("schema avro d.t"), "schema history");
    assert_tables_and_markers_share_a_topic(&stage, &registry, &options);
    assert_wrong_settings_are_explained(&stage, &options);
}

fn assert_tables_and_markers_share_a_topic(stage: &Stage, registry: &FakeRegistry, options: &str) {
    stage.run(&[
        "CREATE TABLE d.a (id INT PRIMARY KEY)",
        "INSERT INTO d.a VALUES (1)",
        "CREATE TABLE d.`ä` (name CHAR(1) PRIMARY KEY)",
        "INSERT INTO d.`ä` VALUES ('x')",
    ]);
    let sink = unique("avro");
    let topic = format!("{sink}.all");
    stage.node().succeeds(&words(&format!(
        "sinks add {sink} {options} --tables d.* --topic {topic} --create-topics --snapshot --markers"
    )));
    let records = wait_records(&Broker::shared(), &topic, 6);
    assert_eq!(
        decode(registry, &records[0].value)["type"],
        "snapshot-start"
    );
    let subjects = registry.subjects();
    for part in ["value", &format!("{topic}.Envelope"), "kingbus.Marker"] {
        let subject = format!("{topic}-{part}");
        assert!(subjects.contains(&subject), "{subject}: {subjects:?}");
    }
    // A snapshot must give a row the same key as the binlog does, including the schema's ID.
    stage.run(&["DELETE FROM d.a"]);
    let last = wait_records(&Broker::shared(), &topic, 8)
        .pop()
        .expect("a tombstone");
    assert!(records.iter().any(|record| record.key == last.key));
}

fn assert_wrong_settings_are_explained(stage: &Stage, options: &str) {
    let node = stage.node();
    let sink = unique("avro");
    let add = |right, wrong| format!("sinks add {sink} {}", options.replace(right, wrong));
    for (right, wrong, part) in [
        ("https://", "https://me:secret@", "--registry-user"),
        ("https://", "", "http://"),
        ("https://", "http://", "registry_ca"),
        ("ca.pem", "password", "PEM"),
        ("--registry-user avro", "", "together"),
        ("--format avro", "", "--format avro"),
    ] {
        node.refuses(&words(&add(right, wrong)), part);
    }
    for (right, wrong, part) in [
        ("/api/", "/", "--schema-registry"),
        ("user avro", "user other", "--registry-user"),
    ] {
        node.succeeds(&words(&add(right, wrong)));
        node.refuses(&["sinks", "test", &sink], part);
        node.succeeds(&["sinks", "remove", &sink]);
    }
}

/// A second sink sends the same changes as Connect JSON, which other tests compare with Debezium's.
#[test]
fn slow_confluents_deserializer_reads_every_type_through_apicurio() {
    let broker = Broker::shared();
    let stage = Stage::start(
        "apicurio",
        1,
        Versions::all(Version::V9_6).source_min(Version::V9_6),
        FLAGS,
    );
    let registry = Apicurio::start(&stage.scratch);
    let run = |line: String| stage.node().succeeds(&words(&line));
    let sink = unique("avro");
    let common = format!(
        "--kafka {} --delivery exactly-once --create-topics --on-stale alert",
        broker.address()
    );
    run(format!(
        "sinks add {sink} {common} --format avro --schema-registry {}",
        registry.url()
    ));
    stage
        .node()
        .wait_output(&["sinks", "test", &sink], "Failed: 0.");
    run(format!(
        "sinks add twin {common} --debezium-compatible --topic-prefix {sink} --ddl-topic json.{sink} \
         --topic json.{sink}.{{database}}.{{table}} --position-topic json.{sink}.position"
    ));

    create_table_of_all_types(&stage);
    let topic = format!("{sink}.d.t");
    let subject = format!("{topic}-value");
    wait_records(&broker, &topic, 4);
    let printed = run("schema avro d.t".to_owned());
    assert_eq!(printed.trim(), registry.latest_schema(&subject));
    registry.set_compatibility(&subject, "BACKWARD");
    stage.run(&[
        "ALTER TABLE d.t ADD price DECIMAL(9,2) NOT NULL DEFAULT -1.5, ADD raw BINARY(2) DEFAULT x'00ff', \
         ADD ratio FLOAT DEFAULT 0.1, ADD flag BOOLEAN DEFAULT TRUE, ADD at DATETIME DEFAULT NOW(), DROP c0",
        "UPDATE d.t SET price = 2 WHERE id = 0",
        "SET binlog_row_image = MINIMAL",
        "UPDATE d.t SET c1 = 2 WHERE id = 1",
        "ALTER TABLE d.t ADD required INT NOT NULL",
        "DELETE FROM d.t WHERE id = 2",
        "TRUNCATE d.t",
        "DROP TABLE d.t",
    ]);
    wait_stopped(&stage, &sink, "Incompatible artifact");
    assert_eq!(wait_records(&broker, &topic, 6).len(), 6);
    registry.set_compatibility(&subject, "NONE");
    run(format!("sinks resume {sink}"));
    wait_delivered(stage.node(), &sink);
    wait_delivered(stage.node(), "twin");

    let mut lines = String::new();
    for (topic, count) in [(&topic, 8), (&sink, 5)] {
        let twins = wait_records(&broker, &format!("json.{topic}"), count);
        for (record, twin) in wait_records(&broker, topic, twins.len())
            .into_iter()
            .zip(twins)
        {
            for (part, avro, json) in [
                ("key", record.key, twin.key),
                ("value", record.value, twin.value),
            ] {
                assert_eq!(avro.is_some(), json.is_some());
                if let Some((avro, json)) = avro.zip(json) {
                    let json = String::from_utf8(json).expect("JSON");
                    lines += &format!("{}\n", json!([topic, part, hex::encode(avro), json]));
                }
            }
        }
    }
    let file = stage.scratch.path().join("messages.jsonl");
    fs::write(&file, lines).expect("written");
    registry.compare(&file);
}

/// Creates `d.t` with three rows of values, and one of nulls.
pub(super) fn create_table_of_all_types(stage: &Stage) {
    let types = all_types(Version::V9_6);
    let columns = (0..)
        .zip(&types)
        .map(|(number, (kind, _))| format!(", c{number} {kind}"));
    let columns: String = columns.collect();
    stage.run(&[
        "CREATE DATABASE d",
        &format!("CREATE TABLE d.t (id INT PRIMARY KEY{columns})"),
    ]);
    for row in 0..4 {
        let values = types
            .iter()
            .map(|(_, values)| *values.get(row).unwrap_or(&"NULL"));
        let values = values.collect::<Vec<_>>().join(", ");
        stage.run(&[&format!("INSERT INTO d.t VALUES ({row}, {values})")]);
    }
}
