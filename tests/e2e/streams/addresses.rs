//! Tests that nodes move to other addresses with all their streams.

use std::fs;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{ports, wait};
use serde_json::json;

use super::{run, wait_copies};

/// Changes the address in the cluster, and in the configuration of that node only.
fn update(node: &Node, through: &Node) -> String {
    let old = through
        .text(&format!("/members/{}/address", node.id - 1))
        .expect("a member");
    let new = format!("127.0.0.1:{}", ports::free());
    run(through, &format!("members update {} {new}", node.id));
    let config = fs::read_to_string(node.config()).expect("a configuration");
    fs::write(node.config(), config.replace(&old, &new)).expect("written");
    new
}

#[test]
fn slow_nodes_move_to_other_addresses_with_their_data() {
    let scratch = Scratch::new("streams-addresses");
    let mut cluster = Cluster::start(&scratch, 3);
    let source = cluster.nodes[0].add_scripted("a", json!({}));
    source.commit();
    cluster.nodes[0].wait_streams();
    let [first, second, stopped] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    stopped.wait_stream_executed("a", &source.executed());

    first.refuses(
        &["members", "update", "2", "127.0.0.1:0"],
        "cannot connect to",
    );

    // From here on, quorum needs both nodes, and the third misses every change.
    stopped.stop();
    let addresses = [
        update(first, second),
        update(second, first),
        update(stopped, first),
    ];
    for node in [first, second] {
        node.stop();
        node.start();
        source.commit();
        node.wait_stream_executed("a", &source.executed());
    }
    stopped.start();
    for node in &cluster.nodes {
        node.wait_stream_executed("a", &source.executed());
        wait_copies(node, &[&format!("a.1.{}", node.id)]);
        for command in ["members list", "members list --stream a"] {
            wait::until("the new addresses are listed", || {
                let listed = run(node, command);
                addresses
                    .iter()
                    .all(|new| listed.contains(new))
                    .then_some(())
            });
        }
    }

    let wiped = &mut cluster.nodes[2];
    wiped.stop();
    fs::remove_dir_all(wiped.data()).expect("it exists");
    wiped.start();
    wait::until("the status explains the wiped disk once", || {
        let (status, _) = wiped.command(&["status"], None);
        (status.matches("expects disk ID").count() == 1).then_some(())
    });
    run(wiped, "members rejoin");
    wiped.wait_stream_executed("a", &source.executed());
}
