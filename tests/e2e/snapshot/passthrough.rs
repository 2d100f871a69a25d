//! Tests SQL pass-through, and replays the statements of CDC tools.

use std::process::Command;

use kingbus_harness::cdc::{self, READER, Stage, login};
use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::dump::{Dump, Event};
use kingbus_harness::kingbus::{Node, SERVER_UUID};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::process::Process;
use kingbus_harness::{binaries, http, tree, wait};
use mysql::prelude::Queryable;
use mysql::{Compression, Conn, Row, Value};

const ORDERS: [&str; 3] = [
    "CREATE DATABASE shop",
    "CREATE TABLE shop.orders (id INT PRIMARY KEY, note VARCHAR(40))",
    "INSERT INTO shop.orders VALUES (1, 'é'), (9000, NULL)",
];

pub(super) fn add_account(node: &Node) {
    let account =
        r#"{"name":"reader","password":"reader","rights":["replicate","monitor","query"]}"#;
    assert_eq!(
        http::request(node.admin(), "POST", "/v1/users", account)
            .expect("a response")
            .code,
        200
    );
}

/// Reduces the query server's account to the privileges in the manual.
pub(crate) fn grant_by_database(stage: &Stage, database: &str) {
    stage.run(&[
        "REVOKE SELECT, LOCK TABLES, TRIGGER ON *.* FROM reader",
        &format!("GRANT SELECT, LOCK TABLES, SHOW VIEW ON {database}.* TO reader"),
    ]);
}

/// Checks that mysqldump works, and that no statement changes the binlog or shows a password.
pub(crate) fn assert_harmless(node: &Node, server: &Server, database: &str) {
    let before = (server.binlog_end(), server.executed());
    let mut sql = Conn::new(login(node.port(), READER).db_name(Some(database))).expect("a login");
    for allowed in [
        "FLUSH PRIVILEGES",
        "FLUSH TABLES",
        "DO 1; FLUSH STATUS, PRIVILEGES",
        "PREPARE s FROM 'SELECT 1'",
    ] {
        sql.query_drop(allowed).expect(allowed);
    }
    sql.exec_drop("FLUSH TABLES", ()).expect("flushed");
    for refused in [
        "FLUSH LOCAL BINARY LOGS",
        "COMMIT; FLUSH LOGS",
        "SET TRANSACTION READ WRITE; FLUSH LOGS",
        "/*!999999 DO */ FLUSH LOGS",
        "PREPARE s FROM 'FLUSH TABLES'",
        "BEGIN NOT ATOMIC RESET MASTER; END",
        "SET STATEMENT sql_mode = '' FOR RESET MASTER",
        "DROP TRIGGER IF EXISTS none",
    ] {
        for result in [sql.query_drop(refused), sql.exec_drop(refused, ())] {
            let error = result.expect_err(refused).to_string();
            assert!(error.contains("1235"), "{refused}: {error}");
        }
    }
    assert!(sql.query_drop("SELECT * FROM mysql.user").is_err());
    // The tools of 5.7 cannot log in to this account.
    let (tools, option) = match server.version() {
        Version::V5_7 => (Version::V8_0, Some("--column-statistics=0")),
        version => (version, None),
    };
    for locking in ["--single-transaction", "--lock-tables", "--lock-all-tables"] {
        let dump = Command::new(binaries::mysql_tool_of(tools, "mysqldump"))
            .args(["--no-defaults", "-h127.0.0.1", "-ureader", "-preader"])
            .arg(format!("-P{}", node.port()))
            .args(option)
            .args(["--no-tablespaces", locking, database])
            .output()
            .expect("it runs");
        assert!(dump.status.success(), "{}", dump.stderr.escape_ascii());
    }
    assert_eq!((server.binlog_end(), server.executed()), before);
}

fn value(connection: &mut Conn, query: &str) -> String {
    connection.query_first(query).expect(query).expect("a row")
}

fn position(connection: &mut Conn) -> ((String, u64), String) {
    let row: Option<(_, _, String, String, _)> = connection
        .query_first("SHOW MASTER STATUS")
        .expect("a result");
    row.map(|(file, offset, _, _, gtids)| ((file, offset), gtids))
        .expect("a row")
}

#[test]
fn session_reads_from_a_replica_with_the_coordinates_of_the_node() {
    let versions = Versions::all(Version::V8_4);
    let stage = Stage::start("passthrough", 1, versions, &[]);
    let (node, replica) = (
        stage.node(),
        versions.start_replica(&stage.scratch, "replica", &[]),
    );
    replica.run(&["FLUSH BINARY LOGS", "FLUSH BINARY LOGS"]);
    follow(&replica, &stage.cluster.ports());
    let replicate = |statements: &[&str]| {
        stage.run(statements);
        wait_same_executed(&stage.source, &replica);
    };
    replicate(&ORDERS);
    let port = replica.port().to_string();
    let warns = || {
        let outputs = [
            cdc::set_query_server(node, &["--host", "127.0.0.1", "--port", &port]),
            node.command(&["doctor"], None).0,
        ];
        outputs.map(|text| text.contains("mysql.slave_master_info"))
    };
    assert_eq!(warns(), [true; 2]);
    grant_by_database(&stage, "shop");
    replicate(&[]);
    assert_eq!(warns(), [false; 2]);
    add_account(node);
    assert_harmless(node, &replica, "shop");
    let connect =
        |user| Conn::new(login(node.port(), user).db_name(Some("shop"))).expect("a login");
    let error =
        |connection: &mut Conn, query| connection.query_drop(query).expect_err(query).to_string();
    assert!(error(&mut connect(REPL), "SELECT * FROM orders").contains("query privilege"));

    let mut sql = connect(READER);
    sql.query_drop("SET @id = 1, time_zone = '+03:00'")
        .expect("set");
    assert_eq!(
        value(
            &mut sql,
            "SELECT CONCAT(note, @@time_zone) FROM orders WHERE id = @id"
        ),
        "é+03:00"
    );
    assert_eq!(value(&mut sql, "SELECT @@server_uuid"), SERVER_UUID);
    assert_eq!(
        sql.exec::<u32, _, _>("SELECT id FROM orders WHERE id > ?", (1,))
            .expect("rows"),
        [9_000]
    );
    assert!(error(&mut sql, "DELETE FROM orders").contains("DELETE command denied"));
    for own in [
        "RESET BINARY LOGS AND GTIDS",
        "DO 1; FLUSH BINARY LOGS",
        "DO 1; SET @@GLOBAL.read_only = 0",
    ] {
        assert!(error(&mut sql, own).contains("kingbus"), "{own}");
    }
    let large = login(node.port(), READER).max_allowed_packet(Some(64 << 20));
    assert_eq!(
        value(
            &mut Conn::new(large.clone()).expect("a login"),
            "SELECT REPEAT('x', 17e6)"
        )
        .len(),
        17_000_000
    );
    assert_eq!(
        value(
            &mut Conn::new(large.compress(Some(Compression::fast()))).expect("a login"),
            "SELECT REPEAT('x', 3e5)"
        )
        .len(),
        300_000
    );

    for (begin, end) in [
        ("START TRANSACTION WITH CONSISTENT SNAPSHOT", "COMMIT"),
        ("FLUSH TABLES WITH READ LOCK", "UNLOCK TABLES"),
    ] {
        let expected = (stage.source.binlog_end(), stage.source.executed());
        sql.query_drop(begin).expect(begin);
        stage.run(&["UPDATE shop.orders SET id = id + 1"]);
        assert_eq!(position(&mut sql), expected);
        sql.query_drop(end).expect(end);
        replicate(&[]);
        assert_eq!(position(&mut sql).1, stage.source.executed());
    }

    // A client dies in a long statement, with a lock.
    let mut client = Command::new(binaries::mysql_tool("mysql"));
    client.args([
        "--no-defaults",
        "-h127.0.0.1",
        "-ureader",
        "-preader",
        &format!("-P{}", node.port()),
    ]);
    client.arg("--execute=LOCK TABLES shop.orders READ; DO BENCHMARK(1e12, SHA2(1, 256))");
    let mut client = Process::start("mysql", client, &stage.scratch.path().join("mysql"));
    wait::until("it runs", || {
        replica.row::<u64>("SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'DO %'")
    });
    client.kill();
    replicate(&["DELETE FROM shop.orders"]);

    node.succeeds(&["query-server", "unset"]);
    assert!(
        sql.query_drop("SELECT * FROM orders")
            .is_err_and(|error| error.is_connectivity_error())
    );
    assert!(error(&mut connect(READER), "SELECT * FROM orders").contains("query-server set"));
    assert_eq!(position(&mut connect(READER)).1, stage.source.executed());
}

#[test]
fn statements_of_canal_maxwell_and_flink_cdc_get_the_answers_of_the_source() {
    let stage = Stage::start("replay", 1, Versions::all(Version::V8_0), &[]);
    stage.run(&ORDERS);
    add_account(stage.node());
    // These describe the server itself.
    let is_own = |statement: &str| {
        statement == "SHOW VARIABLES"
            || ["server_id", "/* mysql-connector", "binlog events"]
                .iter()
                .any(|part| statement.contains(part))
    };
    let results = |connection: &mut Conn, statement: &str| -> mysql::Result<Vec<Vec<Value>>> {
        let (mut result, mut all) = (connection.query_iter(statement)?, Vec::new());
        while let Some(rows) = result.iter() {
            all.extend(rows.map(|row| Row::unwrap(row.expect("a row"))));
        }
        Ok(all)
    };
    let files = tree::files("corpus/statements", ".sql");
    assert_eq!(files.len(), 3);
    for session in files.iter().flat_map(|(_, text)| text.split("\n\n")) {
        let [mut node, mut source] = [stage.node().port(), stage.source.port()]
            .map(|port| Conn::new(login(port, READER)).expect("a login"));
        for statement in session.lines().filter(|line| !line.starts_with("--")) {
            let rows = results(&mut node, statement).expect(statement);
            match results(&mut source, statement) {
                Ok(expected) if !is_own(statement) => assert_eq!(rows, expected, "{statement}"),
                _ => assert!(!rows.is_empty(), "{statement}"),
            }
        }
    }
    let (_, gtids) = position(&mut Conn::new(login(stage.node().port(), READER)).expect("a login"));
    let mut dump = Dump::start(stage.node().port(), 9, &gtids);
    stage.run(&["DELETE FROM shop.orders"]);
    while dump.read() != Event::Xid {}
}
