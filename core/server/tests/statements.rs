//! Tests the responses to SQL statements, mostly against snapshots.

use std::fmt::Write;
use std::sync::Arc;

use kingbus_protocol::auth::{Password, Plugin, scramble};
use kingbus_server::{NewSource, NodeRequest, Secret};

use super::client::{Client, NOW, PYMYSQL, REPLICA_9_7, SCRAMBLE, greeting};
use super::describe::{Agreed, answers, describe};

/// Executes these statements in order on one connection and returns the responses.
fn table(sqls: &[&str]) -> String {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    let mut table = String::new();
    for sql in sqls {
        let packets = client.query(sql);
        assert!(
            client.closed.is_none(),
            "the connection is kept after {sql}"
        );
        writeln!(table, "{sql}\n{}\n", answers(&packets)).expect("memory");
    }
    table
}

#[test]
fn character_sets() {
    insta::assert_snapshot!(table(&[
        "SHOW CHARACTER SET LIKE 'ascii'",
        "SHOW COLLATION LIKE 'ascii%'"
    ]));
}

#[test]
fn selects() {
    insta::assert_snapshot!(table(&[
        "SELECT 1",
        "select version();",
        "SELECT VERSION() AS v, CONNECTION_ID() id, DATABASE(), USER(), 'x', -5, NULL",
        "SELECT UNIX_TIMESTAMP()",
        "SELECT @@global.server_id, @@session.server_uuid",
        "SELECT @@version_comment LIMIT 1",
        "SELECT 1.50, -0.5",
        "SELECT @@log_bin, @@read_only, @@gtid_mode",
        "SELECT @never_set",
        "/* ping */ SELECT 1 -- comment",
    ]));
}

#[test]
fn sets_and_what_they_change() {
    insta::assert_snapshot!(table(&[
        "SET NAMES utf8mb4",
        "SET @a = 1, @B := 'x', @c=@@global.binlog_checksum, @d = @a",
        "SELECT @A, @b, @c, @d",
        "SET autocommit=0",
        "SET SESSION sql_mode = CONCAT(@@sql_mode, ',ANSI'), @@session.wait_timeout=100, time_zone='+00:00'",
        "SET NAMES latin1 COLLATE latin1_swedish_ci",
        "SELECT VERSION()",
        "SET NAMES klingon",
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
        "SET @@GLOBAL.server_id = 5",
        "SET PERSIST server_id = 5",
        "SET PASSWORD = 'x'",
        "SET @x = (SELECT 1)",
    ]));
}

#[test]
fn gtids_are_waited_for() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    let set = "8bc176b8-e510-11f1-b9c4-02fc00000001:1-3";
    for (seconds, ms) in [(", 1.5", 1500), (", 0", 600_000), ("", 600_000)] {
        client.query(&format!(
            "SELECT WAIT_FOR_EXECUTED_GTID_SET('{set}'{seconds})"
        ));
        let wait = NodeRequest::Wait(set.parse().expect("a set"), ms);
        assert_eq!(client.asked.pop(), Some(wait));
    }
}

#[test]
fn shows() {
    insta::assert_snapshot!(table(&[
        "SHOW VARIABLES LIKE 'SERVER_ID'",
        "SHOW GLOBAL VARIABLES LIKE 'server\\_%'",
        "SHOW VARIABLES LIKE 'BINLOG_ROW_METADATA';",
        "show session variables",
        "SHOW WARNINGS",
    ]));
}

#[test]
fn shows_of_the_node() {
    insta::assert_snapshot!(table(&[
        "SHOW FULL PROCESSLIST",
        "SHOW SLAVE HOSTS",
        "SHOW STATUS",
        "SHOW DATABASES",
        "SHOW GRANTS FOR CURRENT_USER()",
        "SHOW MASTER LOGS",
        "SHOW VARIABLES WHERE Variable_name IN ('gtid_executed', 'hostname') OR Value = '3307'",
        "SHOW VARIABLES WHERE NOT (Variable_name LIKE '%_%') AND `Value` <> 'x'",
    ]));
}

/// Connector/J's first statement.
#[test]
fn twenty_variables_in_one_question() {
    let names = "auto_increment_increment character_set_client character_set_connection \
                 character_set_results character_set_server collation_server collation_connection \
                 init_connect interactive_timeout license lower_case_table_names max_allowed_packet \
                 net_write_timeout performance_schema sql_mode system_time_zone time_zone \
                 transaction_isolation wait_timeout";
    let select = |name: &str| format!("@@{name} AS {name}");
    let selected: Vec<String> = names.split(' ').map(select).collect();
    let sql = format!("/* a driver */SELECT  {}", selected.join(", "));
    let mut greeting = greeting();
    let source = [
        ("character_set_server", "latin1"),
        ("collation_server", "latin1_swedish_ci"),
        ("lower_case_table_names", "1"),
        ("sql_mode", "ANSI"),
        ("system_time_zone", "CET"),
        ("time_zone", "+02:00"),
        ("transaction_isolation", "READ-COMMITTED"),
    ];
    let source = source.map(|(name, value)| (name.to_owned(), value.to_owned()));
    greeting.variables = Arc::new(source.into());
    let mut client = Client::logged_in(PYMYSQL, greeting);
    let told = answers(&client.query(&sql));
    let row = told
        .lines()
        .find(|line| line.contains("  row "))
        .expect("a row");
    assert!(row.ends_with(
        "row '1', 'utf8mb4', 'utf8mb4', 'utf8mb4', 'latin1', 'latin1_swedish_ci', 'utf8mb4_0900_ai_ci', '', \
         '600', 'Apache-2.0', '1', '1048576', '60', '0', 'ANSI', 'CET', '+02:00', 'READ-COMMITTED', '600'"
    ), "{row}");
}

#[test]
fn variables_that_the_source_does_not_have_are_unknown() {
    let mut greeting = greeting();
    greeting.variables = Arc::new([("binlog_format".to_owned(), "MIXED".to_owned())].into());
    let mut client = Client::logged_in(PYMYSQL, greeting);
    assert!(answers(&client.query("SELECT @@binlog_format")).contains("row 'MIXED'"));
    assert!(answers(&client.query("SELECT @@binlog_row_metadata")).contains("ERR 1193"));
    assert!(!answers(&client.query("SHOW VARIABLES LIKE 'binlog_row_m%'")).contains("row "));
}

#[test]
fn gtid_functions() {
    let uuid = "8bc176b8-e510-11f1-b9c4-02fc00000001";
    for (sql, row) in [
        (
            format!("SELECT GTID_SUBTRACT('{uuid}:1-9', '{uuid}:1-5')"),
            format!("'{uuid}:6-9'"),
        ),
        (
            format!("SELECT GTID_SUBTRACT('{uuid}:1-9', '')"),
            format!("'{uuid}:1-9'"),
        ),
        (
            format!("SELECT GTID_SUBSET('{uuid}:2', @@gtid_executed)"),
            "'1'".to_owned(),
        ),
        (
            format!("SELECT GTID_SUBSET('{uuid}:6', @@gtid_executed)"),
            "'0'".to_owned(),
        ),
        ("SELECT GTID_SUBSET(NULL, '')".to_owned(), "NULL".to_owned()),
    ] {
        let told = table(&[&sql]);
        assert!(told.contains(&format!("row {row}\n")), "{told}");
    }
    assert!(table(&["SELECT GTID_SUBSET('x', '')"]).contains("ERR 1772"));
}

#[test]
fn operators_change_something_and_replicas_do_not() {
    let cases = [
        (
            "PURGE BINARY LOGS TO 'binlog.000002'",
            NodeRequest::PurgeTo("binlog.000002".to_owned()),
        ),
        (
            "PURGE MASTER LOGS BEFORE '1970-01-02 00:00:01'",
            NodeRequest::PurgeBefore(86_401),
        ),
        (
            "PURGE BINARY LOGS BEFORE NOW()",
            NodeRequest::PurgeBefore(NOW),
        ),
        ("STOP REPLICA", NodeRequest::Follow(false)),
        (
            "START SLAVE IO_THREAD, SQL_THREAD FOR CHANNEL ''",
            NodeRequest::Follow(true),
        ),
        ("RESET REPLICA ALL", NodeRequest::SetSource(None)),
        (
            "CHANGE MASTER TO MASTER_HOST='db2', MASTER_PORT=3307, MASTER_PASSWORD='secret', \
             MASTER_AUTO_POSITION=1, MASTER_COMPRESSION_ALGORITHMS='zstd', MASTER_SSL=1",
            NodeRequest::SetSource(Some(NewSource {
                verifies_identity: None,
                host: Some("db2".to_owned()),
                port: Some(3307),
                user: None,
                password: Some(Secret("secret".to_owned())),
                compression_algorithms: Some("zstd".to_owned()),
                zstd_compression_level: None,
                ssl: Some(true),
                get_public_key: None,
            })),
        ),
    ];
    let mut operator = Client::logged_in_as("admin", PYMYSQL, greeting());
    let mut replica = Client::logged_in(PYMYSQL, greeting());
    for (sql, question) in cases {
        assert!(
            answers(&operator.query(sql)).contains("OK affected=0"),
            "{sql}"
        );
        assert_eq!(operator.asked.pop(), Some(question));
        let told = answers(&replica.query(sql));
        assert!(
            told.contains("ERR 1227 #42000") && told.contains("kingbus "),
            "{told}"
        );
        assert!(replica.asked.is_empty());
    }
    for (sql, error) in [
        ("PURGE BINARY LOGS BEFORE 'yesterday'", "ERR 1525"),
        ("PURGE BINARY LOGS BEFORE '2026-02-31'", "ERR 1525"),
        (
            "CHANGE REPLICATION SOURCE TO SOURCE_LOG_FILE='binlog.000001'",
            "ERR 1235",
        ),
        (
            "CHANGE REPLICATION SOURCE TO SOURCE_SSL_CA='ca.pem'",
            "ERR 1235",
        ),
        (
            "CHANGE REPLICATION SOURCE TO REQUIRE_TABLE_PRIMARY_KEY_CHECK=ON",
            "REQUIRE_TABLE_PRIMARY_KEY_CHECK",
        ),
        ("KILL 7", "ERR 1094"),
        ("FLUSH LOGS", "connect to that server directly"),
    ] {
        assert!(answers(&operator.query(sql)).contains(error), "{sql}");
    }
    assert!(answers(&replica.query("KILL 8")).contains("OK affected=0"));
}

#[test]
fn risky_operations_succeed_with_a_warning() {
    let mut operator = Client::logged_in_as("admin", PYMYSQL, greeting());
    for (sql, warning) in [
        ("STOP REPLICA", Some("commits are blocked")),
        ("START REPLICA", None),
        ("RESET REPLICA ALL", Some("commits are blocked")),
        (
            "PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY",
            Some("future"),
        ),
        ("PURGE BINARY LOGS BEFORE NOW()", None),
    ] {
        let (_, ok) = operator.query(sql).remove(0);
        assert_eq!((ok[0], ok[5]), (0, warning.is_some().into()), "{sql}");
        assert!(!answers(&operator.query("SHOW ERRORS")).contains("row '"));
        let shown = answers(&operator.query("SHOW WARNINGS"));
        assert_eq!(
            shown.contains("row 'Warning'"),
            warning.is_some(),
            "{shown}"
        );
        assert!(shown.contains(warning.unwrap_or_default()), "{shown}");
    }
}

#[test]
fn client_can_kill_its_own_connection_or_statement() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    assert!(answers(&client.query("KILL QUERY CONNECTION_ID()")).contains("ERR 1317"));
    client.query("KILL CONNECTION_ID()");
    client.query("KILL QUERY 8");
    let kill = |id, query_only| NodeRequest::Kill {
        id,
        any_user: false,
        query_only,
    };
    assert_eq!(
        client.asked,
        [kill(greeting().connection_id, false), kill(8, true)]
    );
}

#[test]
fn source_is_shown_as_monitoring_reads_it() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    let told = answers(&client.query("SHOW SLAVE STATUS FOR CHANNEL ''"));
    for name in [
        "Slave_IO_Running",
        "Master_Host",
        "Seconds_Behind_Master",
        "Replicate_Do_DB",
    ] {
        assert!(told.contains(&format!("column '{name}'")), "{name}");
    }
}

#[test]
fn session_has_variables_of_its_own() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    let mut row = |sql: &str| {
        let told = answers(&client.query(sql));
        told.lines()
            .find_map(|line| Some(line.split_once("row ")?.1.to_owned()))
            .unwrap_or(told)
    };
    row(
        "SET SESSION sql_mode = 'ANSI', @@time_zone = '+00:00', foreign_key_checks = off, wait_timeout=100",
    );
    assert_eq!(
        row("SELECT @@sql_mode, @@session.time_zone, @@foreign_key_checks, @@wait_timeout"),
        "'ANSI', '+00:00', '0', '100'"
    );
    row("SET sql_mode = DEFAULT, never_heard_of = 7");
    assert_eq!(row("SELECT @@sql_mode"), "''");
    // An unsupported expression changes nothing, and the assignments after it still take effect.
    row("SET wait_timeout = 7 * (1 + 2), sql_mode = 'A' 'B', time_zone = '+01:00'");
    assert_eq!(
        row("SELECT @@wait_timeout, @@sql_mode, @@time_zone"),
        "'100', '', '+01:00'"
    );
    assert!(row("SET foreign_key_checks = 'maybe'").contains("ERR 1231"));
    assert!(row("SET server_id = 7").contains("ERR 1229"));
    row("USE shop");
    assert_eq!(row("SELECT DATABASE()"), "'shop'");
}

#[test]
fn statements_that_are_not_answered() {
    insta::assert_snapshot!(table(&[
        "SELECT @@global.never_heard_of",
        "SELECT * FROM mysql.user",
        "SELECT SLEEP(5)",
        "SELECT 1; SELECT 2",
        "INSERT INTO t VALUES (1)",
        "SHOW TABLES",
        "FLUSH TABLES WITH READ LOCK",
        "SELEC 1",
        "\n  hello 'world",
        "hello\nworld",
        "",
        " ; ",
        "-- nothing",
    ]));
}

#[test]
fn transactions_are_a_bit_of_the_status() {
    for (sql, status) in [
        ("BEGIN", "0x0003"),
        ("START TRANSACTION READ ONLY", "0x0003"),
        ("COMMIT", "0x0002"),
        ("ROLLBACK", "0x0002"),
    ] {
        assert!(table(&[sql]).contains(&format!("status={status}")), "{sql}");
    }
}

#[test]
fn prepared_statements() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    client.packet(0, b"\x16SELECT ?, @@server_id, ?, NOW()");
    let told = client.take_packets();
    // Statement ID 1, no columns yet, two parameters; then each parameter's definition, and EOF.
    assert_eq!(told[0].1, [0, 1, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0]);
    assert_eq!(told.len(), 4);
    // No flags, one iteration, no NULLs; a string and a TINY.
    let values = b"\x17\x01\0\0\0\0\x01\0\0\0\0\x01\xfd\0\x01\0\x02hi\xff";
    client.packet(0, values);
    let told = client.take_packets();
    let row = &told[told.len() - 2].1;
    let mut expected = b"\0\0\x02hi".to_vec();
    expected.extend_from_slice(&13401_u64.to_le_bytes());
    expected.extend_from_slice(&(-1_i64).to_le_bytes());
    expected.extend_from_slice(&[7, 0xea, 7, 11, 20, 18, 32, 24]);
    assert_eq!(row, &expected);
    client.packet(0, b"\x19\x01\0\0\0");
    assert_eq!(client.sent, b"");
    client.packet(0, values);
    assert!(answers(&client.take_packets()).contains("ERR 1243"));
    client.packet(0, b"\x16SELECT * FROM t WHERE id = ?");
    assert!(answers(&client.take_packets()).contains("ERR 1235"));
}

#[test]
fn prepared_statement_has_its_nulls_in_a_map_and_ends_with_a_reset() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    client.packet(0, b"\x16SELECT @a, 'x', @a, @a, @a, @a, @a");
    client.take_packets();
    let execute = b"\x17\x01\0\0\0\0\x01\0\0\0";
    client.packet(0, execute);
    let told = client.take_packets();
    assert_eq!(told[told.len() - 2].1, [0, 0b1111_0100, 1, 1, b'x']);
    client.packet(0, &[0x1f]);
    client.packet(0, execute);
    assert!(answers(&client.take_packets()).contains("ERR 1243"));
}

#[test]
fn commands_of_drivers() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    client.packet(0, &[0x09]);
    let told = client.take_packets().remove(0).1;
    let expected = "Uptime: 683  Threads: 3  Questions: 19  Slow queries: 0  Opens: 0  Flush tables: 0  \
                    Open tables: 0  Queries per second avg: 0.028";
    assert_eq!(String::from_utf8(told).expect("a text"), expected);
    client.packet(0, &[0x1b, 0, 0]);
    assert_eq!(client.take_packets(), [(1, vec![0xfe, 0, 0, 2, 0])]);
    client.packet(0, b"\x02shop");
    assert!(answers(&client.take_packets()).contains("OK"));
    assert!(answers(&client.query("SELECT DATABASE()")).contains("row 'shop'"));
    client.packet(0, b"\x0c\x07\0\0\0");
    assert!(answers(&client.take_packets()).contains("ERR 1094"));
}

#[test]
fn another_user_logs_in_on_the_same_connection() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    client.query("SET @a = 1");
    for (password, welcome) in [("repl", true), ("wrong", false)] {
        let answer = scramble(Plugin::CachingSha2, &SCRAMBLE, &Password::new(password));
        let head = [b"\x11admin\0".as_slice(), &[answer.len() as u8], &answer].concat();
        client.packet(
            0,
            &[&head, b"shop\0\xff\0caching_sha2_password\0".as_slice()].concat(),
        );
        let last = client.take_packets().pop().expect("an answer").1;
        assert_eq!(last[0], if welcome { 0 } else { 0xff });
        if welcome {
            assert!(answers(&client.query("SELECT @a")).contains("row NULL"));
            assert!(answers(&client.query("STOP REPLICA")).contains("OK affected=0"));
        }
    }
    assert!(client.closed.is_some());
}

#[test]
fn variables_are_forgotten_at_a_reset() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    client.query("SET @a = 'kept?', autocommit = 0");
    client.packet(0, &[0x1f]);
    assert!(answers(&client.take_packets()).contains("status=0x0002"));
    assert!(answers(&client.query("SELECT @a")).contains("row NULL"));
}

#[test]
fn query_attributes_are_read_over() {
    let mut client = Client::logged_in(REPLICA_9_7, greeting());
    let agreed = Agreed {
        deprecate_eof: true,
        logged_in: true,
    };
    // Two attributes, a string `a` = "bc" and an integer `n` = 7, plus a third that is NULL.
    let attributes =
        b"\x03\x03\x01\x04\x01\xfd\x00\x01a\x08\x00\x01n\x06\x00\x00\x02bc\x07\0\0\0\0\0\0\0";
    client.packet(0, &[attributes, &b"SELECT 1"[..]].concat());
    assert!(
        describe(&client.take_packets(), agreed)
            .join("\n")
            .contains("row '1'")
    );
    for cut in 1..attributes.len() {
        client.packet(0, &attributes[..cut]);
        let lines = describe(&client.take_packets(), agreed);
        assert_eq!(
            lines,
            ["seq=1 len=40 ERR 1835 #HY000 'Malformed communication packet.'"]
        );
    }
}

#[test]
fn too_long_statement_ends_the_connection() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    client.bytes(&[1, 0, 16, 0, 3]);
    assert_eq!(
        answers(&client.take_packets()),
        "seq=1 len=60 ERR 1153 #08S01 \"Got a packet bigger than 'max_allowed_packet' bytes\""
    );
    assert!(client.closed.is_some());
}

#[test]
fn long_garbage_is_answered_shortly() {
    let mut client = Client::logged_in(PYMYSQL, greeting());
    for sql in [
        "(".repeat(900_000),
        format!("SELECT {}", "1,".repeat(400_000)),
        "ü".repeat(400_000),
    ] {
        let packets = client.query(&sql);
        assert!(packets.len() == 1 && packets[0].1[0] == 0xff && packets[0].1.len() < 300);
    }
}
