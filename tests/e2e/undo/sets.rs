//! Tests that `--apply` reverses similar changes in sets, with the checks of single changes.

use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;

use super::{apply, rows_of};

const ROWS: u64 = 300;

/// Each column's definition, and an expression for its value in row `n`.
const COLUMNS: [(&str, &str); 14] = [
    ("big BIGINT UNSIGNED", "18446744073709551615 - n"),
    ("money DECIMAL(30,9)", "IF(n % 7 = 0, NULL, n / 7 - 9)"),
    ("single FLOAT", "n / 3"),
    ("twice DOUBLE", "n * 1e-300"),
    ("bits BIT(9)", "n"),
    ("kind ENUM('2', '1', 'c')", "1 + n % 3"),
    ("tags SET('a', 'b', 'c')", "n % 8"),
    (
        "old VARCHAR(20) CHARSET latin1",
        "IF(n % 2, CONCAT('é ', n), n)",
    ),
    (
        "new TEXT CHARSET utf8mb4",
        "IF(n % 2, CONCAT('''\\\\😀', n), n)",
    ),
    ("bytes VARBINARY(20)", "IF(n % 3, UNHEX(MD5(n)), '')"),
    ("span TIME(3)", "SEC_TO_TIME(n - 99.5)"),
    (
        "day DATETIME(6)",
        "'2020-01-01' + INTERVAL n * 1001 MICROSECOND",
    ),
    ("document JSON", "JSON_OBJECT('n', n)"),
    ("point GEOMETRY", "POINT(n, 1)"),
];

#[test]
fn work_on_mysql() {
    work(Version::V8_4);
}

#[test]
fn slow_work_on_mysql_5_7() {
    work(Version::V5_7);
}

#[test]
fn slow_work_on_mariadb() {
    work(Version::Maria11_8);
}

fn work(version: Version) {
    let stage = Stage::start("undo-sets", 1, Versions::all(version), &[]);
    let numbers = Vec::from_iter((1..=ROWS).map(|n| format!("({n})"))).join(",");
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.numbers (n INT PRIMARY KEY)",
        &format!("INSERT INTO d.numbers VALUES {numbers}"),
    ]);
    for key in ["id", "code", "code, id"] {
        every_type_is_restored_in_few_statements(&stage, key);
    }
    smallest_later_change_is_a_conflict(&stage);
    conflicts_are_found_as_for_single_rows(&stage);
}

fn every_type_is_restored_in_few_statements(stage: &Stage, key: &str) {
    let definitions = COLUMNS.map(|(definition, _)| definition).join(", ");
    let values = COLUMNS.map(|(_, value)| value).join(", ");
    let insert = |offset| {
        format!(
            "INSERT INTO d.t SELECT n + {offset}, CONCAT('k', n + {offset}), {values}, NOW() FROM d.numbers"
        )
    };
    stage.run(&[
        "SET NAMES utf8mb4",
        "DROP TABLE IF EXISTS d.t",
        &format!(
            "CREATE TABLE d.t (id INT, code VARCHAR(9), {definitions}, \
             at TIMESTAMP(6) NULL ON UPDATE CURRENT_TIMESTAMP(6), PRIMARY KEY ({key}))"
        ),
        &insert(0),
    ]);
    let before = rows_of(&stage.source, "t");
    let update = "UPDATE d.t SET big = 0, money = 1, single = 0, twice = -twice, bits = 0, kind = NULL, \
        tags = NULL, old = CONCAT(old, ' '), new = NULL, bytes = 'x', span = 0, day = NULL, document = '1', \
        point = POINT(0, 0)";
    for mistake in [update, "DELETE FROM d.t", &insert(1_000)] {
        let gtid = stage.run(&["SET NAMES utf8mb4", mistake]);
        let start = statements(stage);
        let (output, is_done) = apply(stage, stage.source.port(), &[&gtid]);
        assert!(is_done && output.contains("Undid 300 row"), "{output}");
        let count = statements(stage) - start;
        assert!(
            count < ROWS,
            "{count} statements for {mistake} by {key}: {output}"
        );
        assert!(rows_of(&stage.source, "t") == before, "{mistake} by {key}");
    }
}

fn smallest_later_change_is_a_conflict(stage: &Stage) {
    stage.run(&["CREATE TABLE d.copy LIKE d.t"]);
    let mistake = stage.run(&["INSERT INTO d.copy SELECT * FROM d.t"]);
    for change in [
        "code = UPPER(code)",
        "big = big - 1",
        "money = money + 0.000000001",
        "single = single + 0.000004",
        "twice = twice * (1 + 3e-16)",
        "bits = bits + 256",
        "kind = 1",
        "tags = 'a'",
        "old = CONCAT(old, ' ')",
        "new = CONCAT(new, ' ')",
        "bytes = CONCAT(bytes, X'00')",
        "span = ADDTIME(span, '0:0:0.001')",
        "day = day + INTERVAL 1 MICROSECOND",
        "document = JSON_OBJECT('n', '151')",
        "point = POINT(151, 2)",
    ] {
        stage.run(&[&format!(
            "UPDATE d.copy SET {change}, at = at WHERE id = 151"
        )]);
        let (output, is_done) = apply(stage, stage.source.port(), &[&mistake]);
        assert!(
            !is_done && output.contains("id=151 has changed"),
            "{change}: {output}"
        );
        stage.run(&["REPLACE INTO d.copy SELECT * FROM d.t WHERE id = 151"]);
    }
    assert!(apply(stage, stage.source.port(), &[&mistake]).1);
    assert_eq!(rows_of(&stage.source, "copy"), "");
}

fn conflicts_are_found_as_for_single_rows(stage: &Stage) {
    stage.run(&[
        "CREATE TABLE d.u (id INT PRIMARY KEY, name VARCHAR(9), rank_of INT UNIQUE)",
        "INSERT INTO d.u SELECT n, CONCAT('a', n), n FROM d.numbers",
    ]);
    let before = rows_of(&stage.source, "u");
    let port = stage.source.port();

    // The collation ignores this change.
    let mistake = stage.run(&["UPDATE d.u SET name = 'x'"]);
    stage.run(&["UPDATE d.u SET name = 'X' WHERE id = 150"]);
    let changed = rows_of(&stage.source, "u");
    let (output, is_done) = apply(stage, port, &[&mistake]);
    assert!(
        !is_done && output.contains("d.u id=150 has changed in name"),
        "{output}"
    );
    assert!(rows_of(&stage.source, "u") == changed);
    let (output, _) = apply(stage, port, &[&mistake, "--on-conflict=skip"]);
    assert!(
        output.contains("Undid 299 row change(s). Skipped 1"),
        "{output}"
    );
    assert!(rows_of(&stage.source, "u") == before.replace("150,a150", "150,X"));
    stage.run(&["UPDATE d.u SET name = 'a150' WHERE id = 150"]);

    // Only the order of the single changes keeps these values unique.
    let mistake = stage.run(&["UPDATE d.u SET rank_of = rank_of - 1 ORDER BY id"]);
    assert!(apply(stage, port, &[&mistake]).1);
    assert!(rows_of(&stage.source, "u") == before);

    let mistake = stage.run(&["DELETE FROM d.u"]);
    stage.run(&["INSERT INTO d.u VALUES (7, 'other', 1000)"]);
    let (output, is_done) = apply(stage, port, &[&mistake]);
    assert!(
        !is_done && output.contains("Conflict: d.u id=7"),
        "{output}"
    );
    assert_eq!(rows_of(&stage.source, "u"), "7,other,1000");
}

fn statements(stage: &Stage) -> u64 {
    let row = stage
        .source
        .row::<(String, u64)>("SHOW GLOBAL STATUS LIKE 'Questions'");
    row.expect("it is counted").1
}
