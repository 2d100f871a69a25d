//! Tests membership changes while the source is under load and a replica is connected.

use std::fs;
use std::time::Duration;

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::load::{self, Load};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V8_0, V8_4};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::{alerts, wait};
use serde_json::Value;

/// Pause between two inserts by one client.
const PAUSE: Duration = Duration::from_millis(5);

/// Runs `kingbus members` on the leader, retrying until it succeeds.
fn members(cluster: &Cluster, arguments: &[&str]) {
    cluster
        .leader_node()
        .eventually(&[&["members"], arguments].concat());
}

/// Whether the output of `kingbus members` has a row for this node that contains `text`.
fn is_listed(list: &str, id: &str, text: &str) -> bool {
    let mut rows = list
        .lines()
        .filter(|row| row.split([' ', '*']).next() == Some(id));
    rows.any(|row| row.contains(text))
}

/// Waits until a node's status satisfies `is`.
fn wait_status(cluster: &Cluster, at: usize, what: &str, is: impl Fn(&Value) -> bool) {
    wait::until(&format!("node {} {what}", at + 1), || {
        cluster.nodes[at].status().filter(&is).map(|_| ())
    });
}

#[test]
fn a_node_joins_and_replaces_the_leader() {
    // The replica needs asynchronous connection failover.
    let versions = Versions::all(V8_0).replica_min(V8_0);
    let mut stage = Topology::start("members", 3, versions, &[]);
    load::prepare(&stage.source);
    let load = Load::start(&stage.source, 1, 2, PAUSE);

    let address = stage.cluster.join(&stage.scratch);
    wait_status(&stage.cluster, 3, "is outside", |s| s["role"] == "outside");
    members(&stage.cluster, &["add", "4", &address]);
    wait_status(&stage.cluster, 3, "serves as a learner", |status| {
        status["role"] == "learner" && status["serving"] == true
    });

    let old = stage.cluster.leader();
    let old_id = (old + 1).to_string();
    // The node has already been added, so `replace` performs only the remaining steps.
    let (text, done) =
        stage.cluster.nodes[3].command(&["members", "replace", &old_id, "4", &address], None);
    assert!(done && text.contains("Replaced node"), "{text}");
    let list = wait::until("the members are listed", || {
        let (text, done) = stage.cluster.nodes[3].command(&["members", "list"], None);
        (done && text.contains("leader") && !text.contains("changing")).then_some(text)
    });
    assert!(list.starts_with("NODE"), "{list}");
    assert!(is_listed(&list, "4", " voter "), "{list}");
    assert!(!is_listed(&list, &old_id, ""), "{list}");
    wait_status(&stage.cluster, old, "is outside", |status| {
        status["role"] == "outside" && status["serving"] == false
    });
    load.wait_progress();
    stage.cluster.nodes[old].stop();
    load.wait_progress();

    // The new configuration still tolerates the failure of one of its three voters.
    let next = stage.cluster.leader_other_than(old);
    stage.cluster.nodes[next].kill();
    load.wait_progress();
    stage.cluster.nodes[next].start();
    let committed = load.stop();
    wait_same_executed(&stage.source, &stage.replica);
    let lost = committed.difference(&load::rows(&stage.replica)).count();
    assert_eq!(lost, 0, "rows that were committed are not on the replica");
    assert_same_data(&stage.source, &stage.replica);
    let executed = stage.source.executed();
    stage.cluster.wait_executed(&executed);
}

#[test]
fn two_clusters_stay_apart_and_a_node_joins_only_when_configured_to() {
    let scratch = Scratch::new("join");
    let mut cluster = Cluster::start(&scratch, 3);
    let address = cluster.join(&scratch);
    wait_status(&cluster, 3, "is outside", |s| s["role"] == "outside");
    let begin_anew = |cluster: &mut Cluster, config: &str| {
        let node = &mut cluster.nodes[3];
        node.stop();
        fs::remove_dir_all(node.data()).expect("its data");
        fs::write(node.config(), config).expect("a configuration file");
        node.start();
    };
    let config = fs::read_to_string(cluster.nodes[3].config()).expect("a configuration file");
    begin_anew(&mut cluster, &config.replace("join = true\n", ""));
    wait_status(&cluster, 3, "leads itself", |s| s["role"] == "leader");

    // Each of the two clusters adds a node of the other.
    let leader = cluster.leader();
    let before = cluster.nodes[leader].status().expect("it runs");
    members(&cluster, &["add", "4", &address]);
    let wrong = (leader + 1) % 3;
    let (id, at) = (
        before["members"][wrong]["node"].to_string(),
        &before["members"][wrong]["address"],
    );
    let add = ["members", "add", &id, at.as_str().expect("an address")];
    let (text, done) = cluster.nodes[3].command(&add, None);
    assert!(done, "{text}");
    let met = |status: &Value, id: &str| {
        let text = status["stranger"].as_str().unwrap_or_default();
        text.contains(&format!("node {id} belongs to another cluster"))
    };
    let leader = wait::until("the leader has met node 4", || {
        let leader = cluster.leader();
        met(&cluster.nodes[leader].status()?, "4").then_some(leader)
    });
    wait_status(&cluster, wrong, "has met node 4", |s| met(s, "4"));
    wait_status(&cluster, 3, "has met the others", |s| {
        s["stranger"].is_string()
    });
    let stranger = alerts::wait_raised(&scratch, &cluster.nodes[leader], "stranger");
    let (text, done) = cluster.nodes[leader].command(&["members", "promote", "4"], None);
    assert!(!done && text.contains("`join = true`"), "{text}");
    // Each cluster still has its own leader and members.
    for node in &cluster.nodes {
        let status = wait::until("the node has a leader", || {
            node.status().filter(|status| status["leader"].is_u64())
        });
        let members = status["members"].as_array().map(Vec::len);
        let expected = if node.id == 4 {
            (true, Some(2))
        } else {
            (false, Some(4))
        };
        assert_eq!((status["leader"] == 4, members), expected, "{status}");
    }
    // Only on an idle machine is there no other cause for an election.
    let after = cluster.leader_node().status().expect("it runs");
    assert!(
        !wait::is_timed() || after["term"] == before["term"],
        "{after}"
    );

    begin_anew(&mut cluster, &config);
    wait_status(&cluster, 3, "is a learner", |s| s["role"] == "learner");
    alerts::wait_cleared(&scratch, &cluster.nodes[leader], "stranger", &stranger);
}

#[test]
fn a_standalone_node_grows_into_a_cluster_in_place() {
    let versions = Versions::all(V8_4);
    let mut stage = Topology::start("growth", 1, versions, &[]);
    load::prepare(&stage.source);
    let load = Load::start(&stage.source, 1, 2, PAUSE);
    load.wait_progress();

    let add = ["members", "add", "2", "127.0.0.1:1"];
    let (text, done) = stage.cluster.nodes[0].command(&add, None);
    assert!(!done && text.contains("[cluster]"), "{text}");
    stage.cluster.enable_clustering();
    for id in ["2", "3"] {
        let address = stage.cluster.join(&stage.scratch);
        stage.cluster.nodes[0].eventually(&["members", "add", id, &address, "--voter"]);
    }
    let events = stage.cluster.nodes[0].succeeds(&["events"]);
    assert!(
        !events.contains("Failed to change the members (promote"),
        "{events}"
    );

    // The new nodes have all data, and connect to the source with the password given to the first
    // node.
    stage.cluster.nodes[0].kill();
    stage.cluster.leader_other_than(0);
    stage.cluster.wait_source("streaming");
    load.wait_progress();
    load.stop();
    let executed = stage.source.executed();
    stage.cluster.wait_executed(&executed);
}

#[test]
fn the_cluster_remembers_pending_promotions() {
    let scratch = Scratch::new("future-voter");
    let mut cluster = Cluster::start(&scratch, 3);
    let wait_listed = |cluster: &Cluster, id: &str, text: &str| {
        wait::until(text, || {
            let (list, _) = cluster.nodes[0].command(&["members", "list"], None);
            is_listed(&list, id, text).then_some(())
        });
    };
    // The command waits, since the new node is down.
    let output = scratch.directory("commands").join("add");
    let add_voter = |cluster: &mut Cluster, id: usize| {
        let address = cluster.join(&scratch);
        cluster.nodes[id - 1].stop();
        let add = ["members", "add", &id.to_string(), &address, "--voter"];
        let waits = cluster.nodes[0].spawn(&add, &output);
        wait_listed(cluster, &id.to_string(), "learner, future voter");
        waits
    };

    add_voter(&mut cluster, 4).kill();
    cluster.nodes[3].start();
    wait_listed(&cluster, "4", "  voter  ");

    // The replacement becomes a voter, although node 5 never did.
    add_voter(&mut cluster, 5).kill();
    let address = cluster.join(&scratch);
    members(&cluster, &["replace", "5", "6", &address]);
    wait_listed(&cluster, "6", "  voter  ");

    let _waits = add_voter(&mut cluster, 7);
    members(&cluster, &["demote", "7"]);
    wait::until("the command gives up", || {
        let said = fs::read_to_string(&output).ok()?;
        said.contains("remains a learner").then_some(())
    });
}

#[test]
fn no_change_locks_the_cluster_out() {
    let scratch = Scratch::new("lock-out");
    let mut cluster = Cluster::start(&scratch, 3);
    let leader = cluster.leader();
    let (dead, alive) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[dead].kill();
    wait::until("the node is reported as unreachable", || {
        let found = cluster.leader_node().alerts()?;
        found
            .iter()
            .any(|(name, _)| name == "node-unreachable")
            .then_some(())
    });
    let remove = ["members", "remove", &(alive + 1).to_string()];
    wait::until("the refusal mentions quorum", || {
        let (text, done) = cluster.leader_node().command(&remove, None);
        assert!(!done, "{text}");
        text.contains("quorum").then_some(())
    });
    members(&cluster, &["remove", &(dead + 1).to_string()]);
}
