//! Tests column names from the schema history against those that the server writes with FULL row
//! metadata.

use kingbus_base::fingerprint::Fingerprint;
use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::topology::Topology;
use kingbus_harness::{http, wait};
use mysql::Conn;
use mysql::prelude::Queryable;
use serde_json::{Value, json};

use super::{changes, rows};

/// DDL as people and tools write it. Table `t` exists after each entry.
const STATEMENTS: &[&str] = &[
    "CREATE TABLE IF NOT EXISTS t (other INT, names INT, here INT)",
    "ALTER TABLE t CHANGE a b INT, CHANGE b a INT",
    "alter table `shop` . `t` add (`x``y` int, /* no, */ `ü` int unique key), add index (a) -- , drop a\n",
    "ALTER TABLE t ADD e ENUM('it''s', \"a\\\\b\", 'c ') COMMENT 'first, after a' FIRST, ALGORITHM=COPY",
    "ALTER TABLE t /*!50100 RENAME COLUMN e TO first */ /*!99999 , DROP a */",
    "SET sql_mode = ANSI_QUOTES; ALTER TABLE t ADD \"key\" INT UNSIGNED AFTER first; SET sql_mode = ''",
    "CREATE TABLE _t_new LIKE t; ALTER TABLE _t_new DROP b; RENAME TABLE t TO _t_old, _t_new TO t",
    "DROP TABLE t; ALTER TABLE _t_old RENAME TO t, ADD z INT NOT NULL DEFAULT (1 + 1) CHECK (z IN (z, 1))",
    "DROP INDEX `PRIMARY` ON t",
    "ALTER TABLE t ADD CONSTRAINT p PRIMARY KEY USING BTREE (z DESC, id), CONVERT TO CHARACTER SET latin1",
    "CREATE TABLE u AS SELECT z, id, 1 AS one FROM t; DROP TABLE t; RENAME TABLE u TO t",
    "DROP DATABASE shop; CREATE DATABASE shop; USE shop; CREATE TABLE IF NOT EXISTS t (id SERIAL KEY, \
     a NATIONAL VARCHAR(9), b LONG VARBINARY, c DOUBLE PRECISION, d BOOL) PARTITION BY KEY (id) PARTITIONS 2",
    "ALTER TABLE t REMOVE PARTITIONING; TRUNCATE t",
];

/// Generates an `ALTER TABLE` with one to three clauses. The server rejects many of them.
fn alteration(draw: &mut impl FnMut(usize) -> usize) -> String {
    let clauses = (0..=draw(3)).map(|_| {
        let [one, other, third] = [(); 3].map(|()| ["a", "b", "C", "d", "e", "f"][draw(6)]);
        let kind = [
            "INT",
            "INT",
            "INT UNSIGNED",
            "VARCHAR(9)",
            "SET('x','y','z')",
        ][draw(5)];
        let place = &[String::new(), "FIRST".to_owned(), format!("AFTER {third}")][draw(3)];
        match draw(7) {
            0 | 1 => format!("ADD {one} {kind} {place}"),
            2 => format!("DROP {one}"),
            3 => format!("CHANGE {one} {other} {kind} {place}"),
            4 => format!("MODIFY COLUMN {one} {kind} {place}"),
            5 => format!("RENAME COLUMN {one} TO {other}"),
            _ => format!("DROP PRIMARY KEY, ADD PRIMARY KEY ({one}, id)"),
        }
    });
    format!("ALTER TABLE t {}", clauses.collect::<Vec<_>>().join(", "))
}

/// Inserts the same row twice, with and without column names in the binlog.
fn probe(sql: &mut Conn) {
    let columns = sql
        .query::<mysql::Row, _>("SHOW COLUMNS FROM t")
        .expect("a table")
        .len();
    let values: Vec<String> = (1..=columns).map(|nth| nth.to_string()).collect();
    for metadata in ["FULL", "MINIMAL"] {
        let insert = format!("INSERT INTO t VALUES ({})", values.join(", "));
        for statement in [
            &format!("SET GLOBAL binlog_row_metadata = {metadata}"),
            &insert,
            "DELETE FROM t",
        ] {
            sql.query_drop(statement).expect(statement);
        }
    }
}

/// Asserts that both inserts of each pair have the same columns, and returns the number of pairs.
fn assert_named(lines: &[Value]) -> usize {
    let inserts: Vec<&Value> = lines.iter().filter(|line| line["op"] == "insert").collect();
    for [full, minimal] in inserts.as_chunks().0 {
        let before =
            |line: &&Value| line["op"] == "ddl" && line["scn"].as_u64() < full["scn"].as_u64();
        let ddl = lines.iter().rfind(before);
        assert_eq!(
            (&minimal["after"], &minimal["key"]),
            (&full["after"], &full["key"]),
            "{ddl:?}"
        );
        assert!(minimal["names"] == "history" && full["names"].is_null());
    }
    inserts.len() / 2
}

#[test]
fn slow_history_names_columns_as_the_server_does_through_purges_and_restarts() {
    let mut stage = Topology::new("schema", 3, &["--sql-mode="]);
    stage.replica.stop();
    stage.source.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY, a INT, b INT)",
    ]);
    let schema =
        |stage: &Topology, what: &str| stage.cluster.nodes[1].command(&["schema", what], None);
    let (text, done) = schema(&stage, "snapshot");
    let grant = text.find("GRANT ").filter(|_| !done).expect(&text);
    stage.source.run(&[&text[grant..]]);
    let (text, done) = schema(&stage, "snapshot");
    assert!(done && text.contains("1 of 1 tables"), "{text}");
    let sources = http::request(stage.cluster.nodes[1].admin(), "GET", "/sources", "");
    assert_eq!(
        sources.expect("an answer").body,
        "[{\"name\":\"shop.t\",\"id\":1}]\n"
    );

    // A long-running reader tracks the DDL on its own.
    let live = stage.scratch.path().join("live.txt");
    let _reader = stage.cluster.nodes[1].spawn(&["changes", "--after", "earliest"], &live);
    let mut sql = stage.source.connect();
    sql.query_drop("USE shop").expect("a database");
    for statements in STATEMENTS {
        statements
            .split("; ")
            .for_each(|one| sql.query_drop(one).expect(one));
        probe(&mut sql);
    }
    let (mut state, mut probes) = (1_u64, STATEMENTS.len());
    let mut draw = |below: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) as usize % below
    };
    while probes < 200 {
        if sql.query_drop(alteration(&mut draw)).is_ok() {
            probe(&mut sql);
            probes += 1;
        }
    }
    assert_eq!(
        assert_named(&changes(&stage, 2, &["--after", "earliest"])),
        probes
    );
    wait::until("the reader has all", || {
        let text = std::fs::read_to_string(&live).ok()?;
        let lines: Vec<Value> = text.lines().flat_map(serde_json::from_str).collect();
        (assert_named(&lines) == probes).then_some(())
    });

    // The DDL is purged, all nodes restart without an index, and the schema cannot be read from the
    // source again.
    stage
        .source
        .run(&["REVOKE REFERENCES ON *.* FROM repl", "FLUSH BINARY LOGS"]);
    probe(&mut sql);
    stage.cluster.purge(&stage.source.newest_binlog());
    for node in &mut stage.cluster.nodes {
        node.kill();
        std::fs::remove_dir_all(node.data().join("index")).expect("an index");
    }
    stage.cluster.start_all();
    stage.cluster.wait_serving();
    assert_eq!(
        assert_named(&changes(&stage, 0, &["--after", "earliest"])),
        1
    );
    let gone = http::request(
        stage.cluster.nodes[0].admin(),
        "GET",
        "/v1/changes?after=1",
        "",
    );
    assert_eq!(gone.expect("an answer").code, 410);

    // DDL that bypasses the binlog makes the table's column names unknown.
    stage.source.run(&[
        "SET sql_log_bin = 0",
        "ALTER TABLE shop.t ADD hidden INT FIRST",
    ]);
    probe(&mut sql);
    let lines = changes(&stage, 0, &["--after", "earliest"]);
    assert_eq!(
        rows(&lines).last().map(|line| &line["unknown"]),
        Some(&json!("names"))
    );
    assert!(schema(&stage, "show").0.contains("shop.t"));
    assert!(schema(&stage, "remove").1 && !schema(&stage, "show").1);
}

#[test]
fn history_larger_than_a_raft_entry_reaches_all_nodes() {
    let flags = ["--binlog-row-metadata=MINIMAL"];
    let stage = Stage::start("schema-large", 3, Versions::all(Version::V8_4), &flags);
    stage.run(&["CREATE DATABASE shop"]);
    // The members do not compress, and take 2 MB in all.
    let member = |table: u64, nth: u64| {
        let parts = (0..8_u64).map(|part| format!("{:016x}", Fingerprint::of(&(table, nth, part))));
        String::from_iter(parts)
    };
    for table in 0..80 {
        let members = Vec::from_iter((0..400).map(|nth| member(table, nth))).join("','");
        let create = format!("CREATE TABLE shop.t{table} (e ENUM('{members}')) CHARSET latin1");
        // Only a read can tell the nodes about it.
        stage.source.run(&["SET sql_log_bin = 0", &create]);
    }
    stage.node().succeeds(&["schema", "snapshot"]);
    let gtid = stage.run(&["INSERT INTO shop.t79 VALUES (400)"]);
    for node in &stage.cluster.nodes {
        let lines = node.succeeds(&["changes", "--after=earliest", "--until", &gtid]);
        assert!(lines.contains(&member(79, 399)), "{lines}");
    }
}
