//! Tests ordinary servers that have the tables, heartbeats, filters and endpoints of managed services.

use std::time::Duration;

use kingbus_harness::cdc::{Stage, lines, set_query_server};
use kingbus_harness::check::{checksums, follow, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::proxy::Proxy;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{kafka, wait};

use crate::restore::{assert_fails, by_hand, load_backup, restore};
use crate::sinks::words;
use crate::undo::undo;

const TABLES: &[&str] = &[
    "SET sql_log_bin = 0",
    "CREATE TABLE mysql.rds_heartbeat2 (id INT KEY, value BIGINT)",
    "CREATE TABLE mysql.rds_sysinfo (name TEXT, value TEXT)",
    "CREATE TABLE mysql.heartbeat (id INT KEY, master_time DATETIME(6))",
    "CREATE TABLE mysql.__az_heartbeat__ (at DATETIME(6))",
];

const HEARTBEATS: &[&str] = &[
    "REPLACE INTO mysql.heartbeat VALUES (1, NOW(6))",
    "INSERT INTO mysql.__az_heartbeat__ VALUES (NOW(6))",
    "TRUNCATE mysql.__az_heartbeat__",
    "SET binlog_format = STATEMENT",
    "DELETE FROM mysql.rds_sysinfo where name = 'innodb_txn_key'",
    "USE mysql",
    "INSERT INTO rds_heartbeat2(id, value) values (1,7) ON DUPLICATE KEY UPDATE value = value + 1",
];

const MIXED: &[&str] = &[
    "SET binlog_format = STATEMENT",
    "UPDATE mysql.rds_heartbeat2, shop.t SET value = 0, n = n + 9",
];

fn start(name: &str, version: Version, flags: &[&str]) -> Stage {
    let stage = Stage::start(name, 1, Versions::all(version), flags);
    stage.source.run(TABLES);
    stage.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT KEY, n INT)",
        "INSERT INTO shop.t VALUES (1, 1), (2, 2)",
    ]);
    stage
}

fn ignore_tables(server: &Server, rule: &str) {
    let statement = if server.version().is_mariadb() {
        format!("SET GLOBAL replicate_wild_ignore_table = '{rule}'")
    } else {
        format!("CHANGE REPLICATION FILTER REPLICATE_WILD_IGNORE_TABLE = ('{rule}')")
            .replace("''", "")
    };
    server.run(&[&statement]);
}

fn service_tables_are_not_user_data(version: Version, flags: &[&str]) {
    let stage = start("service-tables", version, flags);
    let (source, node) = (&stage.source, stage.node());
    let server = Server::start_version(
        &stage.scratch,
        "restored",
        source.version(),
        &["--performance-schema=ON"],
    );
    load_backup(source, &server);
    let original = checksums(source);
    let before = source.executed();
    let mistake = stage.run(&[&["UPDATE shop.t SET n = 0"], HEARTBEATS].concat());

    let changes = format!("changes --after {before} --until latest");
    for command in [&changes, "history shop.t 1"] {
        let output = node.succeeds(&words(command));
        assert!(
            !output.contains("mysql") && !output.contains("rds_"),
            "{output}"
        );
    }
    let asked = node.succeeds(&words(&format!("{changes} --tables mysql.* --skip-errors")));
    assert!(
        asked.contains("rds_sysinfo") && asked.contains(r#""table":"heartbeat""#),
        "{asked}"
    );
    let attempt = || restore(node, &server, &["--through", "latest"]);
    assert!(attempt().expect("restored").contains(r"mysql.rds\_%"));
    assert_eq!(checksums(&server), checksums(source));
    assert_eq!(undo(&stage, &[&mistake]), "");
    assert_eq!(checksums(source), original);

    let mixed = stage.run(MIXED);
    node.refuses(&["undo", &mixed], "Statement-format");
    // The first restore has removed its filter, so this one is not refused.
    assert_fails(attempt(), &["must exist", "cannot apply"]);
    let steps = node.succeeds(&["restore-point", &mixed]);
    let guards = &steps[..steps.find("-- 2.").expect("a second step")];
    ignore_tables(&server, "mysql.%");
    assert_fails(attempt(), &["filters would leave out"]);
    assert_eq!(
        by_hand::execute(&server, guards).is_ok(),
        server.version() == Version::V5_7
    );
    ignore_tables(&server, r"mysql.rds\_%");
    by_hand::execute(&server, guards).expect("the filter is accepted");
    assert_fails(attempt(), &[&mixed, "would skip it"]);
    ignore_tables(&server, "");
    server.run(&[TABLES, HEARTBEATS].concat());
    attempt().expect("restored");
    assert_eq!(checksums(&server), checksums(source));
}

#[test]
fn service_tables_in_compressed_transactions() {
    service_tables_are_not_user_data(
        Version::V8_4,
        &["--loose-binlog-transaction-compression=ON"],
    );
}

#[test]
fn slow_service_tables_on_5_7() {
    service_tables_are_not_user_data(Version::V5_7, &[]);
}

#[test]
fn slow_service_tables_on_mariadb() {
    service_tables_are_not_user_data(
        Version::Maria11_8,
        &["--log-bin-compress", "--log-bin-compress-min-len=10"],
    );
}

#[test]
fn slow_sink_and_snapshot_use_a_filtered_replica() {
    let stage = start("service-sink", Version::V8_4, &[]);
    let (source, node) = (&stage.source, stage.node());
    let filters = [
        "--replicate-ignore-table=innodb_memcache.cache_policies",
        "--replicate-ignore-table=mysql.rds_sysinfo",
        "--replicate-wild-ignore-table=information_schema.%",
        r"--replicate-wild-ignore-table=mysql.\_\_%",
    ];
    let replica = Server::start_version(&stage.scratch, "replica", source.version(), &filters);
    replica.run(TABLES);
    follow(&replica, &[source.port()]);
    wait_same_executed(source, &replica);
    set_query_server(node, &["--host", &format!("127.0.0.1:{}", replica.port())]);
    let snapshot = lines(&node.succeeds(&words("changes --snapshot --until latest")));
    assert_eq!(
        snapshot
            .iter()
            .filter(|line| line["after"].is_object())
            .count(),
        2
    );

    let broker = kafka::Broker::start(&stage.scratch, &[]);
    node.succeeds(&words(&format!(
        "sinks add s --kafka {} --create-topics",
        broker.address()
    )));
    stage.run(HEARTBEATS);
    stage.run(&["UPDATE shop.t SET n = 0"]);
    wait::until("the update is delivered", || {
        (broker.records("s.shop.").len() >= 2).then_some(())
    });
    assert_eq!(broker.records("s").len(), 2);
    assert!(!node.succeeds(&words("sinks show s")).contains("statement"));
    stage.run(MIXED);
    node.wait_output(&words("sinks show s"), "statement");
}

#[test]
fn doctor_reads_the_retention_of_rds() {
    for (version, home, service) in [
        (Version::Maria10_11, "mysql", "RDS"),
        (Version::V8_4, "oscar", "Aurora"),
    ] {
        let scratch = Scratch::new("rds-doctor");
        let home = scratch.directory("rdsdbbin").join(home);
        std::fs::create_dir(&home).expect("a directory");
        let source = Versions::all(version)
            .start_source(&scratch, &[&format!("--basedir={}", home.display())]);
        source.run(&[
            "CREATE TABLE mysql.rds_configuration (name VARCHAR(100) KEY, value VARCHAR(100))",
            "INSERT INTO mysql.rds_configuration VALUES ('binlog retention hours', NULL)",
        ]);
        let cluster = Cluster::start(&scratch, 1);
        cluster.follow(source.port(), "earliest");
        for (statement, expected) in [
            ("DO 0", "this account cannot read"),
            (
                "GRANT SELECT ON mysql.rds_configuration TO repl",
                "within minutes",
            ),
            (
                "UPDATE mysql.rds_configuration SET value = 72",
                "kept for at least 3 days",
            ),
        ] {
            source.run(&[statement]);
            let text = words_of(&cluster.nodes[0].command(&["doctor"], None).0);
            assert!(text.contains(expected) && text.contains(service), "{text}");
            assert!(
                !text.contains("`SET ") && !text.contains("INSTALL PLUGIN"),
                "{text}"
            );
        }
    }
}

fn words_of(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn endpoint_is_followed_and_validated(version: Version) {
    let scratch = Scratch::new("endpoint");
    let blue = Server::start_version(&scratch, "blue", version, &[]);
    let green = Server::start_version(
        &scratch,
        "green",
        version,
        &["--log-bin=green-bin", "--read-only"],
    );
    blue.run(&["CREATE DATABASE first"]);
    follow(&green, &[blue.port()]);
    wait_same_executed(&blue, &green);
    let endpoint = Proxy::start(blue.port());
    let cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    cluster.follow(endpoint.port(), "earliest");
    cluster.wait_executed(&blue.executed());

    endpoint.move_to(green.port());
    wait::throughout("a replica is not followed", Duration::from_secs(12), || {
        !node.log().contains("leads to another")
    });
    green.run_translated(&[
        "STOP REPLICA",
        "SET GLOBAL read_only = OFF",
        "CREATE DATABASE second",
    ]);
    cluster.wait_executed(&green.executed());
    assert!(node.log().contains("leads to another"));
    assert!(words_of(&node.command(&["doctor"], None).0).contains("binlog, green-bin"));

    blue.run(&["CREATE DATABASE diverged"]);
    endpoint.move_to(blue.port());
    node.wait_output(&["status"], "missing transactions");
    cluster.wait_executed(&green.executed());
}

#[test]
fn slow_endpoint_moves_on_mysql() {
    endpoint_is_followed_and_validated(Version::V8_4);
}

#[test]
fn slow_endpoint_moves_on_mariadb() {
    endpoint_is_followed_and_validated(Version::Maria10_11);
}
