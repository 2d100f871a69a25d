//! Tests a stream that is pointed at another stream's source, and back.

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{REPL, SEMI_SYNC, Server, Version};
use kingbus_harness::scratch::Scratch;

use super::{refused, run};

/// The source does not always count a closed connection for long enough.
const ROUNDS: usize = 4;

#[test]
fn alias_of_a_taken_source_is_refused_and_a_forced_one_can_be_reverted() {
    let scratch = Scratch::new("streams-alias");
    let cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    let options = |host: &str, source: &Server| {
        format!("--host {host} --port {} --user {REPL}", source.port())
    };
    let [a, b] = ["a", "b"].map(|name| {
        let source = Server::start_version(&scratch, name, Version::V8_4, &[SEMI_SYNC]);
        source.semi_sync_on();
        run(
            node,
            &format!("streams add {name} {}", options("127.0.0.1", &source)),
        );
        source
    });
    let alias = options("localhost", &a);
    for _ in 0..ROUNDS {
        run(node, &format!("source set --stream b --force {alias}"));
        let reverted = run(
            node,
            &format!("source set --stream b {}", options("127.0.0.1", &b)),
        );
        assert!(!reverted.contains("--semi-sync=false"), "{reverted}");
    }

    refused(
        node,
        &format!("source set --stream b {alias}"),
        "source of stream 'a'",
    );
    assert!(run(node, &format!("source test {alias}")).contains("source of stream 'a'"));
    b.run(&["CREATE DATABASE shop"]);
    node.wait_stream_executed("b", &b.executed());
}
