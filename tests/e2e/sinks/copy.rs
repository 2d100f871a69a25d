//! Tests stale tables and their repair, with the consumer from docs/guides/copies.md and with Kafka.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use kingbus_harness::cdc::Stage;
use kingbus_harness::kingbus::Node;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::process::Process;
use kingbus_harness::{http, kafka, ports, wait};
use serde_json::Value;

use super::{FULL_METADATA, UNLOGGED_CASCADES, wait_delivered, words};

const GUIDE: &str = include_str!("../../../docs/guides/copies.md");

struct Consumer {
    _process: Process,
    database: PathBuf,
    /// The options of `sinks add` that lead to it.
    options: String,
}

impl Consumer {
    fn start(stage: &Stage) -> Consumer {
        let [script, database, secret, log] =
            ["consumer.py", "copy.db", "copy.secret", "consumer.log"]
                .map(|name| stage.scratch.path().join(name));
        let code = GUIDE
            .split("```")
            .find_map(|block| block.strip_prefix("python"));
        fs::write(&script, code.expect("the guide has it")).expect("written");
        fs::write(&secret, "a secret\n").expect("written");
        let port = ports::free();
        let mut command = Command::new("python3");
        command
            .arg(script)
            .arg(port.to_string())
            .arg("s")
            .args([&database, &secret]);
        Consumer {
            _process: Process::start("consumer", command, &log),
            database,
            options: format!(
                "--url http://127.0.0.1:{port}/ --secret-file {}",
                secret.display()
            ),
        }
    }

    fn rows(&self) -> String {
        let code = "import json, sqlite3, sys\n\
                    for t, row in sqlite3.connect(sys.argv[1]).execute('SELECT tbl, data FROM copy'): \
                    print(t, *json.loads(row).values())";
        let output = Command::new("python3")
            .args(["-c", code])
            .arg(&self.database)
            .output()
            .expect("it runs");
        let text = String::from_utf8(output.stdout).expect("text");
        Vec::from_iter(BTreeSet::from_iter(text.lines())).join(", ")
    }
}

/// Returns the sink's stale tables with their reasons.
fn stale(node: &Node) -> String {
    let status = wait::until("the node responds", || node.status());
    let tables = status["sinks"][0]["tables"]
        .as_array()
        .into_iter()
        .flatten();
    let reasons = tables.filter_map(|row| {
        Some(format!(
            "{} {}",
            row["table"].as_str()?,
            row["reason"].as_str()?
        ))
    });
    Vec::from_iter(reasons).join(", ")
}

#[test]
fn stale_tables_are_reported_until_the_guides_consumer_has_their_rows() {
    let mut stage = Stage::start(
        "copy",
        1,
        Versions::all(Version::V8_4),
        &[UNLOGGED_CASCADES, FULL_METADATA],
    );
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE DATABASE other",
        "CREATE DATABASE staging",
    ]);
    for table in "d.altered d.child d.dropped d.partial d.quiet d.swapped other.parent \
 staging.new"
        .split(' ')
    {
        stage.source.run(&[
            &format!("CREATE TABLE {table} (id INT PRIMARY KEY, v INT)"),
            &format!("INSERT INTO {table} VALUES (1, 1), (2, 2)"),
        ]);
    }
    stage.run(&[
        "ALTER TABLE d.child ADD FOREIGN KEY (v) REFERENCES other.parent (id) \
         ON DELETE CASCADE ON UPDATE CASCADE",
    ]);
    let consumer = Consumer::start(&stage);
    stage.node().refuses(
        &words(&format!(
            "sinks add s --mask-columns d.quiet.typo {}",
            consumer.options
        )),
        "does not exist",
    );
    let added = stage.node().succeeds(&words(&format!(
        "sinks add typos --tables typo.* --exclude-columns d.*.typo --mask-key-file {} {}",
        stage.scratch.path().join("copy.secret").display(),
        consumer.options
    )));
    for warning in [
        "typo.* does not exist",
        "d.*.typo does not exist",
        "nothing is masked",
    ] {
        assert!(added.contains(warning), "{added}");
    }
    stage.node().succeeds(&words("sinks remove typos --yes"));
    let added = stage.node().succeeds(&words(&format!(
        "sinks add s --tables d.* --snapshot --on-stale alert {}",
        consumer.options
    )));
    assert!(added.contains("makes d.child stale"), "{added}");
    stage.node().wait_output(&["doctor"], "makes d.child stale");
    stage.run(&[
        "UPDATE other.parent SET v = 9",
        "ALTER TABLE d.quiet ADD INDEX (v)",
        "UPDATE d.quiet SET id = 3 WHERE id = 2",
        "SET binlog_format = STATEMENT",
        "DELETE FROM staging.new WHERE id = 1",
    ]);
    wait_delivered(stage.node(), "s");
    assert_eq!(stale(stage.node()), "");

    stage.run(&[
        "SET binlog_format = ROW, binlog_row_image = MINIMAL",
        "UPDATE d.partial SET id = 5 WHERE id = 2",
        "ALTER TABLE d.altered ADD w INT DEFAULT 7",
        "DELETE FROM other.parent WHERE id = 1",
        "DROP TABLE d.dropped",
        "RENAME TABLE d.swapped TO other.old, staging.new TO d.swapped",
    ]);
    wait_delivered(stage.node(), "s");
    stage.cluster.nodes[0].stop();
    stage.cluster.nodes[0].start();
    let node = stage.node();
    node.wait_output(&["status"], "Sink 's': d.altered is stale");
    let expected = "d.altered altered, d.child cascade, d.dropped dropped, d.partial partial-image, \
                    d.swapped renamed";
    assert_eq!(stale(node), expected);
    let metrics = http::request(node.admin(), "GET", "/metrics", "")
        .expect("a response")
        .body;
    assert!(metrics.contains(r#"sink_stale_tables{sink="s"} 5"#));
    node.wait_output(&words("sinks show s"), "d.quiet: live");

    node.succeeds(&words(
        "sinks repair s --tables d.altered,d.child,d.partial",
    ));
    node.wait_output(&words("sinks show s"), "d.partial: live");
    wait_delivered(node, "s");
    assert_eq!(
        stale(node),
        "d.child leftover-rows, d.dropped dropped, d.swapped renamed"
    );

    node.succeeds(&words(
        "sinks set s --markers --on-stale resnapshot --resnapshot-interval 1s",
    ));
    wait::until("all tables are live", || {
        stale(node).is_empty().then_some(())
    });
    let expected = "altered 1 1 7, altered 2 2 7, child 2 2, partial 1 1, partial 5 2, quiet 1 1, \
                    quiet 3 2, swapped 2 2";
    assert_eq!(consumer.rows(), expected);

    node.succeeds(&words("sinks set s --on-stale alert --tables d.quiet"));
    stage.run(&["TRUNCATE d.quiet", "TRUNCATE d.altered"]);
    wait_delivered(node, "s");
    assert_eq!(stale(node), "d.quiet truncated");
    node.refuses(&words("sinks ack s --tables d.typo"), "No stale table");
    let acknowledged = node.succeeds(&words("sinks ack s --tables d.quiet,d.typo"));
    assert!(acknowledged.contains("d.quiet in sink"), "{acknowledged}");
    assert_eq!(stale(node), "");
}

#[test]
fn markers_enclose_masked_rows_in_every_partition_once_a_failed_snapshot_resumes() {
    let stage = Stage::start("markers", 1, Versions::all(Version::V8_0), &[]);
    let node = stage.node();
    let broker = kafka::Broker::shared();
    let brokers = broker.address();
    let topic = kafka::unique("markers");
    broker.create_topic(&format!("{topic}.d.t"), 3, &[]);
    let records = || broker.records(&format!("{topic}.d.t"));
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY, v TEXT, unlisted CHAR(7) DEFAULT 'private')",
        "REVOKE SELECT ON *.* FROM reader",
    ]);
    let key = stage.scratch.path().join("mask.key");
    fs::write(&key, "sesame\n").expect("written");
    node.succeeds(&words(&format!(
        "sinks add s --kafka {brokers} --topic-prefix {topic} --tables d.t --markers --on-stale resnapshot \
         --include-columns d.t.id,d.t.v --mask-columns d.t.v --mask-key-file {}",
        key.display()
    )));
    stage.run(&["TRUNCATE d.t"]);
    node.wait_output(&["status"], "lacks the SELECT privilege");
    assert!(node.succeeds(&words("sinks ack s")).contains("--cancel"));
    stage.run(&["TRUNCATE d.t"]);
    stage.run(&["INSERT INTO d.t (id, v) VALUES (1, 'private'), (2, 'private')"]);
    wait::until("live changes arrive", || {
        (records().len() == 2).then_some(())
    });
    stage.run(&["GRANT SELECT ON d.* TO reader"]);
    wait::until("the table is live", || stale(node).is_empty().then_some(()));
    let records = wait::until("the end markers are visible", || {
        Some(records()).filter(|all| all.len() >= 10)
    });
    assert_eq!(records.len(), 2 + 2 + 2 * 3);
    for partition in 0..3 {
        let values = records
            .iter()
            .filter(|record| record["partition"] == partition)
            .map(|record| &record["value"]);
        let types: Vec<_> = values
            .filter(|value| value["op"] != "c")
            .map(|value| &value["type"])
            .collect();
        assert_eq!(
            [types[0], types[types.len() - 1]],
            ["snapshot-start", "snapshot-end"]
        );
    }
    let text = Value::from(records).to_string();
    // printf private | openssl dgst -sha256 -hmac sesame
    let hash = "7858c824364b3ce8a2404f48040574eaeaef5b973af6dca276e7b039c05bdb45";
    assert_eq!(text.matches(hash).count(), 2 + 2, "{text}");
    assert!(!text.contains("private"), "{text}");
}

#[test]
fn snapshot_tells_four_byte_members_of_a_key_apart() {
    for version in [Version::V8_4, Version::Maria11_8] {
        let stage = Stage::start("four-byte-members", 1, Versions::all(version), &[]);
        stage.run(&["CREATE DATABASE d COLLATE utf8mb4_bin"]);
        for (table, members) in [("equal", "'🐢', '🐢'"), ("different", "'🐢', '?'")] {
            stage.run(&[
                "SET NAMES utf8mb4, sql_mode = ''",
                &format!("CREATE TABLE d.{table} (e ENUM({members}) PRIMARY KEY)"),
                &format!("INSERT INTO d.{table} VALUES (1), (2)"),
            ]);
        }
        let consumer = Consumer::start(&stage);
        let node = stage.node();
        node.succeeds(&words(&format!(
            "sinks add s --tables d.* --snapshot --on-stale alert {}",
            consumer.options
        )));
        wait::until("the snapshot is complete", || {
            (node.text("/consumers/0/snapshot")? == "complete").then_some(())
        });
        wait_delivered(node, "s");
        assert_eq!(stale(node), "d.equal inexact-value");
        assert_eq!(consumer.rows(), "different ?, different 🐢, equal 🐢");
    }
}

#[test]
fn cascade_that_passed_without_a_schema_history_is_reported_once_there_is_one() {
    let stage = Stage::start(
        "missed-cascade",
        1,
        Versions::all(Version::V8_0).source_min(Version::V8_0),
        &["--binlog-row-metadata=FULL", UNLOGGED_CASCADES],
    );
    let node = stage.node();
    let consumer = Consumer::start(&stage);
    node.succeeds(&words("schema remove"));
    let added = node.succeeds(&words(&format!("sinks add s {}", consumer.options)));
    assert!(added.contains("cascades go unnoticed"), "{added}");
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY, p INT, \
         FOREIGN KEY (p) REFERENCES t (id) ON DELETE CASCADE)",
        "INSERT INTO d.t VALUES (1, NULL), (2, 1)",
        "DELETE FROM d.t WHERE id = 1",
    ]);
    wait_delivered(node, "s");
    node.wait_output(&["status"], "tables unknown");
    node.succeeds(&words("sinks set s --batch-size 5"));
    node.succeeds(&words("schema snapshot"));
    wait::until("the table is stale", || {
        (stale(node) == "d.t cascade").then_some(())
    });
}
