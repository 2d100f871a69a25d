//! Tests that a node whose disk was replaced can rejoin with its existing configuration.

use std::fs;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::{self, seconds};

use super::{assert_segments_intact, insert, stage};

fn replace_disk(node: &mut Node) {
    node.kill();
    fs::remove_dir_all(node.data()).expect("a data directory");
    node.start();
}

fn wait_voters(cluster: &Cluster, voters: [u64; 3]) {
    for node in &cluster.nodes {
        wait::until(&format!("{voters:?} vote"), || {
            let status = node.status()?;
            let members = status["members"].as_array()?.iter();
            let are = members.map(|member| {
                member["node"]
                    .as_u64()
                    .filter(|_| member["role"] == "voter")
            });
            are.eq(voters.map(Some)).then_some(())
        });
    }
}

#[test]
fn a_replaced_disk_rejoins_by_command_and_then_automatically() {
    let scratch = Scratch::new("rejoin");
    let (mut cluster, source) = stage(&scratch, 3, |_| {});
    let node = &mut cluster.nodes[1];
    let (text, done) = node.command(&["members", "rejoin"], None);
    assert!(
        !done && text.contains("empty data directory can rejoin"),
        "{text}"
    );

    replace_disk(node);
    let says_how = || {
        node.text("/disk/error")
            .is_some_and(|text| text.contains("kingbus members rejoin"))
    };
    wait::until("it says what to do", || says_how().then_some(()));
    wait::throughout("nobody has allowed it", seconds(7), says_how);
    let (text, done) = node.command(&["members", "rejoin"], None);
    assert!(
        done && text.contains("Node 2 has rejoined as node 1002"),
        "{text}"
    );
    wait_voters(&cluster, [1, 3, 1002]);

    let node = &mut cluster.nodes[1];
    let config = fs::read_to_string(node.config()).expect("it was written");
    fs::write(node.config(), config + "rejoin = true\n").expect("written");
    replace_disk(node);
    wait_voters(&cluster, [1, 3, 2002]);

    // Its vote counts toward quorum.
    insert(&cluster, &source, 11);
    cluster.nodes[0].kill();
    insert(&cluster, &source, 12);
    assert_segments_intact(&scratch, &source, &mut cluster);
}
