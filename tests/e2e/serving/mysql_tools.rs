//! Tests that MySQL's client tools get the same results from a node as from the source.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4, V9_6};
use kingbus_harness::side_by_side::{SideBySide, command_of, output_of};
use kingbus_harness::{binlog, wait};

/// The binlog dump protocols, as mysqlbinlog options.
const BY_GTID: &str = "--read-from-remote-source=BINLOG-DUMP-GTIDS";
const BY_POSITION: &str = "--read-from-remote-source=BINLOG-DUMP-NON-GTIDS";

/// Starts a source and a node with three binlog files, the last one still open. The client tools
/// have the replicas' version.
fn start(name: &str, versions: Versions) -> SideBySide {
    let statements = [
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY)",
        "INSERT INTO d.t VALUES (1)",
        "FLUSH BINARY LOGS",
        "INSERT INTO d.t VALUES (2), (3)",
        "UPDATE d.t SET id = 4 WHERE id = 3",
        "DELETE FROM d.t WHERE id = 2",
        "FLUSH BINARY LOGS",
        "INSERT INTO d.t VALUES (5)",
    ];
    SideBySide::start(name, versions, &[], &statements)
}

#[test]
fn mysqlbinlog_prints_the_same_by_gtid() {
    let both = start("by-gtid", Versions::all(V5_7));
    let stop = format!("--stop-position={}", both.transactions("binlog.000002")[2]);
    let some = format!("--include-gtids={}:3-5", both.source.uuid());
    both.assert_same_output(
        "mysqlbinlog",
        &[
            &[BY_GTID, "binlog.000001"],
            &[BY_GTID, "binlog.000002"],
            &[BY_GTID, "binlog.000001", "binlog.000002"],
            &[BY_GTID, "binlog.000001", "--to-last-log"],
            &[BY_GTID, "binlog.000001", "--to-last-log", &some],
            &[BY_GTID, "binlog.000002", &stop],
            &[BY_GTID, "binlog.000009"],
        ],
    );
}

#[test]
fn mysqlbinlog_writes_the_same_files() {
    let both = start("raw", Versions::all(V8_0));
    let (wanted, found) = (
        both.scratch.directory("wanted"),
        both.scratch.directory("found"),
    );
    binlog::fetch(both.source.port(), "binlog.000001", &wanted);
    binlog::fetch(both.node(), "binlog.000001", &found);
    for file in ["binlog.000001", "binlog.000002"] {
        let bytes = |directory: &Path| fs::read(directory.join(file)).expect("a file");
        assert!(
            bytes(&wanted) == bytes(&found),
            "{file} is not the source's"
        );
    }
}

/// This is the usual way to back up binlog files.
#[test]
fn mysqlbinlog_that_never_stops_gets_what_is_written_later() {
    let both = start("never-stops", Versions::all(V5_7));
    let directory = both.scratch.directory("found");
    let to = format!("--result-file={}/", directory.display());
    let arguments = [BY_GTID, "--raw", "--stop-never", &to, "binlog.000002"];
    let mut reader = command_of(both.client, both.node(), "mysqlbinlog", &arguments)
        .stderr(Stdio::null())
        .spawn()
        .expect("mysqlbinlog");
    let has = |file: &str, text: &str| {
        let bytes = fs::read(directory.join(file)).unwrap_or_default();
        let mut places = bytes.windows(text.len());
        places.any(|bytes| bytes == text.as_bytes()).then_some(())
    };
    wait::until("it has the first one", || has("binlog.000002", "d"));
    both.run(&[
        "CREATE DATABASE later",
        "FLUSH BINARY LOGS",
        "CREATE DATABASE last",
    ]);
    wait::until("it has the open one", || has("binlog.000004", "last"));
    reader.kill().expect("it runs");
    reader.wait().expect("it ended");
    assert_eq!(has("binlog.000003", "later"), Some(()));
    assert!(!directory.join("binlog.000001").exists());
}

/// Within one file, the first packets of the dump depend on which transactions are excluded.
#[test]
fn mysqlbinlog_prints_the_same_of_a_part_of_a_file_by_gtid() {
    let both = start("part-by-gtid", Versions::all(V8_0));
    let begins = both.transactions("binlog.000002");
    let start = format!("--start-position={}", begins[1]);
    let uuid = both.source.uuid();
    let (first, others) = (format!("{uuid}:1"), format!("{uuid}:3-5"));
    both.assert_same_output(
        "mysqlbinlog",
        &[
            &[
                BY_GTID,
                "binlog.000001",
                "--to-last-log",
                "--exclude-gtids",
                &first,
            ],
            &[
                BY_GTID,
                "binlog.000001",
                "--to-last-log",
                "--exclude-gtids",
                &others,
            ],
            &[BY_GTID, "binlog.000002", &start],
        ],
    );
}

#[test]
fn mysqlbinlog_prints_the_same_by_file_and_position() {
    let both = start("by-position", Versions::new(V5_7, V8_4));
    let begins = both.transactions("binlog.000002");
    let start = format!("--start-position={}", begins[1]);
    let stop = format!("--stop-position={}", begins[2]);
    let uuid = both.source.uuid();
    let (some, others) = (
        format!("--include-gtids={uuid}:3-5"),
        format!("--exclude-gtids={uuid}:3-5"),
    );
    both.assert_same_output(
        "mysqlbinlog",
        &[
            &["--read-from-remote-server", "binlog.000001"],
            &[
                "--read-from-remote-server",
                "binlog.000001",
                "binlog.000002",
            ],
            &[BY_POSITION, "binlog.000002"],
            &[BY_POSITION, "binlog.000002", "--to-last-log"],
            &[BY_POSITION, "binlog.000002", &start],
            &[BY_POSITION, "binlog.000002", &start, &stop],
            &[BY_POSITION, "binlog.000001", "--to-last-log", &some],
            &[BY_POSITION, "binlog.000001", "--to-last-log", &others],
            &[BY_POSITION, "binlog.000009"],
        ],
    );
}

#[test]
fn mysqlbinlog_prints_the_same_error_for_a_position_past_the_end() {
    let both = start("past-the-end", Versions::all(V5_7));
    let past_the_end = [BY_POSITION, "binlog.000002", "--start-position=999999"];
    both.assert_same_output("mysqlbinlog", &[&past_the_end]);
}

#[test]
fn mysql_shows_what_the_source_shows() {
    let both = start("shows", Versions::all(V5_7));
    let status = both
        .source
        .version()
        .translate("--execute=SHOW BINARY LOG STATUS");
    both.assert_same_output(
        "mysql",
        &[
            &["--execute=SHOW BINARY LOGS"],
            &[&status],
            &["--execute=SELECT @@GLOBAL.gtid_executed, @@GLOBAL.gtid_purged"],
        ],
    );
    assert_same_character_sets(&both);

    // The index has no commit times for 5.7.
    let node = &both.cluster.nodes[0];
    let (listing, _) = node.command(&["binlogs", "--json"], None);
    let listing: serde_json::Value = serde_json::from_str(&listing).expect("JSON");
    assert!(listing[0]["last_commit"].is_string(), "{listing}");
    if both.client == V5_7 {
        let (advice, _) = node.command(&["restore-point", "3"], None);
        assert!(advice.contains("START SLAVE UNTIL"), "{advice}");
        // With its default options, this build offers TLS 1.1 at most.
        let refused = output_of(
            V5_7,
            both.node(),
            "mysql",
            &["--ssl-mode=PREFERRED", "--execute=SELECT 1"],
        );
        wait::until(&format!("the log explains {refused}"), || {
            node.log().contains("--ssl-mode=DISABLED").then_some(())
        });
    }
}

#[test]
fn mysql_shows_the_same_character_sets_and_collations() {
    assert_same_character_sets(&start("collations", Versions::all(V9_6)));
}

fn assert_same_character_sets(both: &SideBySide) {
    both.assert_same_output(
        "mysql",
        &[
            &["--execute=SHOW CHARACTER SET"],
            &["--execute=SHOW COLLATION"],
            &["--execute=SHOW COLLATION WHERE charset = 'utf8mb4' AND `default` = 'Yes'"],
        ],
    );
}

#[test]
fn an_operator_sees_how_a_node_is() {
    let both = start("operator", Versions::all(V5_7));
    // The latest client disables its own commands by default.
    let status: &[&str] = if both.client >= V9_6 {
        &["--commands", "--execute=status"]
    } else {
        &["--execute=status"]
    };
    let cases: [(&str, &[&str], &[&str]); 7] = [
        ("mysql", status, &["Server version:", "Threads:"]),
        ("mysqladmin", &["ping"], &["mysqld is alive"]),
        (
            "mysqladmin",
            &["version"],
            &["Server version", "Uptime:", "Threads:"],
        ),
        ("mysqladmin", &["status"], &["Uptime:", "Threads:"]),
        (
            "mysqladmin",
            &["extended-status"],
            &["Uptime", "Threads_connected"],
        ),
        ("mysqladmin", &["processlist"], &["repl", "Query"]),
        (
            "mysqladmin",
            &["variables"],
            &["gtid_mode", "server_uuid", "binlog_format"],
        ),
    ];
    let mut failures = String::new();
    for (program, arguments, texts) in cases {
        let found = output_of(both.client, both.node(), program, arguments);
        let ended_well = found.ends_with("exit status: 0");
        if !ended_well || texts.iter().any(|text| !found.contains(text)) {
            failures += &format!(
                "{program} {}: wanted {texts:?}\n{found}\n",
                arguments.join(" ")
            );
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

/// A client that requests a specific file does not need the earlier ones.
#[test]
fn what_is_left_after_a_purge_is_the_same_too() {
    let both = start("purged", Versions::all(V8_4));
    both.source.purge("binlog.000002");
    both.cluster.purge("binlog.000002");
    both.assert_same_output(
        "mysqlbinlog",
        &[
            &[BY_GTID, "binlog.000002", "--to-last-log"],
            &[BY_GTID, "binlog.000001"],
            &[BY_POSITION, "binlog.000002", "--to-last-log"],
            &[BY_POSITION, "binlog.000001"],
        ],
    );
    both.assert_same_output(
        "mysql",
        &[
            &["--execute=SHOW BINARY LOGS"],
            &["--execute=SELECT @@GLOBAL.gtid_purged"],
        ],
    );
}
