//! Tests what a node tells its operator before a risky command, and what it keeps for a later diagnosis.

use std::fs;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;

fn run(node: &Node, line: &str) -> String {
    node.eventually(&Vec::from_iter(line.split(' ')))
}

#[test]
fn new_failover_delay_keeps_the_other_settings() {
    let scratch = Scratch::new("failover-policy");
    let cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    node.refuses(&["failover", "set", "--after", "9s"], "failover enable");
    run(
        node,
        "failover enable --after 5s --promote --attach-old-source",
    );
    run(node, "failover set --after 9s");
    node.refuses(
        &["failover", "set", "--promote=false"],
        "--attach-old-source",
    );
    assert!(run(node, "failover").contains("9 s, promotes the best candidate, and attaches"));

    run(node, "failover enable --after 30s");
    assert!(run(node, "failover").contains("30 s, promotes the best candidate, and attaches"));

    run(node, "failover set --allow-data-loss");
    run(node, "failover enable --after 40s");
    assert!(run(node, "failover").contains("even without a fence"));
    run(node, "failover enable --after 40s --promote");
    assert!(!run(node, "failover").contains("even without a fence"));
}

#[test]
fn stream_that_is_created_after_a_reload_is_recorded_and_logs_its_election() {
    let scratch = Scratch::new("diagnosis");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let mut file = cluster.nodes[0].record().into_os_string();
    cluster.nodes[0].wrap(&["env", "KINGBUS_LOG=info,kingbus_node=debug"]);
    cluster.bootstrap();
    let node = &mut cluster.nodes[0];
    node.reload();
    run(node, "streams add shop");
    file.push("-shop");
    wait::until("the stream is recorded", || {
        fs::metadata(&file).ok().filter(|file| file.len() > 0)
    });
    wait::until("its election is logged", || {
        node.log()
            .lines()
            .find(|line| line.contains("shop") && line.contains("raft: became leader"))
            .map(drop)
    });
}
