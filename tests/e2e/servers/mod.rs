//! Tests the commands that prepare, attach, rebuild and compare MySQL servers.

mod accept_loss;
mod another_tool;
mod attach;
mod catch_up;
mod compare;
mod generated;
mod interruptions;
mod prepare;
mod readers;
mod rebuild;
mod skipped_transactions;
mod tutorial;

use kingbus_harness::check::wait_same_executed;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, SEMI_SYNC, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::replica_set::{Layout, ReplicaSet};

/// The defaults of MySQL 8 that the harness overrides.
const STOCK: [&str; 3] = [
    "--gtid-mode=OFF",
    "--enforce-gtid-consistency=OFF",
    "--performance-schema=ON",
];

/// Starts a node, a semi-sync source with the table `shop.items`, and a candidate.
fn pair(name: &str, version: Version) -> (ReplicaSet, Operator) {
    let layout = Layout {
        versions: Versions::all(version),
        ..Layout::PAIR
    };
    let set = ReplicaSet::start(name, layout);
    set.servers[0].run(&[
        "CREATE DATABASE IF NOT EXISTS shop",
        "CREATE TABLE shop.items (id INT PRIMARY KEY, name VARCHAR(20), stock INT)",
        "INSERT INTO shop.items VALUES (1, 'tea', 5), (2, 'milk', 7), (3, 'rice', 9)",
    ]);
    wait_same_executed(&set.servers[0], &set.servers[1]);
    let operator = Operator::of(
        &set.scratch,
        &set.cluster.nodes[0],
        set.servers[0].version(),
    );
    (set, operator)
}

/// Restarts a candidate with the performance schema, in which a clone reports its result.
fn allow_clone(server: &mut Server) {
    if server.version() >= Version::V8_0 {
        server.stop();
        server.set_flags(&["--performance-schema=ON", SEMI_SYNC]);
        server.resume();
    }
}

fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port())
}

/// Runs statements on a read-only server.
fn force(server: &Server, statements: &[&str]) {
    if server.version().is_mariadb() {
        return server.run(statements);
    }
    let lifted = [
        &["SET GLOBAL super_read_only = OFF"],
        statements,
        &["SET GLOBAL super_read_only = ON"],
    ];
    server.run(&lifted.concat());
}

/// Changes a replica without a trace in its GTIDs.
fn tamper(replica: &Server, statements: &[&str]) {
    force(replica, &[&["SET sql_log_bin = 0"], statements].concat());
}

/// Makes a server replicate by file and position, from the current end of the source's binlog.
fn follow_by_position(replica: &Server, source: &Server) {
    let (file, position) = source.binlog_end();
    source.cache_password();
    let change = format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={}, SOURCE_USER='{REPL}', \
         SOURCE_PASSWORD='{REPL}', SOURCE_LOG_FILE='{file}', SOURCE_LOG_POS={position}",
        source.port()
    );
    replica.run_translated(&[&change, "START REPLICA"]);
}
