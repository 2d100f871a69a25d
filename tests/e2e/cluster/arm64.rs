//! Tests an arm64 node in a cluster of x86-64 nodes. `ci/arm64-test` provides its binary.

use std::time::Duration;

use kingbus_harness::check::{assert_same_data, assert_same_events, follow, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::{binaries, wait};

const ARM64: usize = 2;

#[test]
fn node_joins_feeds_a_replica_and_leads() {
    let scratch = Scratch::new("arm64");
    let cluster = Cluster::start(&scratch, 2);
    let source = Server::start(&scratch, "source", &[]);
    let port = source.port();
    let mut stage = Topology::with(scratch, cluster, source, port);
    load::prepare(&stage.source);
    let load = Load::start(&stage.source, 1, 2, Duration::from_millis(10));

    let address = stage.cluster.join_with(&stage.scratch, binaries::arm64());
    let node = &stage.cluster.nodes[ARM64];
    let add = ["members", "add", "3", &address, "--voter"];
    stage.cluster.leader_node().eventually(&add);
    stage.cluster.wait_serving();
    let replica = Server::start(&stage.scratch, "fed-by-arm64", &[]);
    follow(&replica, &[node.port()]);

    // As the leader, it replicates from the source and acknowledges its commits.
    node.eventually(&["leader", "transfer", "3"]);
    wait::until("the arm64 node leads", || {
        (stage.cluster.leader() == ARM64).then_some(())
    });
    stage.cluster.wait_source("streaming");
    load.wait_progress();
    let rows = load.stop();
    for replica in [&replica, &stage.replica] {
        wait_same_executed(&stage.source, replica);
        assert_eq!(load::rows(replica), rows);
        assert_same_data(&stage.source, replica);
    }

    // RocksDB is the largest of the libraries that are cross-compiled.
    node.eventually(&["row-index", "set", "load_.*"]);
    node.wait_output(&["row-index"], " 0 to go");

    let changes = ["changes", "--after", "earliest", "--until", "latest"];
    stage.cluster.wait_executed(&stage.source.executed());
    let decoded = node.succeeds(&changes);
    assert!(decoded.lines().count() >= rows.len(), "{decoded}");
    assert_eq!(decoded, stage.cluster.nodes[0].succeeds(&changes));

    // Its data directory is the same on both architectures.
    let node = &mut stage.cluster.nodes[ARM64];
    node.stop();
    node.program = binaries::kingbus();
    node.start();
    stage.cluster.wait_serving();
    assert_same_events(&stage.scratch, &stage.source, &stage.cluster);
}
