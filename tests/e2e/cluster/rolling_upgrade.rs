//! Tests rolling upgrades and a rollback under semi-sync load. `ci/upgrade` builds the released binaries
//! and runs these tests.

use std::path::Path;
use std::time::Duration;

use kingbus_base::version::Version;
use kingbus_harness::check::{assert_same_data, assert_same_events, follow, wait_same_executed};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::{SEMI_SYNC, Server};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::{binaries, wait};

const RELEASE_1_1: &str = "f333d727";
const RELEASE_1_2: &str = "d56d6102";

#[test]
fn from_1_2_and_back_and_forward_again() {
    let (old, new) = (binaries::released(RELEASE_1_2), binaries::kingbus());
    let (mut stage, load) = start_under_load(&old);
    let text = with_cli(&mut stage.cluster.nodes[0], &new, |node| {
        node.eventually(&["upgrade", "check"])
    });
    assert!(
        text.contains("can join") && text.contains("can roll back"),
        "{text}"
    );

    for (nth, at) in leader_last(&stage.cluster).into_iter().enumerate() {
        replace_binary(&mut stage, &load, at, &new);
        if nth < 2 {
            let node = &stage.cluster.nodes[at];
            wait::until("finalizing is refused", || {
                let (text, done) = node.command(&["upgrade", "finalize", "--yes"], None);
                assert!(!done, "{text}");
                text.contains("older version").then_some(())
            });
        }
    }
    assert_version(&stage.cluster, Version::MINIMUM);
    let settings = store_one_of_everything(&stage);

    for at in leader_last(&stage.cluster) {
        replace_binary(&mut stage, &load, at, &old);
    }
    // Without its index, a node replays all that the new binary wrote.
    let node = &mut stage.cluster.nodes[0];
    node.stop();
    std::fs::remove_dir_all(node.data().join("index")).expect("removed");
    node.start();
    stage.cluster.wait_serving();
    for node in &stage.cluster.nodes {
        wait_second_stream(node, Version::MINIMUM);
        assert_eq!(node.eventually(&["settings", "export"]), settings);
        node.eventually(&["archive", "verify", "--config", &config(node)]);
    }

    for at in leader_last(&stage.cluster) {
        replace_binary(&mut stage, &load, at, &new);
    }
    // The previous release's CLI still works.
    with_cli(&mut stage.cluster.nodes[0], &old, |node| {
        node.eventually(&["status"]);
        node.eventually(&["leader", "transfer"]);
    });
    assert_version(&stage.cluster, Version::MINIMUM);
    stage.cluster.nodes[0].eventually(&["upgrade", "finalize", "--yes"]);
    assert_version(&stage.cluster, Version::LAST);
    wait_second_stream(&stage.cluster.nodes[0], Version::LAST);
    load.wait_progress();
    assert_nothing_is_lost(&stage, load);
}

#[test]
fn from_1_1_is_refused_and_loses_nothing_if_it_is_done_anyway() {
    let new = binaries::kingbus();
    let (mut stage, load) = start_under_load(&binaries::released(RELEASE_1_1));
    let (text, done) = with_cli(&mut stage.cluster.nodes[0], &new, |node| {
        node.command(&["upgrade", "check"], None)
    });
    assert!(
        !done && text.contains("Upgrade all nodes to 1.2 first"),
        "{text}"
    );

    for (nth, at) in leader_last(&stage.cluster).into_iter().enumerate() {
        let node = &mut stage.cluster.nodes[at];
        node.stop();
        node.program.clone_from(&new);
        node.start();
        if nth == 0 {
            node.wait_output(&["status"], "a version before 1.2");
            assert!(!node.serves());
        } else {
            node.wait_ready();
        }
        load.wait_progress();
    }
    stage.cluster.wait_serving();
    assert_version(&stage.cluster, Version::MINIMUM);
    assert_nothing_is_lost(&stage, load);
}

fn start_under_load(program: &Path) -> (Topology, Load) {
    let scratch = Scratch::new("upgrade");
    let archive = scratch.path().join("archive");
    std::fs::create_dir(&archive).expect("created");
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    for node in &mut cluster.nodes {
        node.program = program.to_owned();
        node.archive(&format!("url = \"{}\"\n", archive.display()));
    }
    cluster.start_all();
    let source = Server::start(&scratch, "source", &[SEMI_SYNC]);
    let port = source.port();
    let stage = Topology::with(scratch, cluster, source, port);
    stage.source.semi_sync_on();
    load::prepare(&stage.source);
    let load = Load::start(&stage.source, 1, 2, Duration::from_millis(2));
    (stage, load)
}

fn leader_last(cluster: &Cluster) -> Vec<usize> {
    let leader = cluster.leader();
    (0..3).filter(|at| *at != leader).chain([leader]).collect()
}

fn replace_binary(stage: &mut Topology, load: &Load, at: usize, program: &Path) {
    let node = &mut stage.cluster.nodes[at];
    node.stop();
    node.program = program.to_owned();
    node.start();
    stage.cluster.wait_serving();
    stage.cluster.wait_source("streaming");
    load.wait_progress();
}

/// Runs commands of another binary against a running node.
fn with_cli<T>(node: &mut Node, program: &Path, run: impl FnOnce(&Node) -> T) -> T {
    let own = std::mem::replace(&mut node.program, program.to_owned());
    let result = run(node);
    node.program = own;
    result
}

/// Makes the cluster write and archive each kind of data, and returns its settings.
fn store_one_of_everything(stage: &Topology) -> String {
    let node = &stage.cluster.nodes[0];
    node.eventually(&["streams", "add", "second"]);
    node.eventually(&["retention", "set", "--size", "100GB"]);
    stage.source.run(&["GRANT REFERENCES ON *.* TO 'repl'@'%'"]);
    node.eventually(&["schema", "snapshot"]);
    stage.source.run(&["FLUSH BINARY LOGS"]);
    let file = stage.source.newest_binlog();
    node.wait_output(
        &["archive", "list", "--config", &config(node)],
        "binlog.000001",
    );
    stage.cluster.purge(&file);
    node.eventually(&[
        "sinks",
        "add",
        "search",
        "--url",
        "http://127.0.0.1:9",
        "--tables",
        "none.none",
    ]);
    node.eventually(&["sinks", "pause", "search"]);
    wait_second_stream(node, Version::MINIMUM);
    node.eventually(&["settings", "export"])
}

fn wait_second_stream(node: &Node, version: Version) {
    wait::until(
        &format!("the second stream is at version {version}"),
        || {
            let status = node.request("GET", "/v1/streams/second/status", "")?;
            (status.json()["speaks"] == version.0).then_some(())
        },
    );
}

fn config(node: &Node) -> String {
    node.config().display().to_string()
}

fn assert_version(cluster: &Cluster, version: Version) {
    for node in &cluster.nodes {
        let reached = wait::until("the node has caught up", || {
            node.cluster_version()
                .filter(|own| *own >= version.0.into())
        });
        assert_eq!(reached, u64::from(version.0));
    }
}

fn assert_nothing_is_lost(stage: &Topology, load: Load) {
    let rows = load.stop();
    let unacknowledged = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_source_no_tx'";
    let status = stage.source.row::<(String, u64)>(unacknowledged);
    assert_eq!(status.map(|(_, count)| count), Some(0));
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
