//! Tests recovery from permanent loss of quorum: the most up-to-date node forces a new cluster, and
//! former members that return are kept out.

use std::fs;
use std::process::Command;

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::load::{self, Load};
use kingbus_harness::process::Process;
use kingbus_harness::scratch::{Scratch, copy_directory};
use kingbus_harness::topology::Topology;
use kingbus_harness::wait::{self, seconds};
use kingbus_harness::{alerts, ports};

fn data(stage: &Topology, at: usize) -> String {
    stage.cluster.nodes[at].data().display().to_string()
}

/// Runs `kingbus recover` for a node.
fn recover(stage: &Topology, at: usize, more: &[&str]) -> (String, bool) {
    let node = &stage.cluster.nodes[at];
    let config = node.config().display().to_string();
    node.command(&[&["recover", "--config", &config], more].concat(), None)
}

/// Checks that a node without quorum serves the binlog it has when `serve_without_leader` is set.
fn serves_alone(node: &mut Node) {
    let config = fs::read_to_string(node.config()).expect("a configuration");
    let more = config.replace("[replicas]\n", "[replicas]\nserve_without_leader = true\n");
    fs::write(node.config(), more).expect("written");
    node.start();
    wait::until("it serves alone", || node.serves().then_some(()));
    assert_eq!(
        node.status().expect("it runs")["leader"],
        serde_json::Value::Null
    );
    let all = ["changes", "--after", "earliest", "--until", "latest"];
    let (text, done) = node.command(&all, None);
    assert!(done && text.lines().count() > 100, "{text}");
    node.kill();
    fs::write(node.config(), config).expect("written");
}

#[test]
fn slow_copy_of_a_node_beside_the_original_is_noticed() {
    let scratch = Scratch::new("doubled");
    let mut cluster = Cluster::start(&scratch, 3);

    // The copy never hears from a leader. It needs later entries to know that the cluster version
    // was committed.
    for bytes in [100_000_000_000_u64, 200_000_000_000] {
        let size = bytes.to_string();
        let (text, done) = cluster.nodes[0].command(&["retention", "set", "--size", &size], None);
        assert!(done, "{text}");
        wait::until("node 3 has it", || {
            (cluster.nodes[2].status()?["retention"]["bytes"] == bytes).then_some(())
        });
    }
    cluster.nodes[2].stop();
    let copy = scratch.directory("copy");
    copy_directory(&cluster.nodes[2].data(), &copy.join("data")).expect("a copy");
    cluster.nodes[2].start();
    let config = fs::read_to_string(cluster.nodes[2].config()).expect("a configuration");
    let own = cluster.nodes[2].data().display().to_string();
    let mut config = config.replace(&own, &copy.join("data").display().to_string());
    for port in [cluster.nodes[2].port(), cluster.nodes[2].admin()] {
        config = config.replace(&format!(":{port}\""), &format!(":{}\"", ports::free()));
    }
    let listen = format!("[cluster]\nlisten = \"127.0.0.1:{}\"\n", ports::free());
    let file = copy.join("kingbus.toml");
    fs::write(&file, config.replace("[cluster]\n", &listen)).expect("written");
    let mut command = Command::new(&cluster.nodes[2].program);
    command.arg("serve").arg("--config").arg(&file);
    let mut process = Process::start("the copy", command, &copy.join("log"));
    wait::until("the duplicate node is reported", || {
        let found = cluster.nodes[0].alerts()?;
        found
            .contains(&("node-doubled".to_owned(), Some(3)))
            .then_some(())
    });
    alerts::wait_raised(&scratch, &cluster.nodes[1], "node-doubled");
    process.kill();
    wait::until("it is over", || {
        let found = cluster.nodes[0].alerts()?;
        (!found.iter().any(|(name, _)| name == "node-doubled")).then_some(())
    });
}

#[test]
fn one_node_of_three_forces_a_new_cluster_and_adds_a_member() {
    let mut stage = Topology::new("recover", 3, &[]);
    load::prepare(&stage.source);
    let load = Load::start(&stage.source, 1, 2, seconds(0));
    wait::until("commits", || {
        let has = stage.cluster.nodes[2].status()?["scn"].as_u64()?;
        (load.committed() > 500 && has > 500).then_some(())
    });
    // Node 3 lags behind the others, and node 1 is lost with its data.
    stage.cluster.nodes[2].kill();
    wait::until("more commits", || (load.committed() > 1_500).then_some(()));
    load.stop();
    stage.cluster.wait_executed(&stage.source.executed());
    stage.cluster.nodes[0].kill();
    fs::remove_dir_all(stage.cluster.nodes[0].data()).expect("its data");

    let (text, done) = recover(&stage, 1, &["--force-new-cluster"]);
    assert!(
        !done && text.contains("in use by another kingbus"),
        "{text}"
    );
    stage.cluster.nodes[1].kill();

    serves_alone(&mut stage.cluster.nodes[2]);

    let (text, done) = recover(&stage, 2, &[&data(&stage, 1), "--force-new-cluster"]);
    assert!(!done && text.contains("has a newer Raft log"), "{text}");
    let (text, done) = recover(&stage, 1, &[&data(&stage, 2)]);
    assert!(done && text.contains("Nothing was changed"), "{text}");
    assert!(
        text.contains(&format!(
            "Executed GTIDs on this node: {}\n",
            stage.source.executed()
        )),
        "{text}"
    );
    let (text, done) = recover(&stage, 1, &[&data(&stage, 2), "--force-new-cluster"]);
    assert!(
        done && text.contains("Recovered. Start this node"),
        "{text}"
    );

    stage.cluster.nodes[1].start();
    let leads =
        |status: &serde_json::Value| status["role"] == "leader" && status["serving"] == true;
    wait::until("it leads alone", || {
        stage.cluster.nodes[1].status().filter(leads)
    });
    load::rows(&stage.source);
    stage
        .source
        .run(&["INSERT INTO load_.rows_ VALUES (99, 1, 'to one node')"]);
    wait_same_executed(&stage.source, &stage.replica);
    assert_same_data(&stage.source, &stage.replica);

    // A former member returns. It is kept out of the cluster and has no effect.
    stage.cluster.nodes[2].start();
    wait::until("the former member does not serve", || {
        let status = stage.cluster.nodes[2].status()?;
        (status["serving"] == false).then_some(())
    });
    let address = stage.cluster.join(&stage.scratch);
    stage.cluster.nodes[1].eventually(&["members", "add", "4", &address]);
    stage.cluster.nodes[1].eventually(&["members", "promote", "4"]);
    wait::until("the new node is one of two members", || {
        let status = stage.cluster.nodes[3].status()?;
        (status["members"].as_array()?.len() == 2).then_some(())
    });
    stage
        .source
        .run(&["INSERT INTO load_.rows_ VALUES (99, 2, 'to two nodes')"]);
    wait_same_executed(&stage.source, &stage.replica);
    assert_same_data(&stage.source, &stage.replica);
}
