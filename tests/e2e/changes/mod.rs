//! Tests the HTTP change stream against the rows that the source itself reports.

mod command;
mod differential;
mod formats;
mod maxwell;
mod readers;
mod schema;
mod snapshots;
pub(crate) mod types;
mod values;

use std::collections::BTreeMap;

use kingbus_harness::check::wait_same_executed;
use kingbus_harness::topology::Topology;
use kingbus_harness::wait;
use serde_json::Value;

/// Runs `kingbus changes` and parses its lines as JSON.
fn changes(stage: &Topology, node: usize, more: &[&str]) -> Vec<Value> {
    stage.cluster.wait_executed(&stage.source.executed());
    let arguments = [&["changes", "--until", "latest"], more].concat();
    let (text, done) = stage.cluster.nodes[node].command(&arguments, None);
    assert!(done, "{arguments:?}: {text}");
    let lines = (text.lines()).filter(|line| !line.starts_with("warning: incomplete:"));
    lines
        .map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line}")))
        .collect()
}

/// Returns the row change lines, without DDL and heartbeats.
fn rows(lines: &[Value]) -> Vec<&Value> {
    lines
        .iter()
        .filter(|line| !line["table"].is_null() && line["kind"].is_null() && line["code"].is_null())
        .collect()
}

/// Reads the changes after `scn` from a node, and simulates a consumer crash after `percent` of the
/// output.
fn read_on(
    stage: &Topology,
    (node, percent): (usize, usize),
    scn: &mut u64,
    cache: &mut BTreeMap<u64, String>,
) -> bool {
    let (after, tables) = (scn.to_string(), "load_.rows_");
    let arguments = [
        "changes", "--until", "latest", "--after", &after, "--tables", tables,
    ];
    let (text, _) = stage.cluster.nodes[node].command(&arguments, None);
    let mut read = Vec::new();
    for line in text[..text.len() * percent / 100]
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
    {
        read.push(line.clone());
        let ends = line["last"] == true || line["op"] == "heartbeat";
        if !ends {
            continue;
        }
        // Apply a transaction only once it is complete.
        for line in std::mem::take(&mut read) {
            let id = |row: &Value| row["number"].as_u64().expect("a number");
            match line["op"].as_str() {
                Some("insert" | "update") => {
                    let row = &line["after"];
                    cache.insert(id(row), row["state"].to_string());
                }
                Some("delete") => {
                    cache.remove(&id(&line["before"]));
                }
                _ => {}
            }
            *scn = line["scn"].as_u64().expect("a number");
        }
    }
    text.contains("heartbeat")
}

#[test]
fn consumer_ends_with_the_rows_of_the_source_whatever_dies_meanwhile() {
    let mut stage = Topology::new("consumer", 3, &["--binlog-row-metadata=FULL"]);
    stage
        .replica
        .run(&["SET GLOBAL binlog_row_metadata = FULL"]);
    stage.source.run(&[
        "CREATE DATABASE load_",
        "CREATE TABLE load_.rows_ (number BIGINT UNSIGNED PRIMARY KEY, state VARCHAR(20))",
    ]);
    let (mut scn, mut cache) = (0, BTreeMap::new());
    for round in 0..12_u64 {
        if round == 6 {
            wait_same_executed(&stage.source, &stage.replica);
            stage.source.kill();
            stage.replica.run(&["STOP REPLICA", "RESET REPLICA ALL"]);
            std::mem::swap(&mut stage.source, &mut stage.replica);
            stage.cluster.follow(stage.source.port(), "earliest");
        }
        let from = round * 100;
        let numbers: Vec<String> = (from..from + 100)
            .map(|n| format!("({n}, 'new')"))
            .collect();
        stage.source.run(&[
            &format!("INSERT INTO load_.rows_ VALUES {}", numbers.join(", ")),
            &format!(
                "UPDATE load_.rows_ SET state = 'round {round}' WHERE number % 7 = {}",
                round % 7
            ),
            &format!("DELETE FROM load_.rows_ WHERE number % 13 = {round}"),
        ]);
        // The consumer switches between nodes while one of them is down.
        let victim = (round / 2) as usize % 3;
        if round % 2 == 0 {
            stage.cluster.nodes[victim].kill();
        }
        read_on(
            &stage,
            (
                (victim + 1 + round as usize % 2) % 3,
                30 + round as usize * 37 % 70,
            ),
            &mut scn,
            &mut cache,
        );
        if round % 2 == 1 {
            stage.cluster.nodes[victim].start();
        }
    }
    stage.cluster.wait_serving();
    stage.cluster.wait_executed(&stage.source.executed());
    wait::until("it has read all", || {
        read_on(&stage, (0, 100), &mut scn, &mut cache).then_some(())
    });
    let rows: Vec<(u64, String)> = stage.source.rows("SELECT number, state FROM load_.rows_");
    let rows: BTreeMap<u64, String> = rows
        .into_iter()
        .map(|(number, state)| (number, format!("\"{state}\"")))
        .collect();
    assert_eq!(cache, rows);
    assert_eq!(
        scn >> 48,
        1,
        "the second source has a generation of its own"
    );

    // The consumer's position is replicated to all nodes.
    let node = &stage.cluster.nodes[1];
    node.eventually(&["consumers", "set", "cache", &scn.to_string()]);
    stage
        .source
        .run(&["DELETE FROM load_.rows_ WHERE number = 1199"]);
    stage.cluster.wait_executed(&stage.source.executed());
    let rest = changes(&stage, 2, &["--consumer", "cache", "--save"]);
    assert_eq!(rows_of(&rest), ["delete"]);
    let (text, done) = stage.cluster.nodes[0].command(&["consumers", "list"], None);
    assert!(done && text.contains("cache"), "{text}");
    let (text, done) = node.command(&["consumers", "remove", "cache"], None);
    assert!(done, "{text}");
    let (text, done) = node.command(&["changes", "--consumer", "cache", "--save"], None);
    assert!(!done && text.contains("PUT /v1/consumers/cache"), "{text}");
}

/// Returns the operation of each row change.
fn rows_of(lines: &[Value]) -> Vec<&str> {
    rows(lines)
        .into_iter()
        .filter_map(|line| line["op"].as_str())
        .collect()
}

#[test]
fn documented_consumer_keeps_a_cache_up_to_date() {
    let stage = Topology::new("python", 1, &["--binlog-row-metadata=FULL"]);
    stage.source.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.orders (id INT PRIMARY KEY, state TEXT)",
        "INSERT INTO shop.orders VALUES (8, 'truncated')",
        "TRUNCATE shop.orders",
        "XA START 'x'",
        "INSERT INTO shop.orders VALUES (9, 'rolled back')",
        "XA END 'x'",
        "XA PREPARE 'x'",
        "XA ROLLBACK 'x'",
        "INSERT INTO shop.orders VALUES (1, 'new'), (2, 'new'), (3, 'new')",
        "UPDATE shop.orders SET state = 'paid' WHERE id = 2",
        "UPDATE shop.orders SET id = 4 WHERE id = 1",
        "DELETE FROM shop.orders WHERE id = 3",
    ]);
    let executed = stage.source.executed();
    stage.cluster.wait_executed(&executed);
    let page = include_str!("../../../docs/guides/changes.md");
    let (_, program) = page.split_once("```python\n").expect("there is one");
    let (program, _) = program.split_once("```").expect("it ends");
    let port = stage.cluster.nodes[0].admin();
    let program = program.replace("127.0.0.1:9306", &format!("127.0.0.1:{port}"));
    std::fs::write(stage.scratch.path().join("admin.token"), "any\n").expect("written");
    let output = std::process::Command::new("python3")
        .args(["-c", &program])
        .current_dir(stage.scratch.path())
        .output()
        .expect("python3 runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let said: Value = serde_json::from_str(&text)
        .unwrap_or_else(|_| panic!("{text}{}", String::from_utf8_lossy(&output.stderr)));
    let orders =
        serde_json::json!({"2": {"id": 2, "state": "paid"}, "4": {"id": 4, "state": "new"}});
    assert_eq!(said["orders"], orders, "{text}");
    assert!(said["scn"].as_u64() > Some(0), "{text}");
}
