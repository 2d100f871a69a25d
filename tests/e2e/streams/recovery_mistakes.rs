//! Tests the advice and the documented remedies after an operator's mistakes.

use std::fs;
use std::sync::Arc;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::scripted_source::ScriptedSource;
use kingbus_harness::wait;
use serde_json::json;

use super::disasters::{add_node, archiving, kill_all, offline};
use super::operations::wait_text;
use super::{attempt, configure, refused, run, wait_copies};

/// Runs a recovery, which fails if it leaves out a stream.
fn force(node: &Node, options: &str, is_complete: bool) {
    let line = format!("recover --force-new-cluster{options}");
    offline(
        node,
        &line,
        is_complete,
        &["Recovered", "of the stream 'default'", "on one node only"],
    );
}

fn discard_default(node: &Node) {
    for name in ["log", "index"] {
        fs::remove_dir_all(node.data().join(name)).expect("it exists");
    }
    configure(node, "[cluster]", "join = true");
}

#[test]
fn slow_forgotten_survivor_with_a_newer_log_keeps_its_stream() {
    let scratch = Scratch::new("fleet-forgotten-newer");
    let mut cluster = Cluster::start(&scratch, 3);
    let [first, second, third] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    let source = first.add_scripted("a", json!({ "nodes": [2] }));
    first.wait_streams();
    first.stop();
    run(second, "streams set a --quota 1GB");
    run(second, "streams set a --quota 2GB");
    second.stop();
    third.kill();
    force(first, "", false);
    let line = format!("recover --force-new-cluster {}", second.data().display());
    offline(first, &line, false, &["with --survivors", "keep streams/"]);
    force(first, " --survivors 2", true);
    discard_default(second);
    first.start();
    second.start();
    run(second, "streams add b --nodes 2");
    source.write(1);
    second.wait_stream_executed("a", &source.executed());
}

/// Forces a new cluster on nodes 1 and 2, which may name each other as survivors, and merges the two.
fn split_and_merge(name: &str, are_named: bool) {
    let scratch = Scratch::new(name);
    let mut cluster = Cluster::start(&scratch, 3);
    let first = &cluster.nodes[0];
    let sources = [("a", json!({})), ("b", json!({ "nodes": [2] }))]
        .map(|(name, settings)| (name, first.add_scripted(name, settings)));
    first.wait_streams();
    let address = first.text("/members/1/address").expect("a member");
    kill_all(&mut cluster);
    let [first, second, _] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    force(
        first,
        if are_named { " --survivors 2" } else { "" },
        are_named,
    );
    force(second, if are_named { " --survivors 1" } else { "" }, true);
    first.start();
    second.start();
    for node in [&*first, &*second] {
        node.wait_overview("it has a leader", |all| {
            all.stream("a")
                .is_some_and(|stream| stream.leader.is_some())
        });
    }
    first.stop();
    second.stop();

    discard_default(second);
    force(
        first,
        if are_named { " --survivors 2" } else { "" },
        are_named,
    );
    first.start();
    second.start();
    if !are_named {
        run(first, &format!("members add 2 {address}"));
        assert!(run(first, "streams rebuild a --node 2").contains("Node 3 is no longer a member"));
        wait_copies(second, &["a.1.1002", "b.2.2"]);
        run(first, "source resume --stream a");
    }
    run(second, "streams add c --nodes 2");
    wait_text(first, "streams list", "\nc ");
    for (name, source) in &sources {
        source.write(1);
        second.wait_stream_executed(name, &source.executed());
    }
}

#[test]
fn slow_split_of_default_is_merged() {
    split_and_merge("fleet-split-default", true);
}

#[test]
fn slow_split_of_all_streams_is_merged() {
    split_and_merge("fleet-split-all", false);
}

#[test]
fn slow_lost_node_that_runs_raises_no_critical_alert() {
    let scratch = Scratch::new("fleet-lost-runs");
    let mut cluster = Cluster::start(&scratch, 3);
    let _source = cluster.nodes[0].add_scripted("a", json!({}));
    cluster.nodes[0].wait_streams();
    kill_all(&mut cluster);
    force(&cluster.nodes[0], " --survivors 2", true);
    let [first, second, third] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    first.start();
    second.start();
    wait_text(first, "status", "members add 3");
    third.start();
    for line in ["status", "status --stream a"] {
        wait_text(first, line, "Node 3 has no contact with the leader");
        let (text, _) = attempt(first, line);
        assert!(
            text.contains("members add 3") && !text.contains("CRITICAL"),
            "{text}"
        );
    }
    refused(first, "streams rebuild a --node 2", "no longer a member");
}

/// Starts four nodes, with the stream `b` on these nodes.
fn four_nodes(scratch: &Scratch, nodes: [u64; 3]) -> (Cluster, Arc<ScriptedSource>) {
    let mut cluster = Cluster::start(scratch, 3);
    add_node(&mut cluster, scratch);
    let source = cluster.nodes[0].add_scripted("b", json!({ "nodes": nodes }));
    cluster.nodes[0].wait_streams();
    (cluster, source)
}

#[test]
fn slow_removal_names_a_stream_without_quorum_and_leaves_it_enough_nodes() {
    let scratch = Scratch::new("fleet-removal");
    let (mut cluster, source) = four_nodes(&scratch, [1, 3, 4]);
    let [first, _, third, fourth] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    third.kill();
    fourth.kill();
    wait_text(
        first,
        "members remove 4 --dry-run",
        "Streams without quorum: b.",
    );
    run(first, "members remove 4");
    refused(first, "members remove 3", "Stream 'b'");
    third.start();
    source.write(1);
    first.wait_stream_executed("b", &source.executed());
}

#[test]
fn slow_drain_without_quorum_leads_to_a_recovery() {
    let scratch = Scratch::new("fleet-stuck-drain");
    let (mut cluster, source) = four_nodes(&scratch, [1, 3, 4]);
    let [first, _, third, fourth] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    third.kill();
    fourth.kill();
    wait_text(
        first,
        "members remove 4 --dry-run",
        "Streams without quorum",
    );
    wait_text(first, "status", "Quorum is lost in 'b'");
    let (status, _) = attempt(first, "status");
    assert!(!status.contains("members replace"), "{status}");

    let output = scratch.directory("drain").join("output");
    let drain = first.spawn(&["members", "drain", "4"], &output);
    wait::until("the drain says why it waits", || {
        fs::read_to_string(&output)
            .ok()?
            .contains("cannot move: b.")
            .then_some(())
    });
    drop(drain);
    wait_text(first, "members remove 4 --dry-run", "`kingbus recover`");
    first.stop();
    offline(first, "recover --stream b --force-new-cluster", true, &[]);
    first.start();
    source.write(1);
    first.wait_stream_executed("b", &source.executed());
    run(first, "members remove 4");
}

#[test]
fn slow_node_that_was_removed_while_down_reports_no_outage() {
    let scratch = Scratch::new("fleet-removed-returns");
    let (mut cluster, _source) = four_nodes(&scratch, [1, 2, 4]);
    let [first, _, _, fourth] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    fourth.kill();
    wait_text(first, "members remove 4", "Removed node 4");
    fourth.start();
    wait_text(fourth, "status", "Node 4 is not a member");
    wait_text(fourth, "members ok-to-stop", "its view may be stale");
    wait_text(fourth, "status --stream b", "No quorum");
    let (status, _) = attempt(fourth, "status");
    assert!(
        !status.contains("CRITICAL") && !status.contains("Quorum is lost"),
        "{status}"
    );
}

#[test]
fn slow_drained_node_is_ready_until_it_is_removed() {
    let scratch = Scratch::new("fleet-removed-ready");
    let (mut cluster, source) = four_nodes(&scratch, [1, 2, 4]);
    let [first, _, _, fourth] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    source.write(1);
    let drained = run(first, "members drain 4");
    assert!(!drained.contains("without quorum"), "{drained}");
    wait::until("it is ready", || attempt(fourth, "health").1.then_some(()));
    run(first, "members remove 4");
    wait_text(fourth, "health", "not serving");
    wait_text(fourth, "status", "may be stale");
    wait_text(first, "events --stream b", "Node 3 opened the stream");
}

#[test]
fn slow_failed_creation_leaves_no_misleading_advice() {
    let scratch = Scratch::new("fleet-failed-creation");
    let mut cluster = archiving(&scratch, 1, &scratch.directory("archive"));
    cluster.bootstrap();
    let node = &cluster.nodes[0];
    run(node, "streams add a");
    let source = Server::start_version(&scratch, "source", Version::V8_4, &[]);
    let line = format!(
        "streams add b --host 127.0.0.1 --port {} --user root",
        source.port()
    );
    for _ in 0..2 {
        let (text, _) = attempt(node, &line);
        assert!(
            text.contains("was not created") && text.contains("correct the user"),
            "{text}"
        );
        assert!(
            !text.contains("was deleted") && !text.contains("source set"),
            "{text}"
        );
    }
    assert!(
        !offline(node, "archive verify --all-streams", false, &["empty"]).contains("Verifying")
    );
    offline(node, "archive verify", false, &["--all-streams"]);
    refused(node, "purge --before now", "no binlog is stored");
    assert!(run(node, "retention show").contains("--all-streams"));
}
