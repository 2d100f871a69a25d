//! Tests that streams and their connections are spread over threads.

use std::time::Duration;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::scripted_source::ScriptedSource;
use kingbus_harness::wait;
use serde_json::json;

#[test]
fn nodes_with_different_thread_counts_use_all_of_them() {
    let scratch = Scratch::new("stream-threads");
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    let counts = [4, 3, 1];
    for (node, count) in cluster.nodes.iter().zip(counts) {
        node.configure(&format!("stream_threads = {count}"));
    }
    cluster.start_all();
    let mut streams = vec![("default", ScriptedSource::start())];
    cluster.put_source(&streams[0].1.settings());
    for name in ["a", "b", "c"] {
        streams.push((name, cluster.nodes[0].add_scripted(name, json!({}))));
    }

    // The restart makes every shard reconnect in the middle of a backlog.
    streams.iter().for_each(|(_, source)| source.write(4_000));
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    streams.iter().for_each(|(_, source)| source.write(4_000));
    for (node, count) in cluster.nodes.iter_mut().zip(counts) {
        for (name, source) in &streams {
            wait::until("the node has everything", || {
                (node.stream_status(name)?["executed"] == source.executed()).then_some(())
            });
        }
        wait::until("each thread has worked", || {
            let mut threads = node.process().thread_cpu();
            threads.retain(|(name, cpu)| name == "node" && *cpu > Duration::ZERO);
            (threads.len() == count).then_some(())
        });
    }

    cluster.nodes[2].kill();
    wait::until("the last shard had its own connection", || {
        cluster.nodes[0].log().contains("shard=3").then_some(())
    });
}
