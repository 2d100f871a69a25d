//! Tests moves, drains and rebuilds in a cluster with more nodes than copies.

use std::fs;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::scratch::Scratch;
use serde_json::json;

use super::{configure, refused, run, seen_by, wait_copies};

#[test]
fn stream_follows_zones_moves_and_drains() {
    let scratch = Scratch::new("streams-placement");
    let mut cluster = Cluster::prepare(&scratch, 4, false);
    for (node, zone) in cluster.nodes.iter().zip("xxyz".chars()) {
        configure(node, "[cluster]", &format!("zone = '{zone}'"));
    }
    cluster.bootstrap();
    let [first, second, third, fourth] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    first.wait_overview("all zones are known", |all| {
        all.nodes.iter().flat_map(|node| &node.zone).count() == 4
    });
    let source = first.add_scripted("a", json!({}));
    source.write(3_000);
    source.commit();
    second.wait_overview("it knows the stream", |all| all.stream("a").is_some());
    assert_eq!(second.wait_streams().streams[0].nodes, [1, 3, 4]);
    refused(
        second,
        "binlogs --stream a",
        &format!("node 3 (127.0.0.1:{})", third.admin()),
    );
    assert!(
        seen_by(second.port(), "repl@a").contains(&format!("node 3 (127.0.0.1:{})", third.port()))
    );
    refused(first, "streams move a --nodes 1,2", "3 or 5");
    refused(first, "streams move a --nodes 1,2,9", "cluster.id = 9");

    run(first, "streams move a --nodes 1,2,3");
    wait_copies(fourth, &[]);
    first.wait_overview("the zone is reported", |all| {
        all.alerts
            .iter()
            .any(|one| one.alert.name == "quorum-in-one-zone")
    });
    refused(first, "members remove 2 --stream a", "kingbus streams move");
    refused(first, "members remove 2", "members drain 2");
    run(first, "members drain 2");
    wait_copies(second, &[]);
    wait_copies(fourth, &["a.1.1004"]);

    third.kill();
    fs::remove_dir_all(third.data().join("streams/a.1.3")).expect("it exists");
    source.commit();
    third.start();
    wait_copies(third, &["a.1.1003"]);
    third.wait_streams();
    for node in [first, third, fourth] {
        node.wait_stream_executed("a", &source.executed());
    }
}

#[test]
fn slow_recovery_restores_a_stream_from_its_last_copy() {
    let scratch = Scratch::new("streams-recovery");
    let mut cluster = Cluster::start(&scratch, 3);
    let source = cluster.nodes[0].add_scripted("a", json!({}));
    source.commit();
    cluster.nodes[0].wait_streams();
    cluster.nodes[0].wait_stream_executed("a", &source.executed());
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    fs::remove_dir_all(cluster.nodes[2].data().join("streams/a.1.3")).expect("it exists");
    let config = cluster.nodes[0].config();
    run(
        &cluster.nodes[0],
        &format!(
            "recover --stream a --force-new-cluster --config {}",
            config.display()
        ),
    );
    cluster.start_all();
    run(&cluster.nodes[0], "streams rebuild a --node 2");
    source.commit();
    cluster
        .nodes
        .iter()
        .for_each(|node| node.wait_stream_executed("a", &source.executed()));
}

#[test]
fn only_copy_on_a_dead_node_is_protected_during_a_move() {
    let scratch = Scratch::new("streams-only-copy");
    let mut cluster = Cluster::start(&scratch, 3);
    let [first, _, third] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    let source = first.add_scripted("a", json!({}));
    source.commit();
    first.wait_streams();
    first.wait_stream_executed("a", &source.executed());
    run(first, "streams move a --nodes 3");
    third.kill();
    first.wait_overview("the node is reported", |all| {
        all.nodes
            .iter()
            .any(|node| node.node == 3 && !node.reachable)
    });
    let text = run(first, "streams move a --nodes 1,2,3 --wait=false");
    assert!(text.contains("node 3 is unreachable"), "{text}");
    refused(first, "members remove 3", "may need node 3");
    run(first, "streams move a --nodes 1 --wait=false");
    refused(
        first,
        "streams rebuild a --node 3",
        "may still need that copy",
    );
    refused(first, "streams remove a", "all nodes: an unknown amount");
    third.start();
    first.wait_streams();
    first.wait_stream_executed("a", &source.executed());
}
