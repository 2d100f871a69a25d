//! Tests leadership transfer without an election timeout: on request, on leader shutdown, and when
//! another node has a better connection to the source.

use std::time::Duration;

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::load::{self, Load};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4, V9_6};
use kingbus_harness::proxy::{Mode, Proxy};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::wait;

/// Pause between two inserts by one client.
const PAUSE: Duration = Duration::from_millis(5);

#[test]
fn leader_transfers_leadership_before_shutdown() {
    let versions = Versions::new(V5_7, V8_0);
    let mut stage = Topology::start("handover", 3, versions, &[]);
    load::prepare(&stage.source);
    let load = Load::start(&stage.source, 1, 2, PAUSE);

    let first = stage.cluster.leader();
    let follower = (first + 1) % 3;
    // A follower forwards the request to the leader.
    let kingbus = |arguments: &[&str]| {
        let (text, done) = stage.cluster.nodes[follower].command(arguments, None);
        assert!(done, "{text}");
        text
    };
    let text = kingbus(&["leader", "transfer"]);
    let second = stage.cluster.leader_other_than(first);
    assert_eq!(text, format!("Node {} is now the leader.\n", second + 1));
    let second = 3 - first - second;
    let id = (second + 1).to_string();
    // The target is refused until the new leader has seen it catch up.
    let text = stage.cluster.nodes[follower].eventually(&["leader", "transfer", &id, "--json"]);
    assert!(text.contains(&format!("\"leader\": {id}")), "{text}");
    let second = wait::until("the follower names the leader", || {
        let leader = stage.cluster.leader();
        let (text, _) = stage.cluster.nodes[follower].command(&["leader"], None);
        text.starts_with(&format!("Node {} is the leader", leader + 1))
            .then_some(leader)
    });

    stage.cluster.nodes[second].stop();
    assert!(
        stage.cluster.nodes[second]
            .log()
            .contains("transferred leadership to another node"),
        "{}",
        stage.cluster.nodes[second].log()
    );
    let leads = |at: usize| stage.cluster.nodes[at].text("/role").as_deref() == Some("leader");
    // Sooner than an election timeout, which is at least 500 ms.
    wait::promptly("another node leads", Duration::from_millis(300), || {
        (0..3).find(|at| leads(*at))
    });

    load.wait_progress();
    stage.cluster.nodes[second].start();
    let committed = load.stop();
    wait_same_executed(&stage.source, &stage.replica);
    let lost = committed.difference(&load::rows(&stage.replica)).count();
    assert_eq!(lost, 0, "commits that clients saw are not on the replica");
    assert_same_data(&stage.source, &stage.replica);
}

#[test]
fn single_node_cannot_transfer_leadership() {
    let mut stage = Topology::new("handover_alone", 1, &[]);
    let (text, done) = stage.cluster.nodes[0].command(&["leader", "transfer"], None);
    assert!(!done, "it handed over to nobody: {text}");
    assert!(text.contains("the only voter"), "{text}");
    stage.cluster.nodes[0].stop();
}

#[test]
fn slow_leader_with_a_poor_source_connection_transfers_leadership() {
    let versions = Versions::new(V8_4, V9_6);
    let scratch = Scratch::new("way");
    let cluster = Cluster::start(&scratch, 3);
    let source = versions.start_source(&scratch, &[]);
    let port = source.port();
    let mut stage = Topology::with_replica(scratch, cluster, source, port, versions.replica());
    load::prepare(&stage.source);
    let faults: [fn(&Proxy); 2] = [
        |way| way.set(Mode::Closed),
        // Well above the followers' latency, which a busy machine increases.
        |way| way.set_delay(Duration::from_millis(150)),
    ];
    let mut ways = Vec::new();
    for (number, fault) in faults.into_iter().enumerate() {
        let leader = stage.cluster.leader();
        let way = Proxy::start_for(port, Some(stage.cluster.nodes[leader].process().id()));
        stage.cluster.follow(way.port(), "earliest");
        stage.cluster.wait_source("streaming");
        fault(&way);
        ways.push(way);
        wait::until("another node leads", || {
            (stage.cluster.leader() != leader).then_some(())
        });
        let insert = format!("INSERT INTO load_.rows_ VALUES (1, {number}, 'another way')");
        stage.source.run(&[&insert]);
        wait_same_executed(&stage.source, &stage.replica);
    }
    assert_same_data(&stage.source, &stage.replica);
}
