//! Tests that no acknowledged commit is lost when nodes are killed while the source is under load.

use std::thread;
use std::time::Duration;

use kingbus_harness::check::{assert_same_data, assert_same_events, follow, wait_same_executed};
use kingbus_harness::failover::{kill_leader, median};
use kingbus_harness::load::{self, Load};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::SEMI_SYNC;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4};
use kingbus_harness::topology::Topology;
use kingbus_harness::wait::{self, seconds};
use mysql::prelude::Queryable;

/// Rounds of kills, unless the environment variable `KILL_ROUNDS` says otherwise.
const ROUNDS_DEFAULT: u64 = 2;

/// Pause between two inserts by one client: steady load that leaves CPU for elections.
const PAUSE: Duration = Duration::from_millis(2);

#[test]
fn kills_of_leader_follower_and_all_lose_and_repeat_nothing() {
    // The replicas need asynchronous connection failover.
    let versions = Versions::new(V8_0, V8_4).replica_min(V8_0);
    let rounds = std::env::var("KILL_ROUNDS").map_or(ROUNDS_DEFAULT, |rounds| {
        rounds.parse().expect("KILL_ROUNDS is a number")
    });
    let mut stage = Topology::start("kills", 3, versions, &[SEMI_SYNC]);
    stage.source.semi_sync_on();
    load::prepare(&stage.source);
    stage
        .source
        .run(&["CREATE TABLE load_.kills (number BIGINT PRIMARY KEY)"]);
    let second = versions.start_replica(&stage.scratch, "replica2", &[]);
    let mut ports = stage.cluster.ports();
    ports.rotate_left(1);
    follow(&second, &ports);

    let load = Load::start(&stage.source, 1, 3, PAUSE);
    let mut gaps = Vec::new();
    for round in 0..rounds {
        let replicas = [&stage.replica, &second];
        let gap = kill_leader(&mut stage.cluster, &stage.source, replicas, round);
        eprintln!("round {round}: {gap:.2?}");
        gaps.push(gap);

        let follower = (stage.cluster.leader() + 1) % 3;
        stage.cluster.nodes[follower].kill();
        load.wait_progress();
        stage.cluster.nodes[follower].start();
        stage.cluster.wait_serving();

        for node in &mut stage.cluster.nodes {
            node.kill();
        }
        stage.cluster.start_all();
        stage.cluster.wait_serving();
        load.wait_progress();
    }
    wait::until("enough rows are committed", || {
        (load.committed() > 100 * rounds).then_some(())
    });
    let committed = load.stop();

    for replica in [&stage.replica, &second] {
        wait_same_executed(&stage.source, replica);
        let there = load::rows(replica);
        let lost: Vec<_> = committed.difference(&there).take(5).collect();
        assert!(
            lost.is_empty(),
            "committed, but not on the replica: {lost:?} ..."
        );
        assert_same_data(&stage.source, replica);
    }
    stage.cluster.wait_executed(&stage.source.executed());
    // Every node serves each transaction exactly once, in source order and byte for byte.
    assert_same_events(&stage.scratch, &stage.source, &stage.cluster);

    let at_leader = Duration::from_secs_f64(median(gaps.iter().map(|gap| gap.at_leader)));
    let elsewhere = Duration::from_secs_f64(median(gaps.iter().map(|gap| gap.elsewhere)));
    wait::assert_fast(
        "the median gap at the leader",
        at_leader,
        Duration::from_millis(2_500),
    );
    wait::assert_fast(
        "the median gap at other nodes",
        elsewhere,
        Duration::from_millis(1_500),
    );
}

#[test]
fn a_commit_waits_while_two_of_three_nodes_are_stopped() {
    let versions = Versions::all(V5_7);
    let mut stage = Topology::start("waits", 3, versions, &[SEMI_SYNC]);
    stage.source.semi_sync_on();
    load::prepare(&stage.source);
    let leader = stage.cluster.leader();
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    stage.cluster.nodes[one].kill();
    let load = Load::start(&stage.source, 1, 1, PAUSE);
    load.wait_progress();

    stage.cluster.nodes[two].kill();
    // The client's current commit may have reached two nodes already.
    let committed_max = load.committed() + 1;
    wait::throughout("no commit is answered", seconds(5), || {
        load.committed() <= committed_max
    });

    stage.cluster.nodes[one].start();
    load.wait_progress();
    stage.cluster.nodes[two].start();
    stage.cluster.wait_serving();
    let committed = load.stop();
    wait_same_executed(&stage.source, &stage.replica);
    assert!(load::rows(&stage.replica).is_superset(&committed));
    assert_same_data(&stage.source, &stage.replica);
}

#[test]
fn a_leader_killed_inside_a_large_transaction_leaves_no_trace_of_its_part() {
    // `WITH RECURSIVE` needs 8.0.
    let versions = Versions::all(V8_4).source_min(V8_0);
    let mut stage = Topology::start("inside", 3, versions, &[SEMI_SYNC]);
    stage.source.semi_sync_on();
    stage.source.run(&[
        "CREATE DATABASE large",
        "CREATE TABLE large.l (id INT PRIMARY KEY, v LONGBLOB)",
    ]);
    wait_same_executed(&stage.source, &stage.replica);
    // A stalled replica must not increase the nodes' memory use either.
    stage.replica.process().freeze();
    let last = |stage: &Topology| stage.cluster.leader_node().status()?["last"].as_u64();
    let before = last(&stage).expect("a status");
    let mut writer = stage.source.connect();
    let writes = thread::spawn(move || {
        writer.query_drop(
            "INSERT INTO large.l WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n \
             WHERE i < 99) SELECT i, REPEAT(SHA2(i, 256), 1048576 / 64) FROM n",
        )
    });
    wait::until("a part of the transaction is in the log", || {
        (last(&stage)? > before + 20).then_some(())
    });
    let leader = stage.cluster.leader();
    stage.cluster.nodes[leader].kill();
    stage.cluster.leader_other_than(leader);
    stage.cluster.nodes[leader].start();
    writes
        .join()
        .expect("a thread that did not fail")
        .expect("the source takes the rows");
    stage
        .source
        .run(&["INSERT INTO large.l VALUES (-1, 'after')"]);
    stage.replica.process().thaw();

    wait_same_executed(&stage.source, &stage.replica);
    stage.cluster.wait_serving();
    stage.cluster.wait_executed(&stage.source.executed());
    assert_same_data(&stage.source, &stage.replica);
    assert_eq!(
        assert_same_events(&stage.scratch, &stage.source, &stage.cluster),
        4
    );
    for node in &mut stage.cluster.nodes {
        let peak = node.process().resident_bytes_peak();
        assert!(
            peak < 256 << 20,
            "node {} had {peak} bytes in memory",
            node.id
        );
    }
}
