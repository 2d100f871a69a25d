//! Tests finding and undoing one connection's job among other traffic.

use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use mysql::prelude::Queryable as _;

use super::{apply, rows_of, undo};

const TABLE: [&str; 3] = [
    "CREATE DATABASE d",
    "CREATE TABLE d.t (id INT PRIMARY KEY, a INT, b INT)",
    "INSERT INTO d.t VALUES (1, 1, 1), (2, 2, 2), (3, 3, 3), (4, 4, 4)",
];

fn start(name: &str, version: Version) -> Stage {
    let stage = Stage::start(name, 1, Versions::all(version), &[]);
    stage.run(&TABLE);
    stage
}

#[test]
fn job_is_undone_by_its_connection() {
    for version in [Version::V8_4, Version::Maria11_8] {
        let stage = start("undo-job", version);
        let (node, mut job) = (stage.node(), stage.source.connect());
        let id = job.connection_id().to_string();
        for row in 1..=3 {
            let statements = [
                format!("UPDATE d.t SET a = 0 WHERE id = {row}"),
                format!("UPDATE d.t SET a = -1 WHERE id = {row}"),
            ];
            statements
                .iter()
                .for_each(|sql| job.query_drop(sql).expect("it works"));
            stage.run(&[&format!("UPDATE d.t SET b = 9 WHERE id = {row}")]);
        }

        let changes = node.succeeds(&[
            "changes",
            "--after=earliest",
            "--until=latest",
            "--connection",
            &id,
        ]);
        assert_eq!(changes.matches(r#""op":"update""#).count(), 6, "{changes}");
        assert_eq!(
            changes.matches(&format!(r#""connection":{id},"#)).count(),
            6
        );
        let history = node.succeeds(&["history", "d.t", "1", "--connection", &id]);
        assert!(
            history.contains(&format!("update  connection {id}")) && !history.contains("b: 1 -> 9")
        );

        let top = node.succeeds(&["top"]);
        assert!(
            top.contains(&format!("connection {id}  6 row(s) in 6 transaction(s)")),
            "{top}"
        );
        let command = top
            .lines()
            .find_map(|line| line.trim().strip_prefix("kingbus undo "));
        let arguments = Vec::from_iter(command.expect("it is printed").split(' '));
        assert_eq!(undo(&stage, &arguments), "");
        assert_eq!(rows_of(&stage.source, "t"), "1,1,9 2,2,9 3,3,9 4,4,4");
    }
}

#[test]
fn slow_binlog_without_connections_is_refused() {
    let stage = start("undo-no-connection", Version::Maria10_11);
    for command in [
        ["undo", "--since=earliest", "--tables=d.t"],
        ["changes", "--after=earliest", "--until=latest"],
    ] {
        let (output, is_done) = stage
            .node()
            .command(&[&command[..], &["--connection=7"]].concat(), None);
        assert!(!is_done && output.contains("from 11.5 on"), "{output}");
    }
}

#[test]
fn dry_run_counts_conflicts_and_checksums_hide_nothing() {
    let stage = start("undo-forecast", Version::V8_4);
    let mistake = stage.run(&[
        "UPDATE d.t SET a = 0",
        "UPDATE d.t SET b = 0, a = 5 WHERE id = 1",
        "DELETE FROM d.t WHERE id > 2",
        "INSERT INTO d.t VALUES (3, 7, 7)",
        "CREATE DATABASE IF NOT EXISTS percona",
        "CREATE TABLE IF NOT EXISTS percona.checksums (this_crc BIGINT)",
        "SET binlog_format = STATEMENT",
        "REPLACE INTO percona.checksums SELECT BIT_XOR(CRC32(a)) FROM d.t",
    ]);
    let dry_run = || apply(&stage, stage.source.port(), &[&mistake, "--dry-run"]).0;
    assert!(dry_run().contains("Conflicts: 0 of 8"), "{}", dry_run());
    stage.run(&[
        "UPDATE d.t SET a = 8 WHERE id = 2",
        "INSERT INTO d.t VALUES (4, 0, 4)",
    ]);
    let (before, output) = (rows_of(&stage.source, "t"), dry_run());
    for expected in [
        "Conflicts: 2 of 8",
        "d.t id=2: changed in a",
        "d.t id=4: its key is in use",
    ] {
        assert!(output.contains(expected), "{output}");
    }
    assert_eq!(rows_of(&stage.source, "t"), before);

    for command in [&["history", "d.t", "1"][..], &["top"]] {
        let output = stage.node().succeeds(command);
        assert!(
            output.contains("Left out 1 statement-format") && !output.contains("percona"),
            "{output}"
        );
    }
}
