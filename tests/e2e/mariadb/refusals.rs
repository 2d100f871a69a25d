//! Tests the sources and replicas that must be refused.

use kingbus_harness::cdc::Stage;
use kingbus_harness::check::follow;
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::Node;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::{load, ports};

use super::{assert_replicates, wait_io_error};

/// Runs a command that names a source, and returns its output and whether it succeeded.
fn with_source(node: &Node, command: &str, source: &Server) -> (String, bool) {
    let line = format!(
        "{command} --host 127.0.0.1 --port {} --user {REPL}",
        source.port()
    );
    node.command(&line.split(' ').collect::<Vec<_>>(), Some(REPL))
}

#[track_caller]
fn assert_refused((text, is_done): (String, bool), reason: &str) {
    assert!(!is_done && text.contains(reason), "{text}");
}

pub(crate) fn histories_never_merge(version: Version) {
    let stage = Stage::start("mariadb-histories", 1, Versions::all(version), &[]);
    let (source, node) = (&stage.source, stage.node());
    let other = Server::start_version(&stage.scratch, "other", version, &[]);
    load::prepare(source);
    follow(&other, &[source.port()]);
    assert_replicates(source, &other);
    other.run(&["STOP SLAVE", "SET GLOBAL gtid_strict_mode = OFF"]);
    assert_refused(with_source(node, "source test", &other), "gtid_strict_mode");

    // Both servers use the next sequence number.
    let shared = source.executed();
    let lost = stage.run(&["CREATE DATABASE lost", "FLUSH BINARY LOGS"]);
    other.run(&[
        "SET GLOBAL gtid_strict_mode = ON, GLOBAL sync_binlog = 0",
        "CREATE DATABASE errant",
    ]);
    let errant = other.executed();
    other.run(&["CREATE DATABASE ahead"]);
    assert_refused(with_source(node, "source test", &other), &lost);
    assert_refused(with_source(node, "source test", &other), "sync_binlog = 1");
    with_source(node, "source set", &other);
    node.wait_output(&["status"], "missing");
    stage.cluster.follow(source.port(), "earliest");
    stage.run(&["CREATE DATABASE later"]);
    stage.cluster.purge("binlog.000002");
    node.refuses(
        &["changes", "--after", &errant],
        "not in this stream's history",
    );

    other.run(&[
        "RESET MASTER",
        &format!("CHANGE MASTER TO MASTER_PORT = {}", node.port()),
    ]);
    for (position, start, error) in [
        (&*errant, "START SLAVE", "the slave has diverged"),
        (
            "0-9-999",
            "START SLAVE",
            "GTID 0-9-999, which is not in the master's binlog",
        ),
        (&shared, "START SLAVE", &lost),
        (
            &lost,
            "START SLAVE UNTIL master_gtid_pos = '0-9-999'",
            "does not support UNTIL",
        ),
    ] {
        other.run(&[
            "STOP SLAVE",
            &format!("SET GLOBAL gtid_slave_pos = '{position}'"),
            start,
        ]);
        wait_io_error(&other, error);
    }

    let stored = node.text("/executed");
    source.run(&[
        "SET GLOBAL gtid_strict_mode = OFF",
        "SET server_id = 9, gtid_seq_no = 2",
        "DROP DATABASE later",
    ]);
    node.wait_output(&["status"], "gtid_strict_mode");
    node.refuses(&["doctor"], "gtid_strict_mode");
    assert_eq!(node.text("/executed"), stored);
}

pub(crate) fn flavors_stay_apart(version: Version) {
    let stage = Stage::start("mariadb-flavors", 1, Versions::all(Version::V8_4), &[]);
    let (mysql, node, port) = (&stage.source, stage.node(), ports::free());
    let [mariadb, replica] = ["mariadb", "replica"]
        .map(|name| Server::start_version(&stage.scratch, name, version, &[]));
    load::prepare(&mariadb);
    assert_refused(with_source(node, "source test", &mariadb), "from MySQL");
    assert_refused(
        with_source(node, "source set", &mariadb),
        "nothing was changed",
    );
    with_source(node, "source set --force", &mariadb);
    node.wait_output(&["status"], "the stored binlog is from MySQL");
    // The overview lags, so it must show each change before the next one means anything.
    let wait_source = |server: &Server| {
        let address = format!("127.0.0.1:{}", server.port());
        node.wait_overview(&address, |all| {
            all.streams[0].source.as_ref() == Some(&address)
        });
    };
    wait_source(&mariadb);
    stage.cluster.follow(mysql.port(), "earliest");
    wait_source(mysql);
    let (text, is_done) = with_source(
        node,
        &format!("streams add m --listen-port {port}"),
        &mariadb,
    );
    assert!(is_done, "{text}");
    follow(&replica, &[port]);
    assert_replicates(&mariadb, &replica);

    replica.run(&[
        "STOP SLAVE",
        &format!(
            "CHANGE MASTER TO MASTER_PORT = {}, MASTER_USER = 'repl@m'",
            node.port()
        ),
        "START SLAVE",
    ]);
    wait_io_error(&replica, "--listen-port");
    let refusal = Dump::start_mariadb(node.port(), 7, "0-1-1").refusal();
    assert!(refusal.contains("The source is MySQL"), "{refusal}");
    follow(mysql, &[port]);
    wait_io_error(mysql, "MariaDB");
}
