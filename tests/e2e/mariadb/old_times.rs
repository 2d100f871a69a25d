//! Tests temporal columns in the format of MariaDB 5.3, whose precision no table map shows.

use kingbus_harness::cdc::{Stage, lines};
use kingbus_harness::check::checksums;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;

use crate::sinks::words;
use crate::undo::undo;

const ROWS: &str = "(1, '9999-12-31 23:59:59.999999', '2038-01-19 03:14:07.999999', '838:59:59.999999'), \
    (2, '2020-01-02 03:04:05.678901', '2020-01-02 03:04:05.012345', '-838:59:59.999999'), \
    (3, 0, 0, '-00:00:00.123456')";

pub(crate) fn values_are_exact_or_unreadable(version: Version) {
    let flags = [
        "--mysql56-temporal-format=OFF",
        "--default-time-zone=+00:00",
    ];
    let stage = Stage::start("old-times", 1, Versions::all(version), &flags);
    let node = stage.node();
    let rows = |options: &str| {
        let all = lines(&node.succeeds(&words(&format!("changes --until latest {options}"))));
        all.into_iter()
            .map(|line| line["after"].clone())
            .filter(|row| row.is_object())
            .collect::<Vec<_>>()
    };
    stage.run(&["CREATE DATABASE d"]);
    let mut shown: Vec<String> = Vec::new();
    for digits in 0..=6 {
        stage.source.run(&[
            &format!(
                "CREATE TABLE d.t{digits} (id INT KEY, a DATETIME({digits}), \
                 b TIMESTAMP({digits}) NULL, c TIME({digits}))"
            ),
            &format!("INSERT INTO d.t{digits} VALUES {ROWS}"),
        ]);
        let query =
            format!("SELECT JSON_OBJECT('id', id, 'a', a, 'b', b, 'c', c) FROM d.t{digits}");
        shown.extend(stage.source.rows::<String>(&query));
    }
    stage.catch_up();
    let expected = lines(&shown.join("\n"));
    assert_eq!(rows("--after earliest --tables d.*"), expected);
    assert_eq!(rows("--snapshot --tables d.*"), expected);
    let micros = rows("--after earliest --tables d.t6 --format debezium");
    assert_eq!(micros[1]["a"], 1_577_934_245_678_901_u64);

    stage.run(&["SET GLOBAL binlog_row_metadata = FULL"]);
    let before = checksums(&stage.source);
    let mistake = stage.run(&["DELETE FROM d.t1", "UPDATE d.t6 SET a = 0, b = 0, c = 0"]);
    assert_eq!(undo(&stage, &[&mistake]), "");
    assert_eq!(checksums(&stage.source), before);

    // The schema history cannot follow this rename.
    stage.run(&[
        "REVOKE REFERENCES ON *.* FROM repl",
        "RENAME TABLE IF EXISTS d.t6 TO d.u, d.t0 TO d.whole",
        "UPDATE d.whole SET id = 4 WHERE id = 2",
    ]);
    let whole = node.succeeds(&words(
        "changes --after earliest --until latest --tables d.whole",
    ));
    assert!(
        whole.contains("2020-01-02 03:04:05") && whole.contains("precision is unknown"),
        "{whole}"
    );
    let mistake = stage.run(&["UPDATE d.u SET id = 4 WHERE id = 2"]);
    node.refuses(&["undo", &mistake], "precision is unknown");
    node.refuses(&words("changes --after earliest --until latest"), "d.u");
    stage.run(&["GRANT REFERENCES ON *.* TO repl"]);
    node.succeeds(&["schema", "snapshot"]);
    assert_eq!(
        rows("--after earliest --tables d.u")[0]["a"],
        "2020-01-02 03:04:05.678901"
    );
}
