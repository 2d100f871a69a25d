//! Tests snapshots of tables whose key is missing, hidden or of no use for ranges.

use std::thread;
use std::time::Duration;

use kingbus_harness::cdc::{Stage, lines};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use mysql::prelude::Queryable;
use serde_json::Value;

use super::SNAPSHOT;

const ROWS: usize = 2_048;

#[test]
fn any_table_is_read_on_8_4() {
    any_table_is_read(Version::V8_4);
}

pub(crate) fn any_table_is_read(version: Version) {
    let stage = Stage::start("snapshot-keys", 1, Versions::all(version), &["--sql-mode="]);
    stage.run(&[
        "CREATE DATABASE k",
        "CREATE TABLE k.n (n INT PRIMARY KEY)",
        "INSERT INTO k.n VALUES (0)",
    ]);
    for bit in 0..ROWS.ilog2() {
        stage
            .source
            .run(&[&format!("INSERT INTO k.n SELECT n + (1 << {bit}) FROM k.n")]);
    }
    keys_are_read_in_linear_time(&stage);
    equal_rows_survive_concurrent_writes(&stage);
    if stage.source.version() >= Version::V8_0 {
        stage.run(&[
            "SET GLOBAL show_gipk_in_create_table_and_information_schema = OFF",
            "SET sql_generate_invisible_primary_key = ON",
            "CREATE TABLE k.hidden (a INT)",
            "INSERT INTO k.hidden VALUES (7)",
        ]);
        assert_eq!(reads(&stage, &["k.hidden"])[0]["key"]["my_row_id"], 1);
    }
    assert_eq!(
        reads(&stage, &["k.t0", "--exclude-columns=k.t0.a"]).len(),
        ROWS
    );
    stage.run(&["ALTER USER reader WITH MAX_USER_CONNECTIONS 2"]);
    assert_eq!(reads(&stage, &["k.n"]).len(), ROWS);
}

fn reads(stage: &Stage, arguments: &[&str]) -> Vec<Value> {
    let mut all = lines(&stage.node().succeeds(&[&SNAPSHOT, arguments].concat()));
    all.retain(|line| line["op"] == "read");
    all
}

fn keys_are_read_in_linear_time(stage: &Stage) {
    let members: Vec<_> = (0..64).map(|member| format!("'m{member}'")).collect();
    let set = format!("SET({})", members.join(","));
    let sorted_rows = || -> usize {
        let counters: Vec<(String, usize)> =
            stage.source.rows("SHOW GLOBAL STATUS LIKE 'Sort_rows'");
        counters[0].1
    };
    let tables = [
        ("VARCHAR(99)", "a(40)", "SHA2(n, 256)", "InnoDB"),
        ("ENUM('x','y')", "a, n", "n % 3", "InnoDB"),
        ("ENUM('x','y')", "a DESC, n", "n % 3", "InnoDB"),
        ("BIGINT UNSIGNED", "a, n", "~0 - n DIV 3", "InnoDB"),
        (&set, "a, n", "n % 4 << 62", "InnoDB"),
        (&set, "a, n", "n % 4 << 62", "MyISAM"),
    ];
    for (nth, (kind, key, value, engine)) in tables.into_iter().enumerate() {
        let table = format!("k.t{nth}");
        stage.run(&[
            &format!("CREATE TABLE {table} (a {kind}, n INT, PRIMARY KEY ({key})) ENGINE {engine}"),
            &format!("INSERT INTO {table} SELECT {value}, n FROM k.n"),
        ]);
        let before = sorted_rows();
        let read = reads(stage, &[&table]);
        let mut numbers: Vec<_> = read
            .iter()
            .filter_map(|line| line["after"]["n"].as_u64())
            .collect();
        numbers.sort_unstable();
        assert!(
            numbers.into_iter().eq(0..ROWS as u64),
            "{table}: {} rows",
            read.len()
        );
        let sorted = sorted_rows() - before;
        assert!(
            sorted < 100 || engine == "MyISAM",
            "{table}: {sorted} rows were sorted"
        );
    }
}

fn equal_rows_survive_concurrent_writes(stage: &Stage) {
    stage.run(&[
        "CREATE TABLE k.bag (a INT)",
        "INSERT INTO k.bag SELECT n % 9 FROM k.n",
    ]);
    let arguments = [
        &SNAPSHOT[..],
        &["k.bag", "--consumer=c", "--save", "--snapshot-rate=4000"],
    ]
    .concat();
    let node = stage.node();
    let mut source = stage.source.connect();
    let first = thread::scope(|scope| {
        let snapshot = scope.spawn(|| node.succeeds(&arguments));
        let writes = [
            "INSERT INTO k.bag VALUES (1)",
            "DELETE FROM k.bag ORDER BY RAND() LIMIT 1",
            "UPDATE k.bag SET a = a + 1 ORDER BY RAND() LIMIT 2",
        ];
        for write in writes
            .iter()
            .cycle()
            .take_while(|_| !snapshot.is_finished())
        {
            source.query_drop(write).expect(write);
            thread::sleep(Duration::from_millis(10));
        }
        snapshot.join().expect("it completes")
    });
    stage.catch_up();
    let mut copy = Vec::new();
    for line in lines(&(first + &node.succeeds(&arguments))) {
        if line["state"] == "reading" && line["rows"] == 0 {
            copy.clear();
        }
        if let Some(at) = copy.iter().position(|value| line["before"]["a"] == *value) {
            copy.remove(at);
        }
        copy.extend(line["after"]["a"].as_u64());
    }
    copy.sort_unstable();
    assert!(copy == stage.source.rows::<u64>("SELECT a FROM k.bag ORDER BY a"));
}
