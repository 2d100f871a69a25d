//! Tests `kingbus top` and `kingbus history`, and the row index against a scan.

use std::fs;

use kingbus_fixtures::rng::Rng;
use kingbus_harness::cdc::{Stage, lines};
use kingbus_harness::kingbus::Node;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::{http, wait};
use serde_json::{Value, json};

fn history(node: &Node, arguments: &[&str]) -> Value {
    lines(&node.succeeds(&[&["history", "--json"], arguments].concat())).remove(0)
}

fn assert_index_agrees_with_scan(node: &Node) {
    node.wait_output(&["row-index"], " 0 to go");
    for key in (0..6).map(|nth| format!("{nth},0x6100")) {
        let [indexed, scanned] = [&["d.r", &key][..], &["d.r", &key, "--scan"]]
            .map(|arguments| history(node, arguments));
        assert!(
            indexed["indexed"] == true
                && scanned["indexed"] == false
                && scanned["changes"][1].is_object()
        );
        assert_eq!(indexed["changes"], scanned["changes"]);
    }
}

#[test]
fn history_follows_a_row_with_and_without_the_index() {
    let mut stage = Stage::start(
        "history",
        1,
        Versions::all(Version::V8_0),
        &["--binlog-rows-query-log-events=ON"],
    );
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY, v INT, secret INT)",
        "INSERT INTO d.t VALUES (1, 99, 0)",
        "DELETE FROM d.t",
        "INSERT INTO d.t VALUES (1, 10, 0), (5, 50, 0)",
        "INSERT INTO d.t VALUES (6, 60, 0)",
    ]);
    let mistake = stage.run(&["UPDATE d.t SET v = v + 1"]);
    stage.run(&[
        "UPDATE d.t SET id = 2 WHERE id = 1",
        "UPDATE d.t SET id = 3, v = 12 WHERE id = 2",
        "DELETE FROM d.t WHERE id = 3",
        "INSERT INTO d.t VALUES (3, 98, 0)",
    ]);
    let node = stage.node();
    let top: Value = serde_json::from_str(&node.succeeds(&["top", "--json"])).expect("JSON");
    assert_eq!(
        json!([
            top["transactions"][0]["gtid"],
            top["transactions"][0]["statement"],
            top["tables"][0]["updates"]
        ]),
        json!([mistake, "UPDATE d.t SET v = v + 1", 5])
    );
    let found = history(node, &["d.t", "2", "--as-of", &mistake]);
    let changes = found["changes"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|one| format!("{} {}", one["op"], one["after"]["v"]).replace('"', ""));
    assert_eq!(
        changes.collect::<Vec<_>>(),
        [
            "ddl null",
            "insert 10",
            "update 11",
            "update 11",
            "update 12",
            "delete null"
        ]
    );
    assert_eq!(
        found["as_of"]["row"],
        json!({ "id": 1, "v": 11, "secret": 0 })
    );
    assert!(
        node.succeeds(&["history", "d.t", "id=5"])
            .contains("    v: 50 -> 51\n")
    );
    node.refuses(&["history", "d.t", "1,2"], "primary key (id)");
    node.refuses(&["history", "d.*", "1"], "without wildcards");

    let mut rng = Rng::new(1, "history", 0);
    let mut churn = |stage: &Stage| {
        let statements = (0..300).map(|nth| match (rng.below(8), rng.below(40)) {
            _ if nth < 12 => format!("REPLACE INTO d.r VALUES ({}, 'a', RAND())", nth % 6),
            _ if nth == 150 => "TRUNCATE d.r".to_owned(),
            (0, id) => format!("UPDATE IGNORE d.r SET id = id + 40 WHERE id = {id}"),
            (1, id) => format!("DELETE FROM d.r WHERE id = {id}"),
            (_, id) => format!("REPLACE INTO d.r VALUES ({id}, 'a', RAND())"),
        });
        stage.run(
            &statements
                .collect::<Vec<_>>()
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>(),
        );
    };
    stage.run(&["CREATE TABLE d.r (id INT, b BINARY(2), v DOUBLE, PRIMARY KEY (id, b))"]);
    churn(&stage);
    node.succeeds(&["row-index", "set", "d.r"]);
    assert_index_agrees_with_scan(node);
    assert_eq!(history(node, &["d.t", "2"])["indexed"], false);
    stage.run(&["FLUSH BINARY LOGS"]);
    churn(&stage);
    stage.cluster.nodes[0].stop();
    let directory = stage.node().data().join("row-index");
    // RocksDB cannot take its lock on a directory.
    let lock = directory.join("LOCK");
    fs::remove_file(&lock).expect("removed");
    fs::create_dir(&lock).expect("created");
    stage.cluster.nodes[0].start();
    stage.catch_up();
    stage.node().wait_output(&["row-index"], "LOCK");
    let scanned = history(stage.node(), &["d.r", "1,a"]);
    assert!(scanned["indexed"] == false && scanned["changes"][2].is_object());
    fs::remove_dir(&lock).expect("the index was kept");
    assert_index_agrees_with_scan(stage.node());
    assert!(!stage.node().log().contains("rebuilding the row index"));
    stage.cluster.nodes[0].stop();
    for file in fs::read_dir(&directory).expect("the index").flatten() {
        fs::write(file.path(), "corrupt").expect("written");
    }
    stage.cluster.nodes[0].start();
    stage.catch_up();
    assert_index_agrees_with_scan(stage.node());
    assert!(stage.node().log().contains("rebuilding the row index"));
    stage.run(&["UPDATE d.t SET secret = 4711"]);
    stage.cluster.purge(&stage.source.newest_binlog());
    assert_index_agrees_with_scan(stage.node());

    let node = &mut stage.cluster.nodes[0];
    let tokens = "[admin]\ntoken = 'the token of the admin'\nreaders = [{ name = 'r', \
        token = 'the token of a reader', tables = 'd.t', exclude_columns = 'd.t.secret' }]\n";
    fs::write(
        node.config(),
        fs::read_to_string(node.config())
            .expect("a file")
            .replace("[admin]\n", tokens),
    )
    .expect("written");
    node.reload();
    let get = |path| {
        http::request_with(
            node.admin(),
            &format!("GET /v1/{path}"),
            &["Authorization: Bearer the token of a reader"],
            "",
        )
        .expect("a response")
    };
    wait::until("the admin port has applied the tokens", || {
        (get("top").code == 403).then_some(())
    });
    for path in [
        "row-history?table=d.t&key=5",
        "changes?snapshot=true&until=latest",
    ] {
        let body = get(path).body;
        assert!(
            body.contains(r#""v":51"#)
                && !body.contains("secret")
                && !body.contains(r#""table":"r""#),
            "{body}"
        );
    }
    assert_eq!(
        [
            "row-history?table=d.r&key=1",
            "top",
            "undo?target=5",
            "undo/changes?target=5",
            "undo/full-rows?target=5",
            "undo/source"
        ]
        .map(|path| get(path).code),
        [403; 6]
    );
}

#[test]
fn truncated_history_is_an_error() {
    let stage = Stage::start("long-history", 1, Versions::all(Version::V8_0), &[]);
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY)",
        "INSERT INTO d.t VALUES (1)",
    ]);
    stage.run(&["UPDATE d.t SET id = id + 1"; 40]);
    stage
        .node()
        .refuses(&["history", "d.t", "1"], "some of it is left out");
}

#[test]
fn slow_search_from_before_the_stored_binlog_is_incomplete() {
    let stage = Stage::start("history-purged", 1, Versions::all(Version::V8_4), &[]);
    stage.run(&["CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)"]);
    stage.source.run(&["FLUSH BINARY LOGS"]);
    stage.run(&["INSERT INTO d.t VALUES (1)"]);
    let node = stage.node();
    node.eventually(&["purge", "--before", &stage.source.newest_binlog()]);
    for command in [&["history", "d.t", "1"][..], &["top"]] {
        node.succeeds(command);
        let since = [command, &["--since", "2020-01-01T00:00:00Z"]].concat();
        node.refuses(&since, "earlier changes are missing");
    }
}
