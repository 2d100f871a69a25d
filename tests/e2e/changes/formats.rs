//! Tests the Maxwell and server-sent events formats of the change stream.

use kingbus_harness::http;
use kingbus_harness::topology::Topology;
use serde_json::json;

use super::changes;
use super::types::FLAGS;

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
