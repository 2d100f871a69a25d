//! Tests semi-sync replicas, which acknowledge the events that they receive from a node.

use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Server;
use kingbus_harness::mysqld::Version::{V5_7, V8_0};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use serde_json::Value;

/// More than 256, so that packet sequence numbers wrap around.
const TRANSACTIONS: usize = 300;

/// Waits until the status shows that this replica has acknowledged all of the source's binlog.
/// Returns the position.
fn wait_acknowledged(source: &Server, node: &Node, replica: &Server) -> String {
    let (file, position) = source.binlog_end();
    wait::until("the status says so", || {
        let at = &of(node, replica)?["acknowledged"];
        (at["file"] == file.as_str() && at["position"] == position).then_some(())
    });
    format!("{file}:{position}")
}

/// Returns a replica's entry in the node's status.
fn of(node: &Node, replica: &Server) -> Option<Value> {
    let status = node.status()?;
    let replicas = status["replicas"].as_array()?.iter();
    let mut these = replicas.filter(|one| one["server_id"] == replica.port());
    these.next().cloned()
}

/// Starts a semi-sync replica of this node, with a compression algorithm if one is given.
fn follow_semi_sync(
    scratch: &Scratch,
    versions: Versions,
    node: &Node,
    compression: Option<&str>,
) -> Server {
    let flags = [
        "--plugin-load-add=semisync_replica.so",
        "--loose-rpl-semi-sync-replica-enabled=ON",
    ];
    let replica = versions.start_replica(scratch, compression.unwrap_or("uncompressed"), &flags);
    follow(&replica, &[node.port()]);
    replica.run_translated(&[
        "STOP REPLICA IO_THREAD",
        // Avoid spurious reconnects on a busy machine.
        "SET GLOBAL replica_net_timeout = 60",
    ]);
    if let Some(algorithm) = compression {
        replica.run(&[&format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_COMPRESSION_ALGORITHMS='{algorithm}'"
        )]);
    }
    replica.run_translated(&["START REPLICA IO_THREAD"]);
    wait::until("the replica is semi-synchronous", || {
        let query = "SHOW STATUS LIKE 'Rpl_semi_sync_replica_status'";
        let status: Option<(String, String)> = replica.row(&replica.version().translate(query));
        (status?.1 == "ON").then_some(())
    });
    replica
}

#[test]
fn semi_synchronous_replicas_acknowledge_and_stay_connected() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("semi-sync");
    let source = versions.start_source(&scratch, &[]);
    source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT AUTO_INCREMENT PRIMARY KEY, v LONGBLOB)",
    ]);
    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    cluster.wait_executed(&source.executed());
    let node = &cluster.nodes[0];
    let replicas = [
        follow_semi_sync(&scratch, versions, node, None),
        // zstd needs 8.0.
        follow_semi_sync(&scratch, versions.replica_min(V8_0), node, Some("zstd")),
    ];
    let plain = versions.start_replica(&scratch, "plain", &[]);
    follow(&plain, &[node.port()]);

    source.run(&["INSERT INTO d.t (v) VALUES ('first')"]);
    let acknowledged = || {
        let places = replicas.each_ref();
        places.map(|replica| wait_acknowledged(&source, node, replica))
    };
    acknowledged();
    let dumps = || {
        let asked = |replica: &Server| {
            let line = format!("(server ID {}) started a binlog dump", replica.port());
            node.log().matches(&line).count()
        };
        replicas.each_ref().map(asked)
    };
    let first = dumps();

    // Cover single transactions, bursts, an event that spans two packets, and a rotation.
    source.run(&vec!["INSERT INTO d.t (v) VALUES ('short')"; TRANSACTIONS]);
    acknowledged();
    source.run(&["INSERT INTO d.t (v) VALUES (REPEAT('x', 17000000))"]);
    acknowledged();
    source.run(&["FLUSH BINARY LOGS", "CREATE TABLE d.u (id INT PRIMARY KEY)"]);
    let [place, _] = acknowledged();

    let (text, _) = node.command(&["status"], None);
    assert!(
        text.contains(&format!("acknowledged up to {place}")),
        "{text}"
    );
    for replica in replicas.iter().chain([&plain]) {
        wait_same_executed(&source, replica);
        assert_same_data(&source, replica);
    }
    assert!(of(node, &plain).expect("a replica")["acknowledged"].is_null());
    assert_eq!(
        dumps(),
        first,
        "a packet had a wrong number: {}",
        node.log()
    );
}
