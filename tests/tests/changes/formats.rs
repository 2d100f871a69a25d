//! Tests the Debezium, Maxwell and server-sent events formats of the change stream.

use std::path::Path;
use std::{env, fs};

use kingbus_tests::debezium::Debezium;
use kingbus_tests::http;
use kingbus_tests::topology::Topology;
use serde_json::{Value, json};

use super::changes;
use super::types::{FLAGS, fill};

/// Keeps the fields that do not depend on the server or the date. Long strings are replaced by
/// their checksums.
fn stable_fields(line: &Value) -> Value {
    let source = &line["source"];
    let mut kept = json!({
        "op": line["op"], "db": source["db"], "table": source["table"], "row": source["row"],
    });
    for image in ["before", "after"] {
        kept[image] = line[image].clone();
        for value in kept[image]
            .as_object_mut()
            .into_iter()
            .flat_map(|row| row.values_mut())
        {
            if let Some(text) = value.as_str().filter(|text| text.len() > 200) {
                *value = format!("crc32 {}", crc32fast::hash(text.as_bytes())).into();
            }
        }
    }
    kept
}

/// With `DEBEZIUM=record`, the real Debezium engine reads the same binlog and its output is
/// recorded again.
#[test]
fn debezium_format_matches_the_real_engine() {
    let stage = Topology::new("debezium", 1, FLAGS);
    let engine = env::var_os("DEBEZIUM").map(|_| Debezium::prepare(&stage.scratch, &stage.source));
    fill(&stage);
    stage.source.run(&[
        "CREATE TABLE types_.u (id INT PRIMARY KEY, v TEXT)",
        "INSERT INTO types_.u VALUES (1, 'a'), (2, NULL)",
        "UPDATE types_.u SET v = 'b'",
        "UPDATE types_.u SET id = 3 WHERE id = 1",
        "DELETE FROM types_.u",
    ]);
    let mut ours = changes(
        &stage,
        0,
        &[
            "--after", "earliest", "--tables", "types_.*", "--format", "debezium",
        ],
    );
    ours.retain(|line| !line["op"].is_null());
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("../corpus/debezium.jsonl");
    if let Some(engine) = engine {
        let theirs = engine.lines(ours.len());
        for (ours, theirs) in ours.iter().zip(&theirs) {
            for field in [
                "connector",
                "snapshot",
                "ts_ms",
                "ts_us",
                "server_id",
                "gtid",
                "file",
                "pos",
            ] {
                assert_eq!(ours["source"][field], theirs["source"][field], "{field}");
            }
        }
        let lines = theirs
            .iter()
            .map(|line| stable_fields(line).to_string() + "\n");
        fs::write(&recorded, lines.collect::<String>()).expect("written");
    }
    let recorded = fs::read_to_string(recorded).expect("a file of the corpus");
    assert_eq!(ours.len(), recorded.lines().count());
    let mut differ = Vec::new();
    for (mut ours, theirs) in ours.iter().map(stable_fields).zip(recorded.lines()) {
        let theirs: Value = serde_json::from_str(theirs).expect("JSON");
        for (name, due) in theirs["after"].as_object().into_iter().flatten() {
            let is = std::mem::replace(&mut ours["after"][name], due.clone());
            if is != *due && !(due.is_f64() && is.as_f64() == due.as_f64()) {
                differ.push(due.as_str().map_or(due.to_string(), str::to_owned));
            }
        }
        assert_eq!(ours, theirs);
    }
    assert_eq!(differ, DIFFERENCES);
}

/// Values for which Debezium disagrees with the server and kingbus does not: the largest BIGINT
/// UNSIGNED, an ENUM with a comma, temporal and binary values inside JSON, and the year 0.
const DIFFERENCES: [&str; 4] = [
    "-1",
    r#"it's\, "sent""#,
    r#"["2024-02-29","12:34:56.5","2024-02-29 01:02:03",1.50,"/w=="]"#,
    "1900",
];

#[test]
fn lines_for_maxwell_and_events_for_browsers() {
    let stage = Topology::new("maxwell", 1, FLAGS);
    stage.source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY, n DECIMAL(4,2), s SET('a','b'), g GEOMETRY)",
        "BEGIN",
        "INSERT INTO d.t VALUES (1, 1.25, 'a,b', \
         ST_GeomFromText('GEOMETRYCOLLECTION(MULTIPOINT(1 2), POLYGON((0 0, 1 0, 1 1, 0 0)))'))",
        "UPDATE d.t SET s = ''",
        "COMMIT",
        "SET binlog_row_image = MINIMAL",
        "DELETE FROM d.t",
    ]);
    let lines = changes(&stage, 0, &["--after", "2", "--format", "maxwell"]);
    let said = |at: usize| {
        json!(["type", "data", "old", "xoffset", "commit", "absent"].map(|name| &lines[at][name]))
    };
    let g = "GEOMETRYCOLLECTION (MULTIPOINT ((1 2)), POLYGON ((0 0, 1 0, 1 1, 0 0)))";
    let row = |s: &[&str]| json!({ "id": 1, "n": 1.25, "s": s, "g": g });
    assert_eq!(
        said(0),
        json!(["insert", row(&["a", "b"]), null, 0, null, null])
    );
    assert_eq!(
        said(1),
        json!(["update", row(&[]), { "s": ["a", "b"] }, null, true, null])
    );
    assert_eq!(
        said(2),
        json!(["delete", { "id": 1 }, null, null, true, ["n", "s", "g"]])
    );

    let port = stage.cluster.nodes[0].admin();
    let headers = ["Accept: text/event-stream", "Last-Event-ID: 2"];
    let events = http::request_with(port, "GET /v1/changes?after=earliest&until=3", &headers, "");
    let events = events.expect("an answer").body;
    let ids: Vec<_> = events
        .split_terminator("\n\n")
        .map(|event| event.lines().nth(1))
        .collect();
    assert_eq!(ids, [None, Some("id: 3"), Some("id: 3")], "{events}");
    assert!(events.starts_with("data: {\"scn\":3,"), "{events}");
    let total = http::request(
        port,
        "GET",
        "/containerStats/inbound/events/total?pretty",
        "",
    );
    assert!(
        total
            .expect("an answer")
            .body
            .contains("\"numDataEvents\" : 4")
    );
}
