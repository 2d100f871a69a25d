//! Tests that a snapshot row has the same JSON as from the binlog, and that any key type orders chunks.

use std::collections::BTreeSet;

use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;

use super::SNAPSHOT;
use crate::changes::types::all_types;

/// Returns the text of each row, and of its schema if it has one.
fn rows(output: &str) -> Vec<String> {
    let row = |line: &str| {
        let (head, row) = line
            .split_once(r#","after":{"#)
            .or(line.split_once(r#","data":{"#))?;
        let ends = ["names", "line", "last", "commit", "xoffset"]
            .map(|field| row.find(&format!(",\"{field}\":")));
        let row = &row[..ends.into_iter().flatten().min().unwrap_or(row.len())];
        Some(format!(
            "{}{}",
            row.trim_end_matches('}'),
            head.split_once("\"payload\"").unwrap_or_default().0
        ))
    };
    output.lines().filter_map(row).collect()
}

#[test]
fn every_type_reads_as_in_the_binlog_and_works_as_a_key() {
    let stage = Stage::start(
        "snapshot-types",
        1,
        Versions::all(Version::V8_0),
        &["--sql-mode=", "--default-time-zone=+00:00"],
    );
    let mut statements = vec!["CREATE DATABASE t CHARSET utf8mb4".to_owned()];
    for (nth, (kind, values)) in all_types(stage.source.version()).iter().enumerate() {
        let is_key = !["TEXT", "BLOB", "JSON", "POINT", "GEOMETRY", "VECTOR"]
            .iter()
            .any(|other| kind.contains(other));
        let (kind, key) = (
            kind.replace(" NULL", ""),
            if is_key {
                format!("c{nth}, id")
            } else {
                "id".to_owned()
            },
        );
        let rows: Vec<_> = values
            .iter()
            .cycle()
            .zip(0..100)
            .map(|(value, id)| format!("({id}, {value})"))
            .collect();
        statements.push(format!(
            "CREATE TABLE t.t{nth} (id INT, c{nth} {kind}, PRIMARY KEY ({key}))"
        ));
        statements.push(format!(
            "INSERT INTO t.t{nth} VALUES {}",
            rows[..if is_key { 100 } else { 3 }].join(", ")
        ));
    }
    stage.run(&statements.iter().map(String::as_str).collect::<Vec<_>>());
    stage.source.run(&[
        "SET GLOBAL time_zone = '+05:30', GLOBAL sql_mode = 'ANSI,PAD_CHAR_TO_FULL_LENGTH'",
    ]);
    for format in [
        &["--format=kingbus"][..],
        &["--format=maxwell"],
        &["--format=debezium", "--schema"],
    ] {
        let read = rows(
            &stage
                .node()
                .succeeds(&[&SNAPSHOT[..], &["t.*"], format].concat()),
        );
        let logged = rows(
            &stage
                .node()
                .succeeds(&[&["changes", "--after=earliest", "--until=latest"], format].concat()),
        );
        let [one, other] = [&read, &logged].map(BTreeSet::from_iter);
        let different: Vec<_> = one
            .symmetric_difference(&other)
            .map(|row| format!("{row:.400}"))
            .take(12)
            .collect();
        assert!(different.is_empty(), "{format:?}: {}", different.join("\n"));
        assert!(read.len() == logged.len() && read.len() > 2_000);
    }

    // Rows grow far beyond what the size of the chunk was chosen for.
    stage.run(&[
        "CREATE TABLE t.wide (id INT PRIMARY KEY, b LONGTEXT)",
        "INSERT INTO t.wide SELECT id, REPEAT('x', IF(id < 95, 1, 3e6)) FROM t.t0",
    ]);
    assert_eq!(
        stage
            .node()
            .succeeds(&[&SNAPSHOT[..], &["t.wide"]].concat())
            .matches(r#""op":"read""#)
            .count(),
        100
    );
}
