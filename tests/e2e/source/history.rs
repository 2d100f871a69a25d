//! Tests sources whose history has diverged from what the cluster stored, or only appears to have.

use std::time::Duration;
use std::{fs, thread};

use kingbus_harness::check::{assert_same_data, follow, replica_status, wait_same_executed};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Server;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4, V9_6};
use kingbus_harness::scratch::{Scratch, copy_directory};
use kingbus_harness::topology::Topology;
use kingbus_harness::wait::{self, seconds};

/// GTIDs that were never in the source's binlog.
const LOADED: &str = "aaaaaaaa-0000-11f1-8000-0242ac120002:1-100";

fn insert(source: &Server, rows: &[u32]) {
    for row in rows {
        source.run(&[&format!("INSERT INTO d.t VALUES ({row})")]);
    }
}

fn prepare(source: &Server) {
    source.run(&["CREATE DATABASE d", "CREATE TABLE d.t (v INT PRIMARY KEY)"]);
}

/// Waits until the leader reports that it refuses to replicate from the source.
fn wait_refused(cluster: &Cluster) {
    wait::until("the source is refused permanently", || {
        let status = cluster.leader_node().status()?;
        let error = status["source"]["error"].as_str()?;
        let refused = error.contains("will reuse these GTIDs");
        (refused && status["source"]["state"] == "failed").then_some(())
    });
}

#[test]
fn a_source_that_lost_its_binlog_tail_stays_refused_until_reconfigured() {
    let versions = Versions::all(V8_0);
    let mut stage = Topology::start("lost", 3, versions, &[]);
    prepare(&stage.source);
    insert(&stage.source, &[1, 2]);
    stage.source.stop();
    let (data, copy) = (
        stage.source.directory().join("data"),
        stage.source.directory().join("copy"),
    );
    copy_directory(&data, &copy).expect("a copy");
    stage.source.resume();
    insert(&stage.source, &[3, 4, 5]);
    wait_same_executed(&stage.source, &stage.replica);
    let had = stage.source.executed();

    stage.source.kill();
    fs::remove_dir_all(&data).expect("removed");
    fs::rename(&copy, &data).expect("moved");
    stage.source.resume();
    // Write immediately, so that the source reuses all the lost GTIDs and they no longer
    // distinguish the two histories.
    insert(&stage.source, &[10, 11, 12, 13, 14]);
    wait_refused(&stage.cluster);

    // The refusal survives a leader change and a restart of all nodes.
    let leader = stage.cluster.leader();
    stage.cluster.nodes[leader].kill();
    stage.cluster.leader_other_than(leader);
    wait_refused(&stage.cluster);
    stage.cluster.nodes.iter_mut().for_each(Node::kill);
    stage.cluster.start_all();
    wait_refused(&stage.cluster);
    wait::throughout("nothing of the other history comes", seconds(7), || {
        let mut nodes = stage.cluster.nodes.iter();
        nodes.all(|node| {
            node.text("/executed")
                .is_none_or(|executed| executed == had)
        })
    });

    stage.cluster.follow(stage.source.port(), "earliest");
    stage.cluster.wait_source("streaming");
    insert(&stage.source, &[15]);
    stage.cluster.wait_executed(&stage.source.executed());
}

#[test]
fn replication_continues_after_a_reset_before_the_first_transaction() {
    let versions = Versions::all(V5_7);
    let stage = Topology::start("reset", 1, versions, &[]);
    // The new first binlog file has the same name as the old one, but a different timestamp.
    thread::sleep(Duration::from_millis(1_100));
    stage
        .source
        .run_translated(&["RESET BINARY LOGS AND GTIDS"]);
    prepare(&stage.source);
    insert(&stage.source, &[1, 2, 3]);
    wait_same_executed(&stage.source, &stage.replica);
    assert_same_data(&stage.source, &stage.replica);
    stage.cluster.wait_source("streaming");
}

#[test]
fn slow_source_that_was_loaded_from_its_own_dump_rotates_and_restarts() {
    for version in [V5_7, V8_4] {
        let scratch = Scratch::new("own-dump");
        let mut source = Server::start_version(&scratch, "source", version, &[]);
        let uuid: String = source.row("SELECT @@server_uuid").expect("a UUID");
        let purged = format!("SET GLOBAL gtid_purged = '{uuid}:1-100'");
        source.run_translated(&["RESET BINARY LOGS AND GTIDS", &purged]);
        prepare(&source);
        let mut cluster = Cluster::prepare(&scratch, 1, false);
        cluster.bootstrap();
        cluster.follow(source.port(), "earliest");
        for row in 1..=3 {
            cluster.wait_executed(&source.executed());
            source.run(&["FLUSH BINARY LOGS"]);
            insert(&source, &[row]);
        }
        cluster.wait_executed(&source.executed());
        let log = cluster.nodes[0].log();
        assert!(!log.contains("without a link"), "{log}");

        // The next dump starts in a new file.
        cluster.nodes[0].stop();
        source.stop();
        source.resume();
        insert(&source, &[4]);
        source.run(&["PURGE BINARY LOGS TO 'binlog.000005'"]);
        cluster.nodes[0].start();
        cluster.wait_executed(&source.executed());
    }
}

#[test]
fn slow_replica_gets_an_error_for_gtids_that_were_never_in_the_sources_binlog() {
    // 5.7 cannot add to `gtid_purged`.
    let versions = Versions::new(V8_0, V9_6).source_min(V8_0);
    let stage = Topology::start("loaded", 1, versions, &[]);
    prepare(&stage.source);
    wait_same_executed(&stage.source, &stage.replica);
    stage
        .source
        .run(&[&format!("SET GLOBAL gtid_purged = '+{LOADED}'")]);
    insert(&stage.source, &[1]);
    let node = &stage.cluster.nodes[0];
    wait::until("the node knows of them", || {
        node.text("/purged")?.contains(LOADED).then_some(())
    });
    stage.cluster.wait_source("streaming");
    let aborted = || -> Option<(String, u64)> {
        let status = "SHOW GLOBAL STATUS LIKE 'Aborted_clients'";
        stage.source.row(status)
    };
    // The source notices at its next heartbeat that the previous connection is closed.
    thread::sleep(seconds(3));
    let before = aborted();
    wait::throughout("looking leaves no trace", seconds(11), || {
        aborted() == before
    });

    let fresh = versions.start_replica(&stage.scratch, "fresh", &[]);
    follow(&fresh, &[node.port()]);
    let error = wait::until("it is refused", || {
        Some(replica_status(&fresh, "Last_IO_Error")).filter(|error| !error.is_empty())
    });
    assert!(
        error.contains("1236") && error.contains("purged"),
        "{error}"
    );

    // With the same `gtid_purged` as the source, the replica has no gap.
    let set = format!("SET GLOBAL gtid_purged = '{LOADED}'");
    fresh.run(&["STOP REPLICA", &set, "START REPLICA"]);
    insert(&stage.source, &[2]);
    wait_same_executed(&stage.source, &fresh);
    assert_same_data(&stage.source, &fresh);
}

#[test]
fn slow_source_without_checksums_is_followed_again_after_each_restart() {
    let versions = Versions::all(V5_7);
    let mut stage = Topology::start("unchecked", 1, versions, &["--binlog-checksum=NONE"]);
    prepare(&stage.source);
    for row in 0..3 {
        stage.source.stop();
        stage.source.resume();
        insert(&stage.source, &[row]);
        stage.cluster.nodes[0].stop();
        stage.cluster.nodes[0].start();
        insert(&stage.source, &[10 + row]);
        stage.cluster.wait_executed(&stage.source.executed());
    }
    wait_same_executed(&stage.source, &stage.replica);
    assert_same_data(&stage.source, &stage.replica);

    let (scratch, port) = (Scratch::new("now"), stage.source.port());
    // It has the same UUID as the new cluster, which could otherwise not have the source.
    stage.cluster.nodes[0].stop();
    let late = Cluster::start(&scratch, 1);
    late.follow(port, "now");
    late.wait_source("streaming");
}

/// A reset does not interrupt the dump connection. Without detection, new transactions would be
/// missed until the new binlog grew longer than the old one.
#[test]
fn reset_under_a_connection_is_noticed_soon() {
    let versions = Versions::all(V8_4);
    let stage = Topology::start("histories-reset", 1, versions, &[]);
    for name in ["a", "b", "c"] {
        stage.source.run(&[&format!("CREATE DATABASE {name}")]);
    }
    let executed = stage.source.executed();
    stage.cluster.wait_executed(&executed);
    stage
        .source
        .run_translated(&["RESET BINARY LOGS AND GTIDS", "CREATE DATABASE d"]);
    wait::promptly("the source is refused", seconds(12), || {
        let found = stage.cluster.nodes[0].alerts()?;
        found
            .iter()
            .any(|(name, _)| name == "source-refused")
            .then_some(())
    });
}

/// The source writes the same GTIDs again and gets past the stored position before the node reads on,
/// so neither a GTID set nor a position reveals the reset.
#[test]
fn reset_and_rotation_under_a_connection_do_not_merge_histories() {
    let mut stage = Topology::start("reset-rotate", 1, Versions::all(V5_7), &[]);
    prepare(&stage.source);
    insert(&stage.source, &[1]);
    let stored = stage.source.executed();
    stage.cluster.wait_executed(&stored);
    let node = &mut stage.cluster.nodes[0];
    node.process().freeze();
    stage
        .source
        .run_translated(&["RESET BINARY LOGS AND GTIDS"]);
    insert(&stage.source, &[2, 3, 4]);
    assert_eq!(stage.source.executed(), stored);
    stage.source.run(&["FLUSH BINARY LOGS"]);
    insert(&stage.source, &[5]);
    node.process().thaw();
    wait::until("the source is refused", || {
        let status = node.status()?;
        assert_eq!(status["executed"], stored);
        (status["source"]["refused"] == true).then_some(())
    });
}
