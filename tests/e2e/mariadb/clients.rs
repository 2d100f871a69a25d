//! Tests the parts of MariaDB's protocol and SQL that its clients rely on.

use std::process::Command;

use kingbus_binlog::event::{Header, kind};
use kingbus_harness::cdc::{Stage, login};
use kingbus_harness::dump::Dump;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::{binaries, http};
use mysql::prelude::Queryable;
use mysql::{Conn, Row};

use super::assert_replicates;

pub(crate) fn libraries_get_the_events_of_the_source(version: Version) {
    let stage = Stage::start("mariadb-libraries", 1, Versions::all(version), &[]);
    stage.run(&[
        "FLUSH BINARY LOGS",
        "CREATE DATABASE d",
        "CREATE TABLE d.t (n INT)",
    ]);
    let state = stage.source.executed();
    stage.run(&["INSERT INTO d.t VALUES (1)"]);
    let assert_same = |variables: &str, position, ignored: &[u8]| {
        let dump = |port| {
            let mut events = Dump::events(port, variables, "", position);
            events.retain(|event| !ignored.contains(&Header::parse(event).expect("an event").kind));
            events
        };
        // The source may write a checkpoint at any time.
        let found = dump(stage.node().port());
        let wanted = dump(stage.source.port());
        assert!(found.iter().any(|event| event[4] == kind::XID));
        for (found, wanted) in found.iter().zip(&wanted) {
            assert_eq!(found, wanted, "{variables}");
        }
    };
    // Flink CDC.
    assert_same("@mariadb_slave_capability = 1", 4, &[kind::ROTATE]);
    // canal and go-mysql.
    let by_gtid = format!("@mariadb_slave_capability = 4, @slave_connect_state = '{state}'");
    let header = [
        kind::ROTATE,
        kind::FORMAT_DESCRIPTION,
        kind::GTID_LIST,
        kind::BINLOG_CHECKPOINT,
    ];
    assert_same(&by_gtid, 0, &header);
}

/// Creates an account whose password is its name.
fn add_account(stage: &Stage, name: &str) {
    let account = serde_json::json!({
        "name": name,
        "password": name,
        "rights": ["replicate", "monitor", "admin"],
    });
    let response = http::request(
        stage.node().admin(),
        "POST",
        "/v1/users",
        &account.to_string(),
    );
    assert_eq!(response.expect("a response").code, 200);
}

/// Clients skip the verification if the host is spelled 127.0.0.1 or localhost.
#[test]
fn certificate_is_verified_by_the_password() {
    let version = Version::Maria11_8;
    let stage = Stage::start("mariadb-tls", 1, Versions::all(version), &[]);
    let port = stage.node().port();
    let replica = Server::start_version(&stage.scratch, "replica", version, &[]);
    let change = format!(
        "CHANGE MASTER TO MASTER_HOST='127.1', MASTER_PORT={port}, MASTER_USER='repl', MASTER_PASSWORD='repl'"
    );
    replica.run(&[&change, "START SLAVE"]);
    stage.run(&["CREATE DATABASE d", "CREATE TABLE d.t SELECT 1 AS n"]);
    assert_replicates(&stage.source, &replica);

    add_account(&stage, "dba");
    let output = Command::new(binaries::mysql_tool_of(version, "mysql"))
        .args([
            "--no-defaults",
            "-hLOCALHOST",
            "--protocol=tcp",
            "-udba",
            "-pdba",
            "--ssl-verify-server-cert",
        ])
        .args([&format!("-P{port}"), "-eSHOW STATUS LIKE 'Ssl_version'"])
        .output()
        .expect("it runs");
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("TLSv1"),
        "{output:?}"
    );
}

pub(crate) fn replication_statements_are_answered(version: Version) {
    let stage = Stage::start("mariadb-statements", 1, Versions::all(version), &[]);
    add_account(&stage, "dba");
    let mut node = Conn::new(login(stage.node().port(), "dba")).expect("a login");
    let mut source = stage.source.connect();
    for show in [
        "SLAVE STATUS",
        "REPLICA '' STATUS",
        "ALL SLAVES STATUS",
        "REPLICA HOSTS",
        "BINARY LOGS",
    ] {
        let [found, mut wanted] = [&mut node, &mut source].map(|sql| {
            let result = sql.query_iter(format!("SHOW {show}")).expect(show);
            Vec::from_iter(
                result
                    .columns()
                    .as_ref()
                    .iter()
                    .map(|column| column.name_str().into_owned()),
            )
        });
        // 11.6 has added three times.
        wanted.retain(|name| !name.contains("_time"));
        assert_eq!(found, wanted, "{show}");
    }

    // Flink CDC asks this to decide whether the server has MySQL's GTIDs.
    for sql in [&mut node, &mut source] {
        let mode = sql.query_first::<Row, _>("SHOW GLOBAL VARIABLES LIKE 'GTID_MODE'");
        assert_eq!(mode.expect("an answer"), None);
    }

    node.query_drop("STOP ALL SLAVES").expect("stopped");
    stage.cluster.wait_source("paused");
    stage.source.run(&["CREATE DATABASE d"]);
    let position = stage.source.executed();
    let wait = |seconds| format!("SELECT MASTER_GTID_WAIT('{position}', {seconds})");
    assert_eq!(node.query_first(wait(0)).expect("an answer"), Some(-1));
    assert!(
        node.query_drop("CHANGE MASTER TO MASTER_USE_GTID = no")
            .is_err()
    );
    let change =
        "CHANGE MASTER '' TO MASTER_USE_GTID = slave_pos, MASTER_SSL_VERIFY_SERVER_CERT = 0";
    node.query_drop(change).expect("changed");
    node.query_drop("START ALL SLAVES").expect("started");
    assert_eq!(node.query_first(wait(60)).expect("an answer"), Some(0));
    let status: Option<Row> = node.query_first("SHOW SLAVE STATUS").expect("a status");
    assert_eq!(
        status.and_then(|row| row.get("Gtid_IO_Pos")),
        Some(position)
    );

    let copied: String = stage
        .source
        .row("SHOW CREATE USER writer")
        .expect("an account");
    for statement in [
        &copied,
        "GRANT BINLOG MONITOR, REPLICATION REPLICA ON *.* TO writer",
        "CREATE USER a IDENTIFIED VIA mysql_native_password USING PASSWORD('a')",
        "CREATE USER b IDENTIFIED BY 'old'",
        "SET PASSWORD FOR b = PASSWORD('b')",
    ] {
        node.query_drop(statement).expect(statement);
    }
    for user in ["writer", "a", "b"] {
        Conn::new(login(stage.node().port(), user)).expect(user);
    }
    assert!(!stage.node().succeeds(&["users"]).contains("caching_sha2"));

    // canal sends this before each dump.
    node.query_drop("SET @slave_uuid = uuid()").expect("set");
    let uuids = node
        .query_first("SELECT @slave_uuid, UUID(), UUID()")
        .expect("UUIDs");
    let (a, b, c): (String, String, String) = uuids.expect("a row");
    assert!(a.len() == 36 && a != b && b != c && a != c);
}
