//! Recovers a cluster with several streams after it has lost its quorum, or all of its nodes.

use std::fs;
use std::path::Path;

use kingbus_api::streams::StreamState;
use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use serde_json::json;

use super::{attempt, refused, run, wait_copies};

/// Runs a command on a node's files, and checks whether it succeeds and what it prints.
pub(super) fn offline(node: &Node, line: &str, succeeds: bool, expected: &[&str]) -> String {
    let (text, is_done) = attempt(
        node,
        &format!("{line} --config {}", node.config().display()),
    );
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    assert!(
        is_done == succeeds && expected.iter().all(|part| words.contains(part)),
        "{line}: {text}"
    );
    text
}

pub(super) fn archiving(scratch: &Scratch, count: usize, archive: &Path) -> Cluster {
    let mut cluster = Cluster::prepare(scratch, count, false);
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| set_archive(node, archive));
    cluster
}

fn set_archive(node: &mut Node, archive: &Path) {
    node.archive(&format!(
        "url = '{}'\nupload_interval = '1s'\n",
        archive.display()
    ));
}

fn wait_archived(node: &Node, directory: &str, executed: &str) {
    wait::until(&format!("{directory} has {executed}"), || {
        let text = offline(node, "archive streams", true, &[]);
        text.lines()
            .find(|line| line.contains(directory) && line.ends_with(executed))
            .map(drop)
    });
}

/// Adds a learner, and returns its address.
pub(super) fn add_node(cluster: &mut Cluster, scratch: &Scratch) -> String {
    let address = cluster.join(scratch);
    run(
        &cluster.nodes[0],
        &format!("members add {} {address}", cluster.nodes.len()),
    );
    address
}

/// Kills all nodes at a moment when node 1 has the whole log of the default stream.
pub(super) fn kill_all(cluster: &mut Cluster) {
    wait::until("node 1 leads", || {
        attempt(&cluster.nodes[0], "leader transfer 1");
        cluster.nodes[0]
            .status()
            .filter(|status| status["role"] == "leader")
    });
    cluster.nodes.iter_mut().rev().for_each(Node::kill);
}

fn wait_placed(node: &Node, name: &str, nodes: &[u64]) {
    node.wait_overview(&format!("{name} is on {nodes:?}"), |all| {
        all.stream(name)
            .is_some_and(|stream| stream.state == StreamState::Ready && stream.serving == nodes)
    });
}

fn start_source(scratch: &Scratch, node: &Node, name: &str, nodes: &str) -> Server {
    let source = Server::start_version(scratch, name, Version::V8_4, &[]);
    source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id SERIAL)",
        "FLUSH BINARY LOGS",
        INSERT,
    ]);
    run(
        node,
        &format!("streams add {name} --nodes {nodes} {}", login(&source)),
    );
    source
}

const INSERT: &str = "INSERT INTO d.t VALUES ()";

fn login(source: &Server) -> String {
    format!("--host 127.0.0.1 --port {} --user repl", source.port())
}

/// Leaves kingbus with the only binlog, and commits one more transaction.
fn purge_and_commit(source: &Server) {
    source.run(&[
        "FLUSH BINARY LOGS",
        "PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY",
        INSERT,
    ]);
}

/// Checks that a new replica gets a source's whole history.
fn check_replica(scratch: &Scratch, node: &Node, name: &str, source: &Server) {
    let replica = Server::start_version(scratch, &format!("{name}-replica"), Version::V8_4, &[]);
    follow(&replica, &[node.port()]);
    let login = format!("CHANGE REPLICATION SOURCE TO SOURCE_USER = 'repl@{name}'");
    replica.run(&["STOP REPLICA", &login, "START REPLICA"]);
    wait_same_executed(source, &replica);
    assert_same_data(source, &replica);
}

#[test]
fn one_run_recovers_the_streams_on_all_survivors() {
    let scratch = Scratch::new("fleet-recovery");
    let mut cluster = Cluster::start(&scratch, 3);
    add_node(&mut cluster, &scratch);
    let first = &cluster.nodes[0];
    let sources = [("intact", [1, 2, 4]), ("remote", [2, 3, 4])]
        .map(|(name, nodes)| (name, first.add_scripted(name, json!({ "nodes": nodes }))));
    let _gone = first.add_scripted("gone", json!({ "nodes": [2] }));
    first.wait_streams();
    kill_all(&mut cluster);

    let first = &cluster.nodes[0];
    offline(first, "recover --survivors 9", false, &["not a member"]);
    let own = format!("recover {}", first.data().display());
    offline(first, &own, false, &["this node's data directory"]);
    // The operator forgets node 4 at first.
    let expected = [
        "Cannot recover 'remote', 'gone'",
        "do not erase",
        "except for 'remote', 'gone'",
        "not recovered: 'remote', 'gone'",
    ];
    let text = offline(first, "recover --force-new-cluster", false, &expected);
    assert!(!text.contains("empty data directory"), "{text}");
    let expected = [
        "intact has quorum",
        "remote no quorum; recover from node 4",
        "node 4 are assumed to be intact",
        "Start nodes 1, 4",
    ];
    offline(
        first,
        "recover --force-new-cluster --survivors 4",
        false,
        &expected,
    );
    cluster.nodes[3].start();
    cluster.nodes[0].start();
    for (name, source) in &sources {
        source.write(1);
        cluster.nodes[0].wait_stream_executed(name, &source.executed());
    }
    cluster.nodes[0].wait_overview("the lost stream stays where it was", |all| {
        all.stream("gone").is_some_and(|stream| stream.nodes == [2])
    });
    let first = &cluster.nodes[0];
    let misses_voters = || {
        Some(
            first
                .alerts()?
                .contains(&("voters-missing".to_owned(), None)),
        )
    };
    wait::until("the lost voters are missed", || {
        misses_voters().filter(|is_raised| *is_raised)
    });
    run(first, "members expect 1");
    wait::until("the alert clears", || {
        misses_voters().filter(|is_raised| !is_raised)
    });
}

#[test]
fn slow_survivor_with_a_later_history_is_kept_out() {
    let scratch = Scratch::new("fleet-diverged");
    let mut cluster = Cluster::start(&scratch, 3);
    run(&cluster.nodes[0], "streams add a --nodes 1");
    cluster.nodes[0].stop();
    let source = cluster.nodes[1].add_scripted("b", json!({ "nodes": [2] }));
    source.commit();
    cluster.nodes[2].kill();
    let line = "recover --force-new-cluster --survivors 2";
    offline(&cluster.nodes[0], line, true, &["Recovered"]);
    cluster.nodes[0].start();
    let [first, second, _] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    wait::until("node 2 reports it", || {
        second
            .status()?
            .to_string()
            .contains("has diverged")
            .then_some(())
    });

    // The remedy in the manual keeps the stream that node 1 has never heard of.
    first.stop();
    second.stop();
    for name in ["log", "index"] {
        fs::remove_dir_all(second.data().join(name)).expect("it exists");
    }
    first.start();
    second.start();
    wait_placed(first, "b", &[2]);
    source.commit();
    second.wait_stream_executed("b", &source.executed());
}

#[test]
fn archive_alone_restores_the_streams() {
    let scratch = Scratch::new("fleet-archive");
    let archive = scratch.directory("archive");
    let mut cluster = archiving(&scratch, 1, &archive);
    cluster.bootstrap();
    let node = &mut cluster.nodes[0];
    let [_, logs, shop] = [("shop", 1), ("logs", 2), ("shop", 3)].map(|(name, id)| {
        attempt(node, &format!("streams remove {name} --yes"));
        let source = node.add_scripted(name, json!({"allow_old_replicas": true}));
        source.write(2);
        wait_archived(node, &format!("{name}-{id}"), &source.executed());
        source
    });
    node.kill();
    fs::remove_dir_all(node.data()).expect("it exists");

    offline(
        node,
        "archive verify --all-streams",
        true,
        &["of 3 streams"],
    );
    offline(
        node,
        "archive list --stream logs",
        true,
        &[&logs.executed()],
    );
    for line in [
        "archive list --stream shop",
        "import --archive",
        "import --archive --stream shop",
    ] {
        offline(node, line, false, &["shop-1", "shop-3"]);
    }
    offline(
        node,
        "import --archive --stream shp",
        false,
        &["no stream 'shp'"],
    );
    // New streams stay out of the old directories, and an empty one gives way to its archive.
    node.start();
    run(node, "streams add new");
    run(node, "streams add logs");
    wait_copies(node, &["logs.5.1", "new.4.1"]);
    node.stop();
    offline(
        node,
        "import --archive --stream logs",
        true,
        &[&logs.executed()],
    );
    offline(
        node,
        "import --archive --choose shop-3",
        true,
        &[&shop.executed()],
    );
    offline(
        node,
        "import --archive --choose shop-1",
        false,
        &["not in shop-1"],
    );
    node.start();
    wait_copies(node, &["logs.2.1", "new.4.1", "shop.3.1"]);
    node.wait_stream_executed("logs", &logs.executed());
    node.wait_stream_executed("shop", &shop.executed());

    for object in fs::read_dir(archive.join("streams/shop-1"))
        .expect("it exists")
        .flatten()
    {
        if object.path().extension().is_some_and(|kind| kind == "part") {
            let bytes = object.metadata().expect("it exists").len();
            fs::write(object.path(), vec![0; bytes as usize]).expect("written");
        }
    }
    offline(node, "archive verify --all-streams", false, &["shop-1: "]);
}

#[test]
fn slow_drill_after_a_lost_quorum() {
    let scratch = Scratch::new("drill-quorum");
    let mut cluster = Cluster::start(&scratch, 3);
    add_node(&mut cluster, &scratch);
    add_node(&mut cluster, &scratch);
    let sources = [
        ("intact", "3,4,5", 3),
        ("local", "1,2,3", 0),
        ("remote", "2,3,5", 4),
    ]
    .map(|(name, nodes, at)| {
        let source = start_source(&scratch, &cluster.nodes[0], name, nodes);
        cluster.nodes[at].wait_stream_executed(name, &source.executed());
        (name, source)
    });
    cluster.nodes[0].wait_streams();
    kill_all(&mut cluster);
    sources
        .iter()
        .for_each(|(_, source)| purge_and_commit(source));

    let others = [3, 4]
        .map(|at| cluster.nodes[at].data().display().to_string())
        .join(" ");
    let expected = [
        "intact has quorum",
        "from node 1",
        "from node 5",
        "lost: nodes 2, 3",
    ];
    for flag in ["", " --force-new-cluster", " --force-new-cluster"] {
        offline(
            &cluster.nodes[0],
            &format!("recover {others}{flag}"),
            true,
            &expected,
        );
    }
    [4, 3, 0]
        .into_iter()
        .for_each(|at| cluster.nodes[at].start());
    for (name, _) in &sources {
        wait_placed(&cluster.nodes[0], name, &[1, 4, 5]);
    }
    run(&cluster.nodes[0], "members promote 4");
    run(&cluster.nodes[0], "members promote 5");

    // The lost nodes return, with a quorum of the old cluster and of two streams.
    cluster.start_all();
    for name in ["local", "remote"] {
        wait::until("the old stream stands down", || {
            cluster.nodes[1]
                .stream_status(name)
                .filter(|status| status["source"]["state"] == "paused")
        });
    }
    cluster.nodes[0].kill();
    for (name, source) in &sources {
        source.run(&[INSERT]);
        check_replica(&scratch, &cluster.nodes[3], name, source);
    }
}

#[test]
fn slow_drill_after_a_total_loss() {
    let scratch = Scratch::new("drill-archive");
    let archive = scratch.directory("archive");
    let mut lost = archiving(&scratch, 5, &archive);
    lost.bootstrap();
    let sources = [("logs", "1,2,3"), ("shop", "3,4,5")].map(|(name, nodes)| {
        let source = start_source(&scratch, &lost.nodes[0], name, nodes);
        wait_archived(&lost.nodes[0], name, &source.executed());
        (name, source)
    });
    lost.nodes.iter_mut().for_each(Node::kill);
    sources
        .iter()
        .for_each(|(_, source)| purge_and_commit(source));

    let scratch = Scratch::new("drill-archive-new");
    let mut cluster = archiving(&scratch, 1, &archive);
    offline(
        &cluster.nodes[0],
        "import --archive",
        true,
        &["'logs'", "'shop'"],
    );
    cluster.bootstrap();
    for (name, source) in &sources {
        run(
            &cluster.nodes[0],
            &format!("source set --stream {name} {}", login(source)),
        );
    }
    cluster.enable_clustering();
    for at in 1..5 {
        let address = cluster.join(&scratch);
        cluster.nodes[at].kill();
        set_archive(&mut cluster.nodes[at], &archive);
        cluster.nodes[at].start();
        run(
            &cluster.nodes[0],
            &format!("members add {} {address}", at + 1),
        );
    }
    for (id, (name, source)) in (1..).zip(&sources) {
        run(
            &cluster.nodes[0],
            &format!("streams move {name} --nodes 3,4,5"),
        );
        source.run(&["FLUSH BINARY LOGS", INSERT]);
        wait_archived(
            &cluster.nodes[0],
            &format!("{name}-{id}"),
            &source.executed(),
        );
        check_replica(&scratch, &cluster.nodes[4], name, source);
    }
    offline(
        &cluster.nodes[0],
        "archive verify --all-streams",
        true,
        &["of 2 streams"],
    );
}

#[test]
fn slow_stream_is_recovered_while_default_has_a_quorum() {
    let scratch = Scratch::new("fleet-learners-lost");
    let mut cluster = Cluster::start(&scratch, 3);
    add_node(&mut cluster, &scratch);
    add_node(&mut cluster, &scratch);
    let source = cluster.nodes[0].add_scripted("a", json!({ "nodes": [3, 4, 5] }));
    cluster.nodes[0].wait_streams();
    cluster.nodes.iter_mut().for_each(Node::kill);
    let line = "recover --force-new-cluster --survivors 1,2,3";
    offline(
        &cluster.nodes[0],
        line,
        false,
        &["left as it is", "on node 3 too"],
    );
    offline(&cluster.nodes[2], line, true, &["Recovered 'a'"]);
    cluster.nodes[..3].iter_mut().for_each(Node::start);
    run(&cluster.nodes[0], "members drain 4");
    for line in ["members drain 5", "members remove 4", "members remove 5"] {
        run(&cluster.nodes[0], line);
    }
    source.write(1);
    cluster.nodes[0].wait_stream_executed("a", &source.executed());
}

#[test]
fn slow_forgotten_node_is_added_with_its_stream() {
    let scratch = Scratch::new("fleet-forgotten");
    let mut cluster = Cluster::start(&scratch, 3);
    let address = add_node(&mut cluster, &scratch);
    cluster.nodes[0].add_scripted("a", json!({ "nodes": [4] }));
    cluster.nodes[0].wait_streams();
    kill_all(&mut cluster);
    offline(
        &cluster.nodes[0],
        "recover --force-new-cluster",
        false,
        &["on node 4"],
    );
    cluster.nodes[0].start();
    cluster.nodes[3].start();
    run(&cluster.nodes[0], &format!("members add 4 {address}"));
    wait_placed(&cluster.nodes[0], "a", &[4]);
}

#[test]
fn slow_stream_starts_although_a_founder_has_died() {
    let scratch = Scratch::new("founder");
    let mut cluster = Cluster::start(&scratch, 3);
    run(&cluster.nodes[0], "streams add first");
    cluster.nodes[2].stop();
    let source = cluster.nodes[0].add_scripted("a", json!({}));
    source.write(1);
    cluster.nodes[0].wait_stream_executed("a", &source.executed());
    cluster.nodes[2].start();
    wait_placed(&cluster.nodes[0], "a", &[1, 2, 3]);
    let line = format!(
        "streams add b --nodes 2 --host localhost --port {} --user repl",
        source.settings()["port"]
    );
    refused(&cluster.nodes[0], &line, "was not created");
}
