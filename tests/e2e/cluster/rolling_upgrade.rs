//! Tests rolling upgrades under load from the released binaries. `ci/upgrade` builds those and runs
//! these tests.

use std::process::Command;
use std::time::Duration;

use kingbus_harness::check::{assert_same_data, assert_same_events, follow, wait_same_executed};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::{binaries, wait};

#[test]
fn from_db0419e() {
    upgrade_under_load("db0419e", 1);
}

#[test]
fn from_db0419e_the_cli_falls_back_to_plaintext_with_a_warning() {
    let scratch = Scratch::new("old-admin-port");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    cluster.nodes[0].program = binaries::released("db0419e");
    cluster.start_all();
    cluster.leader();
    // A loopback address written so that the CLI treats it as remote.
    let at = format!("127.1:{}", cluster.nodes[0].admin());
    let mut status = Command::new(binaries::kingbus());
    status
        .args(["status", "--admin", &at])
        .env_clear()
        .current_dir(scratch.path());
    let output = status.output().expect("kingbus runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.success() && text.contains("does not support TLS"),
        "{text}"
    );
}

#[test]
fn from_296c620() {
    upgrade_under_load("296c620", 2);
}

#[test]
fn from_03723650() {
    upgrade_under_load("03723650", 3);
}

#[test]
fn from_254a4b1d() {
    upgrade_under_load("254a4b1d", 4);
}

#[test]
fn from_f804291e() {
    upgrade_under_load("f804291e", 4);
}

#[test]
fn from_4e67da23() {
    upgrade_under_load("4e67da23", 5);
}

#[test]
fn from_f333d727() {
    upgrade_under_load("f333d727", 5);
}

#[test]
fn from_00668104() {
    upgrade_under_load("00668104", 6);
}

/// Upgrades a cluster from the release of this commit, whose highest cluster version is `version`.
fn upgrade_under_load(commit: &str, version: u64) {
    let old = binaries::released(commit);
    let scratch = Scratch::new("upgrade");
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    for node in &mut cluster.nodes {
        node.program.clone_from(&old);
    }
    cluster.start_all();
    let source = Server::start(&scratch, "source", &[]);
    let port = source.port();
    let mut stage = Topology::with(scratch, cluster, source, port);
    load::prepare(&stage.source);
    let load = Load::start(&stage.source, 1, 2, Duration::from_millis(2));

    // The leader is upgraded last, and the second node is rolled back once.
    let leader = stage.cluster.leader();
    let others: Vec<usize> = (0..3).filter(|&at| at != leader).collect();
    let new = binaries::kingbus();
    let steps = [
        (others[0], &new),
        (others[1], &new),
        (others[1], &old),
        (others[1], &new),
        (leader, &new),
    ];
    for (number, (at, program)) in steps.into_iter().enumerate() {
        let node = &mut stage.cluster.nodes[at];
        node.program.clone_from(program);
        if *program == new {
            // A node that has just restarted has no health reports of the others yet.
            let text = node.eventually(&["upgrade", "check"]);
            assert!(
                text.contains("can join") && text.contains("can roll back"),
                "{text}"
            );
        }
        node.stop();
        node.start();
        stage.cluster.wait_serving();
        stage.cluster.wait_source("streaming");
        let committed = load.committed();
        wait::until("commits continue", || {
            (load.committed() > committed).then_some(())
        });
        if number < 4 {
            let upgraded = &stage.cluster.nodes[others[0]];
            assert_eq!(
                upgraded.cluster_version(),
                Some(version),
                "after step {number}"
            );
        }
    }
    stage.cluster.nodes.iter().for_each(Node::wait_ready);
    let rows = load.stop();
    wait_same_executed(&stage.source, &stage.replica);
    assert_eq!(load::rows(&stage.replica), rows);
    assert_same_data(&stage.source, &stage.replica);
    assert_same_events(&stage.scratch, &stage.source, &stage.cluster);

    // A new replica reads what was stored before, during and after the upgrade.
    let late = Server::start(&stage.scratch, "late", &[]);
    follow(&late, &stage.cluster.ports()[..1]);
    wait_same_executed(&stage.source, &late);
    assert_same_data(&stage.source, &late);
}
