//! Tests replicas without auto-positioning: every node uses the source's binlog file names and
//! positions.

use kingbus_harness::check::{assert_same_data, replica_status, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::V5_7;
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;

/// Starts a replica at a binlog file and position.
fn follow_at(replica: &Server, port: u16, file: &str, position: &str) {
    replica.run_translated(&[
        "STOP REPLICA",
        &format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={port}, \
             SOURCE_USER='{REPL}', SOURCE_PASSWORD='{REPL}', SOURCE_AUTO_POSITION=0, SOURCE_SSL=0, \
             SOURCE_LOG_FILE='{file}', SOURCE_LOG_POS={position}, GET_SOURCE_PUBLIC_KEY=1, \
             SOURCE_CONNECT_RETRY=1, SOURCE_RETRY_COUNT=100"
        ),
        "START REPLICA",
    ]);
}

#[test]
fn replica_by_file_and_position_resumes_at_another_node_and_at_the_source() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("places");
    let mut cluster = Cluster::start(&scratch, 3);
    let source = versions.start_source(&scratch, &[]);
    cluster.follow(source.port(), "earliest");
    cluster.wait_serving();
    source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY AUTO_INCREMENT, v LONGTEXT)",
        "INSERT INTO d.t (v) VALUES ('first')",
        "FLUSH BINARY LOGS",
        // Larger than a chunk, so that it is stored in parts.
        "INSERT INTO d.t (v) VALUES (REPEAT('x', 3000000))",
    ]);

    let replica = versions.start_replica(&scratch, "replica", &[]);
    follow_at(&replica, cluster.ports()[0], "", "4");
    wait_same_executed(&source, &replica);

    // The replica can resume from its applier's position on any other node.
    let mut ports = cluster.ports()[1..].to_vec();
    ports.push(source.port());
    cluster.nodes[0].kill();
    for (round, port) in ports.into_iter().enumerate() {
        let file = replica_status(&replica, "Relay_Source_Log_File");
        let position = replica_status(&replica, "Exec_Source_Log_Pos");
        source.run(&[
            &format!("INSERT INTO d.t (v) VALUES ('round {round}')"),
            "FLUSH BINARY LOGS",
        ]);
        follow_at(&replica, port, &file, &position);
        wait_same_executed(&source, &replica);
    }
    assert_same_data(&source, &replica);

    // A position that does not exist is reported after a grace period in which it could still
    // arrive.
    follow_at(&replica, cluster.ports()[1], "binlog.000099", "4");
    wait::until("the replica gets the error", || {
        let error = replica_status(&replica, "Last_IO_Error");
        error
            .contains("Could not find first log file name")
            .then_some(())
    });
}
