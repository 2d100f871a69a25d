//! Tests that the operations on a node or the cluster cover all streams, while `default` is unused.

use std::fs;

use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{ports, wait};
use serde_json::{Value, json};

use super::{attempt, configure, log_in, refused, run};

pub(super) fn wait_text(node: &Node, line: &str, part: &str) {
    wait::until(&format!("{line} says {part}"), || {
        attempt(node, line).0.contains(part).then_some(())
    });
}

fn list(node: &Node, line: &str) -> Vec<Value> {
    let (text, _) = attempt(node, &format!("{line} --json"));
    serde_json::from_str(&text).unwrap_or_else(|_| panic!("{line}: {text}"))
}

#[test]
fn slow_rolling_restart_halts_before_it_stops_a_stream() {
    let scratch = Scratch::new("streams-rolling");
    let mut cluster = Cluster::start(&scratch, 5);
    let [first, second, third, fourth, _] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    let a = first.add_scripted("a", json!({ "nodes": [1, 2, 3] }));
    let b = first.add_scripted("b", json!({ "nodes": [1, 4, 5] }));
    first.wait_streams();
    run(first, "upgrade check");
    run(first, "members ok-to-stop --wait 1min");
    first.kill();
    second.refuses(
        &["members", "ok-to-stop"],
        "a: 1 of 3 voters would be left: node 1",
    );
    wait_text(
        second,
        "status",
        "One more failure loses quorum in 'a' (2 of 3 voters up), 'b'",
    );
    let probe = |node: &Node, path| node.call("GET", path, "").code;
    wait::until("it stays ready", || {
        (probe(second, "/readyz?caught_up=true") == 200).then_some(())
    });

    let segment = |copy| {
        first
            .data()
            .join(format!("streams/{copy}/log/0000000000000001.seg"))
    };
    fs::copy(segment("b.2.1"), segment("a.1.1")).expect("a segment");
    first.start();
    run(fourth, "members ok-to-stop --wait 1min");
    refused(first, "health", "since the node started: a.");
    assert_eq!(probe(first, "/readyz?caught_up=true"), 503);
    assert_eq!(probe(first, "/readyz"), 200);
    refused(second, "members ok-to-stop --best-effort", "a: 1 of 3");
    refused(third, "upgrade check", "a: 1 of 3");

    run(first, "streams rebuild a --node 1");
    run(first, "health");
    run(second, "members ok-to-stop --wait 1min");
    second.stop();
    a.commit();
    b.commit();
}

#[test]
fn commands_cover_streams_that_the_node_does_not_store() {
    let scratch = Scratch::new("streams-all");
    let mut cluster = Cluster::start(&scratch, 3);
    let [first, _, third] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    let port = ports::free();
    first.add_scripted("near", json!({})).commit();
    first
        .add_scripted("far", json!({ "nodes": [3], "port": port }))
        .commit();
    first.wait_streams();
    wait::until("its port is open", || log_in(port, "repl").ok());
    let _reader = Dump::start(port, 77, "");
    wait_text(first, "replicas --all-streams", "\nfar ");
    wait_text(
        first,
        "members replace 3 4 127.0.0.1:1 --dry-run",
        "far, near.\nReaders that are disconnected: 1.",
    );
    assert!(run(first, "members list").ends_with(" 1\n"));
    wait_text(first, "events --all-streams", "[far] Replicating from");
    wait::until("the alert is listed", || {
        first
            .call("GET", "/v1/alerts", "")
            .body
            .contains("[far] The only copy")
            .then_some(())
    });
    assert!(run(first, "verify --all-streams").contains("Stream 'near'"));
    assert!(
        run(first, "streams move near --nodes 1 --dry-run").contains("other copies are deleted")
    );

    let without_retention = || {
        let mut results = list(first, "doctor --all-streams");
        results.retain(|result| result["check"] == "retention" && result["verdict"] == "failed");
        results
            .iter()
            .map(|result| result["stream"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(without_retention(), ["far", "near"]);
    assert!(!attempt(first, "doctor").0.contains("source set"));
    run(first, "retention set --all-streams --age 7d");
    wait::until("both have a limit", || {
        without_retention().is_empty().then_some(())
    });

    // The token in the configuration file also opens the other node, once that is verified.
    for node in [&mut *first, &mut *third] {
        configure(node, "[admin]", "token = 'the-admin-token-of-all-nodes'");
        node.reload();
        wait_text(node, "status", "requires a token");
    }
    run(
        first,
        &format!("events --all-streams --config {}", first.config().display()),
    );
    for node in [&mut *first, &mut *third] {
        node.token = Some("the-admin-token-of-all-nodes".into());
    }

    refused(
        third,
        "members ok-to-stop",
        "far: It has fewer than 3 voters",
    );
    run(third, "members ok-to-stop --best-effort");
    refused(first, "members remove 3 --dry-run", "members drain 3");
    third.kill();
    refused(first, "members remove 3 --dry-run", "'far' needs node 3");
    refused(first, "replicas --all-streams", "stream 'far'");
    refused(
        first,
        "retention unset --all-streams",
        "nothing was changed",
    );
    assert!(run(first, "retention --stream near").contains("age 7 d"));
}

#[test]
fn slow_mistaken_placement_on_a_dead_node_is_a_partial_job() {
    let scratch = Scratch::new("streams-partial");
    let mut cluster = Cluster::start(&scratch, 3);
    let leader = cluster.leader();
    let dead = (leader + 1) % 3;
    run(&cluster.nodes[leader], "streams add a");
    cluster.nodes[dead].kill();
    let output = scratch.path().join("output");
    let arguments = ["streams", "add", "b", "--nodes", &(dead + 1).to_string()];
    let mut command = cluster.nodes[leader].spawn(&arguments, &output);
    let status = wait::until("the command ends", || command.ended());
    assert_eq!(status.code(), Some(3), "{:?}", fs::read_to_string(output));

    cluster.nodes[dead].start();
    run(&cluster.nodes[dead], "leader --stream b");
}

#[test]
fn slow_mistaken_name_uuid_and_address_are_reported() {
    let scratch = Scratch::new("streams-mistakes");
    let cluster = Cluster::start(&scratch, 3);
    let [first, second, _] = &cluster.nodes[..] else {
        unreachable!()
    };
    run(first, "streams add a");
    run(first, "streams remove a --yes");
    refused(first, "streams add a", "was deleted");
    run(first, "streams add a --allow-old-replicas");

    let address = first.text("/members/1/address").expect("a member");
    run(
        first,
        &format!("members update 2 127.0.0.1:{}", ports::free()),
    );
    wait_text(first, "status --check", "The stored address of node 2");
    run(first, &format!("members update 2 {address}"));
    run(first, "status --check");

    let uuid = first.text("/cluster_uuid").expect("a UUID");
    let config = fs::read_to_string(second.config()).expect("a configuration");
    for (value, is_valid) in [
        (&*uuid, true),
        ("3e11fa47-71ca-11e1-9e33-c80aa9429562", false),
    ] {
        fs::write(second.config(), config.replace(&uuid, value)).expect("written");
        let (text, is_done) = attempt(
            second,
            &format!("check-config {}", second.config().display()),
        );
        assert_eq!(is_done, is_valid, "{text}");
    }
}

#[test]
fn slow_rolling_rotation_of_the_secret_covers_all_streams() {
    let scratch = Scratch::new("streams-secret");
    let mut cluster = Cluster::start(&scratch, 3);
    let source = cluster.nodes[0].add_scripted("far", json!({ "nodes": [3] }));
    source.commit();
    let restart_each = |cluster: &mut Cluster, old: &str, new: &str| {
        for node in &mut cluster.nodes {
            run(node, "members ok-to-stop --best-effort");
            node.stop();
            let config = fs::read_to_string(node.config()).expect("a configuration");
            fs::write(node.config(), config.replace(old, new)).expect("written");
            node.start();
            run(node, "health");
        }
    };
    restart_each(
        &mut cluster,
        "\nsecret = ",
        "\nsecret = 'the secret of next year'\nprevious_secret = ",
    );
    wait::until("no stream needs the previous secret", || {
        let mut results = list(&cluster.nodes[0], "doctor --all-streams");
        results.retain(|result| result["check"] == "secret" && result["verdict"] == "ok");
        (results.len() == 2).then_some(())
    });
    restart_each(&mut cluster, "previous_secret", "# previous_secret");
    source.commit();
}
