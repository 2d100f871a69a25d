//! Tests the automatic schema snapshots, and what the status and open streams make of them.

use std::path::Path;

use kingbus_harness::check::wait_same_executed;
use kingbus_harness::http;
use kingbus_harness::kingbus::Node;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V5_7, V9_6};
use kingbus_harness::proxy::Proxy;
use kingbus_harness::topology::Topology;
use kingbus_harness::wait::{self, seconds};
use serde_json::{Value, json};

/// Waits until a stream has written an insert with this ID, and asserts that it is `row`.
#[track_caller]
fn assert_inserted(output: &Path, row: Value) {
    let id = |row: &Value| row["id"].as_u64().or(row["@1"].as_u64());
    let inserted = wait::until("the insert", || {
        let text = std::fs::read_to_string(output).ok()?;
        let lines = text.lines().flat_map(serde_json::from_str::<Value>);
        lines
            .map(|line| line["after"].clone())
            .find(|after| id(after) == id(&row))
    });
    assert_eq!(inserted, row);
}

fn run(node: &Node, arguments: &[&str]) -> String {
    let (text, done) = node.command(arguments, None);
    assert!(done, "{arguments:?}: {text}");
    text
}

fn wait_status(node: &Node, part: &str) {
    wait::until(part, || run(node, &["status"]).contains(part).then_some(()));
}

#[test]
fn open_stream_gets_names_after_a_grant_unlogged_ddl_and_a_new_source() {
    let mut stage = Topology::start("snapshots", 3, Versions::new(V5_7, V5_7), &[]);
    let node = &stage.cluster.nodes[(stage.cluster.leader() + 1) % 3];
    let [live, ahead] = ["live", "ahead"].map(|name| stage.scratch.path().join(name));
    let _live = node.spawn(&["changes", "--after", "earliest"], &live);
    stage.source.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY, old INT)",
        "INSERT INTO shop.t VALUES (1, 1)",
        "ALTER TABLE shop.t CHANGE old a INT",
        "CREATE TABLE shop.items (t CHAR(2) PRIMARY KEY, up CHAR(2), \
         FOREIGN KEY (up) REFERENCES items (t) ON DELETE CASCADE)",
    ]);
    assert_inserted(&live, json!({"@1": 1, "@2": 1}));
    let grant = "GRANT REFERENCES ON *.* TO 'repl'@'%'";
    wait_status(node, grant);
    stage.source.run(&[grant]);
    wait_status(node, "from the schema history; tables: 2, unknown: 0");
    let earlier = run(
        node,
        &["changes", "--after", "earliest", "--until", "latest"],
    );
    assert!(earlier.contains(r#"{"id":1,"old":1}"#), "{earlier}");

    let is_unlogged = stage.source.version() < V9_6;
    assert_eq!(
        run(node, &["status"]).contains("misses them in shop.items"),
        is_unlogged
    );
    let listed = http::request(node.admin(), "GET", "/v1/schema?tables=shop.items", "");
    let column = |name, nullable| json!({"name": name, "type": "char(2)", "nullable": nullable});
    assert_eq!(
        serde_json::from_str::<Value>(&listed.expect("a response").body).expect("JSON"),
        json!([{
            "database": "shop", "table": "items", "columns": ["t", "up"], "unlogged_cascades": is_unlogged,
            "definition": {"columns": [column("t", false), column("up", true)], "primary_key": ["t"]},
        }])
    );
    assert!(run(node, &["schema", "show"]).contains("t char(2), up char(2)"));

    // The table map reveals this change.
    for server in [&stage.source, &stage.replica] {
        wait_same_executed(&stage.source, server);
        server.run(&["SET sql_log_bin = 0", "ALTER TABLE shop.t ADD b INT"]);
    }
    stage.source.run(&["INSERT INTO shop.t VALUES (2, 1, 2)"]);
    assert_inserted(&live, json!({"id": 2, "a": 1, "b": 2}));

    // A consumer already has DDL that the node has not received.
    run(node, &["source", "pause"]);
    stage.source.run(&["ALTER TABLE shop.t CHANGE b c INT"]);
    let _ahead = node.spawn(&["changes", "--after", &stage.source.executed()], &ahead);
    wait::until("both streams are open", || {
        let replicas = node.status()?["replicas"].to_string();
        (replicas.matches("/v1/changes").count() == 2).then_some(())
    });
    run(node, &["source", "resume"]);
    stage.source.run(&["INSERT INTO shop.t VALUES (3, 1, 2)"]);
    assert_inserted(&ahead, json!({"id": 3, "a": 1, "c": 2}));

    // The new source has another column order, and a row before it can be read.
    wait_same_executed(&stage.source, &stage.replica);
    stage.source.kill();
    let source = &stage.replica;
    source.run_translated(&["STOP REPLICA", "RESET REPLICA ALL"]);
    source.run(&[
        "SET sql_log_bin = 0",
        "ALTER TABLE shop.t MODIFY c INT AFTER id",
    ]);
    source.run(&["INSERT INTO shop.t SET id = 4, a = 1, c = 2"]);
    stage.cluster.follow(source.port(), "earliest");
    assert_inserted(&live, json!({"id": 4, "a": 1, "c": 2}));

    // Only a manual snapshot reveals this change.
    source.run(&["SET sql_log_bin = 0", "ALTER TABLE shop.t CHANGE c d INT"]);
    run(node, &["schema", "snapshot"]);
    source.run(&["INSERT INTO shop.t SET id = 5, a = 1, d = 2"]);
    assert_inserted(&live, json!({"id": 5, "a": 1, "d": 2}));

    run(node, &["schema", "remove"]);
    wait_status(node, "tracking is off");
    wait::throughout("there is no history", seconds(1), || {
        !node.command(&["schema", "show"], None).1
    });
}

#[test]
fn stream_outwaits_a_failed_read_and_names_the_rows_between_a_failover_and_ddl() {
    let mut stage = Topology::new("pending", 1, &[]);
    let node = &stage.cluster.nodes[0];
    stage.source.run(&[
        "GRANT REFERENCES ON *.* TO repl",
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY, a INT)",
    ]);
    run(node, &["schema", "snapshot"]);
    let live = stage.scratch.path().join("live");
    let _live = node.spawn(&["changes", "--after", "earliest"], &live);
    wait_same_executed(&stage.source, &stage.replica);
    stage.source.kill();
    let source = &stage.replica;
    source.run_translated(&["STOP REPLICA", "RESET REPLICA ALL"]);
    source.run(&[
        "INSERT INTO shop.t VALUES (1, 2)",
        "ALTER TABLE shop.t ADD b INT FIRST",
    ]);
    let proxy = Proxy::start(source.port());
    proxy.lose_reply_to("SHOW CREATE TABLE");
    stage.cluster.follow(proxy.port(), "earliest");
    assert_inserted(&live, json!({"id": 1, "a": 2}));
}
