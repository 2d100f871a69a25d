//! Tests the features that decode MariaDB's rows.

use kingbus_harness::cdc::{self, Churn, Copy, Stage, lines};
use kingbus_harness::check::checksums;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::{kafka, wait};
use serde_json::json;

use crate::sinks::{compacted, words};
use crate::snapshot::passthrough;
use crate::undo::undo;

const UUID: &str = "123e4567-e89b-12d3-a456-426655440000";

pub(crate) fn snapshot_sink_and_undo_are_exact(version: Version) {
    let stage = Stage::start("mariadb-changes", 1, Versions::all(version), &[]);
    let (source, node) = (&stage.source, stage.node());
    let changes = |options: &str| {
        let mut all = lines(&node.succeeds(&words(&format!("changes --until latest {options}"))));
        all.retain(|line| line["before"].is_object() || line["after"].is_object());
        all
    };
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id UUID KEY, a INET6, b INET4, c TEXT COMPRESSED, d JSON, e TEXT UNIQUE, \
         f INT UNSIGNED INVISIBLE DEFAULT 4e9)",
        "CREATE TABLE d.versioned (id INT KEY) WITH SYSTEM VERSIONING",
    ]);
    let before = source.executed();
    let gtid = stage.run(&[&format!(
        "INSERT INTO d.t VALUES ('{UUID}', '1::', '192.0.2.0', REPEAT('é', 200), '[1]', 'e')"
    )]);
    let row = json!({
        "id": UUID, "a": "1::", "b": "192.0.2.0", "c": "é".repeat(200), "d": "[1]", "e": "e",
        "f": 4_000_000_000_u32,
    });
    let line = &changes(&format!("--after {before}"))[0];
    assert_eq!((&line["after"], &line["gtid"]), (&row, &json!(gtid)));
    assert_eq!(changes("--snapshot --tables d.t")[0]["after"], row);

    let expected = checksums(source);
    let mistake = stage.run(&[
        "UPDATE d.t SET id = UUID(), a = '::2', b = NULL, c = '', d = 7, e = 'x', f = 1",
        "DELETE FROM d.t",
    ]);
    assert_eq!(undo(&stage, &[&mistake]), "");
    assert_eq!(checksums(source), expected);
    let mistake = stage.run(&["UPDATE d.t SET e = 'x'"]);
    stage.run(&["UPDATE d.t SET e = 'X'"]);
    assert!(undo(&stage, &[&mistake]).contains("Conflict: d.t"));
    node.refuses(
        &["undo", &stage.run(&["INSERT INTO d.versioned VALUES (1)"])],
        "versioned",
    );

    cdc::create_tables(source, 600);
    passthrough::grant_by_database(&stage, "k");
    stage.catch_up();
    let account = json!({
        "name": "reader", "password": "reader", "plugin": "mysql_native_password",
        "rights": ["replicate", "monitor", "query"],
    });
    assert_eq!(
        node.call("POST", "/v1/users", &account.to_string()).code,
        200
    );
    passthrough::assert_harmless(node, source, "k");
    assert_eq!(
        Copy::of(&changes("--snapshot --tables k.*")).differences(source),
        [""; 0]
    );
    let broker = kafka::Broker::start(&stage.scratch, &[]);
    let brokers = broker.address();
    let churn = Churn::start(vec![source.port()]);
    node.succeeds(&words(&format!(
        "sinks add s --kafka {brokers} --tables k.* --snapshot --snapshot-rate 500 --create-topics \
         --delivery exactly-once"
    )));
    wait::until("the snapshot is complete", || {
        node.text("/consumers/0/snapshot")
            .filter(|state| state == "complete")
    });
    drop(churn);
    wait::until("the topics have the source's rows", || {
        compacted(&kafka::records(&brokers, "s.k."))
            .differences(source)
            .is_empty()
            .then_some(())
    });
}
