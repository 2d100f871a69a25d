//! Tests links between nodes that are slow or compressed, or on which only the binlog is stuck.

use std::fs;
use std::sync::Arc;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::scripted_source::ScriptedSource;
use kingbus_harness::wait::{self, seconds};
use serde_json::json;

const STREAMS: [&str; 2] = ["default", "other"];

/// Starts three nodes with proxied links, and a source for each of the streams.
fn start(scratch: &Scratch) -> (Cluster, [Arc<ScriptedSource>; 2]) {
    let cluster = Cluster::start_with_links(scratch, 3);
    let sources = add_sources(&cluster);
    (cluster, sources)
}

fn add_sources(cluster: &Cluster) -> [Arc<ScriptedSource>; 2] {
    let source = ScriptedSource::start();
    cluster.put_source(&source.settings());
    let sources = [source, cluster.nodes[0].add_scripted(STREAMS[1], json!({}))];
    for source in &sources {
        source.commit();
    }
    cluster.nodes[0].wait_streams();
    sources
}

fn field(cluster: &Cluster, stream: &str, name: &str) -> u64 {
    wait::until("the stream has a status", || {
        cluster.nodes[0].stream_status(stream)?[name].as_u64()
    })
}

#[test]
fn slow_backlog_crosses_slow_links_once_and_without_an_election() {
    let scratch = Scratch::new("slow-links");
    let (cluster, sources) = start(&scratch);
    let terms = STREAMS.map(|stream| field(&cluster, stream, "term"));
    for (_, link) in cluster.links() {
        link.set_rate(125_000);
    }
    let transactions = 600;
    for source in &sources {
        source.write(transactions);
    }
    for node in &cluster.nodes {
        node.wait_overview("the link is reported", |all| {
            all.alerts
                .iter()
                .any(|merged| merged.alert.name == "slow-link")
        });
    }
    for source in &sources {
        assert!(source.is_acknowledged(seconds(120)));
    }
    assert_eq!(STREAMS.map(|stream| field(&cluster, stream, "term")), terms);
    // Two streams with two followers each.
    let needed = 4 * transactions * 4_096;
    let sent: u64 = cluster.links().map(|(_, link)| link.forwarded()).sum();
    assert!(sent < needed * 3 / 2, "{sent} bytes for {needed}");
}

#[test]
fn leader_whose_binlog_alone_is_stuck_is_replaced() {
    let scratch = Scratch::new("stuck-links");
    let (cluster, sources) = start(&scratch);
    for (stream, source) in STREAMS.into_iter().zip(sources).rev() {
        let leader = field(&cluster, stream, "leader");
        for (from, link) in cluster.links() {
            link.stall_long_messages(from as u64 + 1 == leader);
        }
        source.write(100);
        assert!(source.is_acknowledged(seconds(120)));
    }
}

#[test]
fn binlog_is_compressed_between_zones_and_arrives_intact() {
    let scratch = Scratch::new("compressed-links");
    let mut cluster = Cluster::prepare(&scratch, 3, true);
    let edit = |node: &Node, from: &str, to: &str| {
        let text = fs::read_to_string(node.config()).expect("it was written");
        fs::write(node.config(), text.replace(from, to)).expect("it can be written");
    };
    for (node, zone) in cluster.nodes.iter().zip(["east", "east", "west"]) {
        edit(
            node,
            "[cluster]",
            &format!("[cluster]\nzone = '{zone}'\ncompression = 'cross-zone'"),
        );
    }
    cluster.start_all();
    let sources = add_sources(&cluster);
    let wait_compressed = |node: &Node, peers: &[usize]| {
        wait::until("these links are compressed", || {
            let log = node.log();
            let is_on = |peer: &usize| {
                log.rfind(&format!("to node {peer} is on"))
                    > log.rfind(&format!("to node {peer} is off"))
            };
            (1..=3)
                .filter(is_on)
                .eq(peers.iter().copied())
                .then_some(())
        });
    };
    for (node, peers) in cluster.nodes.iter().zip([&[3][..], &[3], &[1, 2]]) {
        wait_compressed(node, peers);
    }
    for (node, peers) in cluster.nodes.iter_mut().zip([[2, 3], [1, 3]]) {
        edit(node, "cross-zone", "always");
        node.reload();
        wait_compressed(node, &peers);
    }

    let forwarded = || {
        cluster
            .links()
            .map(|(_, link)| link.forwarded())
            .sum::<u64>()
    };
    let before = forwarded();
    let transactions = 2_000;
    for (stream, source) in STREAMS.into_iter().zip(&sources) {
        source.write(transactions);
        for node in &cluster.nodes {
            wait::until("the node has everything", || {
                (node.stream_status(stream)?["executed"] == source.executed()).then_some(())
            });
        }
    }
    let sent = forwarded() - before;
    assert!(sent < transactions * 4_096, "{sent} bytes for four copies");
}
