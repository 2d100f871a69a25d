//! Tests that every node raises the cluster's alerts, and clears them when the problem is resolved.

use kingbus_harness::alerts::{self, ALERT_DELAY_MAX};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{Maria10_11, V5_7, V8_4};
use kingbus_harness::mysqld::{REPL, SEMI_SYNC};
use kingbus_harness::operator::Operator;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::wait;
use serde_json::json;

/// Returns a node's alerts: each name, and the node that it concerns.
fn alerts(cluster: &Cluster, at: usize) -> Option<Vec<(String, Option<u64>)>> {
    cluster.nodes[at].alerts()
}

/// Waits until these nodes report exactly these alerts.
fn wait_alerts(cluster: &Cluster, at: &[usize], wanted: &[(&str, Option<u64>)]) {
    let wanted: Vec<_> = wanted
        .iter()
        .map(|(name, node)| ((*name).to_owned(), *node))
        .collect();
    for at in at {
        let what = format!("node {} says {wanted:?}", at + 1);
        wait::promptly(&what, ALERT_DELAY_MAX, || {
            alerts(cluster, *at)
                .filter(|found| *found == wanted)
                .map(drop)
        });
    }
}

#[test]
fn each_node_alerts_on_dead_nodes_and_a_dead_source() {
    let versions = Versions::all(V8_4);
    let mut stage = Topology::start("findings", 3, versions, &[]);
    wait_alerts(&stage.cluster, &[0, 1, 2], &[]);

    let leader = stage.cluster.leader();
    let follower = (leader + 1) % 3;
    let others = [leader, (leader + 2) % 3];
    let id = Some(follower as u64 + 1);
    stage.cluster.nodes[follower].kill();
    wait_alerts(&stage.cluster, &others, &[("node-unreachable", id)]);

    stage.source.kill();
    wait_alerts(
        &stage.cluster,
        &others,
        &[("source-lost", None), ("node-unreachable", id)],
    );
    let node = &stage.cluster.nodes[others[1]];
    let lost = alerts::wait_raised(&stage.scratch, node, "source-lost");
    let silent = alerts::wait_raised(&stage.scratch, node, "node-unreachable");

    stage.cluster.nodes[follower].start();
    stage.source.resume();
    wait_alerts(&stage.cluster, &[0, 1, 2], &[]);
    let node = &stage.cluster.nodes[others[1]];
    alerts::wait_cleared(&stage.scratch, node, "source-lost", &lost);
    alerts::wait_cleared(&stage.scratch, node, "node-unreachable", &silent);
}

#[test]
fn slow_wrong_password_and_frozen_nodes_alert_until_resolved() {
    let mut stage = Topology::new("findings-frozen", 3, &[]);
    let follower = (stage.cluster.leader() + 1) % 3;
    let others = [(follower + 1) % 3, (follower + 2) % 3];
    let id = Some(follower as u64 + 1);
    stage.cluster.nodes[follower].process().freeze();
    wait_alerts(&stage.cluster, &others, &[("node-unreachable", id)]);
    let node = &stage.cluster.nodes[others[0]];
    alerts::wait_raised(&stage.scratch, node, "node-unreachable");
    stage.cluster.nodes[follower].process().thaw();
    wait_alerts(&stage.cluster, &[0, 1, 2], &[]);

    let source = |password| {
        let port = stage.source.port();
        json!({ "host": "127.0.0.1", "port": port, "user": REPL, "password": password })
    };
    let forced = stage
        .cluster
        .admin("PUT", "/source?force=true", &source("wrong").to_string());
    assert_eq!(forced.map(|response| response.code), Some(200));
    wait_alerts(&stage.cluster, &[0, 1, 2], &[("source-lost", None)]);
    let node = &stage.cluster.nodes[follower];
    let text = alerts::wait_raised(&stage.scratch, node, "source-lost");
    assert!(text.contains("refused the login"), "{text}");
    stage.cluster.put_source(&source(REPL));
    wait_alerts(&stage.cluster, &[0, 1, 2], &[]);
    alerts::wait_cleared(
        &stage.scratch,
        &stage.cluster.nodes[follower],
        "source-lost",
        &text,
    );
}

#[test]
fn disabled_semi_sync_raises_an_alert() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("findings-waits");
    let cluster = Cluster::start(&scratch, 1);
    let source = versions.start_source(&scratch, &[SEMI_SYNC]);
    source.semi_sync_on();
    let port = source.port();
    let mut stage = Topology::with(scratch, cluster, source, port);
    let commit = |name: &str| stage.source.run(&[&format!("CREATE DATABASE {name}")]);
    commit("first");
    wait::until("the source waits", || {
        let status = stage.cluster.nodes[0].status()?;
        (status["source"]["waits"] == true).then_some(())
    });
    stage
        .source
        .run_translated(&["SET GLOBAL rpl_semi_sync_source_enabled = OFF"]);
    let mut number = 0;
    wait::until("the alert is raised", || {
        // Only a commit reveals this, after the cluster has been caught up for a while.
        number += 1;
        commit(&format!("d{number}"));
        let found = alerts(&stage.cluster, 0)?;
        (found == [("source-does-not-wait".to_owned(), None)]).then_some(())
    });
    stage
        .source
        .run_translated(&["SET GLOBAL rpl_semi_sync_source_enabled = ON"]);
    wait::until("it is over", || {
        number += 1;
        commit(&format!("d{number}"));
        alerts(&stage.cluster, 0)?.is_empty().then_some(())
    });

    // The setting was not persisted.
    stage.source.stop();
    stage.source.resume();
    let node = &stage.cluster.nodes[0];
    wait::until("the alert is raised after a restart", || {
        let found = alerts(&stage.cluster, 0)?;
        (found == [("source-does-not-wait".to_owned(), None)]).then_some(())
    });
    node.eventually(&["source", "set", "--semi-sync=false"]);
    stage.cluster.wait_source("streaming");
    wait::until("asynchronous replication is accepted", || {
        alerts(&stage.cluster, 0)?.is_empty().then_some(())
    });

    let node = &mut stage.cluster.nodes[0];
    node.kill();
    let (text, done) = node.command(&["source", "disable-semi-sync"], None);
    assert!(!done && text.contains("_source_enabled = OFF`"), "{text}");
}

#[test]
fn semi_sync_that_is_lost_while_no_node_runs_raises_an_alert() {
    for version in [V8_4, Maria10_11] {
        let scratch = Scratch::new("semi-sync-outage");
        let mut cluster = Cluster::start(&scratch, 1);
        let mut source = Versions::all(version).start_source(&scratch, &[SEMI_SYNC]);
        cluster.follow(source.port(), "earliest");
        cluster.wait_source("streaming");
        source.semi_sync_on();
        source.run(&["CREATE DATABASE protected"]);

        cluster.nodes[0].kill();
        source.stop();
        source.resume();
        cluster.nodes[0].start();
        wait_alerts(&cluster, &[0], &[("source-does-not-wait", None)]);

        let operator = Operator::of(&scratch, &cluster.nodes[0], version);
        operator
            .run("source enable-semi-sync --dry-run")
            .expect(0, "no retention limit");
        operator
            .run("source enable-semi-sync")
            .expect(0, "Commits on the source wait for kingbus.");
        operator
            .run("source pause --dry-run")
            .expect(0, "This command blocks them");
        wait_alerts(&cluster, &[0], &[]);
        source.run(&["CREATE DATABASE protected_again"]);
        wait::until("the source waits", || {
            (cluster.nodes[0].status()?["source"]["waits"] == true).then_some(())
        });

        operator
            .run("source disable-semi-sync")
            .expect(0, "Commits on the source do not wait for kingbus.");
        operator
            .run("source pause --dry-run")
            .expect(0, "This does not block commits");
    }
}
