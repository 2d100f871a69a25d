//! Tests that a node whose disk was replaced can rejoin with its existing configuration.

use std::fs;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::scripted_source::ScriptedSource;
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

#[test]
fn rejoining_node_is_reported_as_catching_up() {
    let scratch = Scratch::new("rejoin-slowly");
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    for node in &cluster.nodes {
        node.configure("join_bytes_per_second = \"1MiB\"");
    }
    cluster.start_all();
    let source = ScriptedSource::start();
    cluster.put_source(&source.settings());
    // The catch-up takes a minute, because a lag of more than 1,000 entries is throttled.
    source.write(15_000);
    for _ in 0..1_100 {
        source.commit();
    }

    replace_disk(&mut cluster.nodes[1]);
    cluster.nodes[1].eventually(&["members", "rejoin"]);
    let is_catching_up = |node: &Node| {
        let alerts = node.alerts()?;
        let is_named = alerts.contains(&("not-serving".to_owned(), Some(1002)));
        let mut names = alerts.iter().map(|(name, _)| name);
        let is_missed = names.any(|name| name == "node-unreachable" || name == "not-a-member");
        (is_named && !is_missed).then_some(())
    };
    for node in &cluster.nodes {
        wait::until("only its catch-up is reported", || is_catching_up(node));
    }
    let log = cluster.nodes[1].log();
    assert!(!log.contains("cannot reach node 2 "), "{log}");
}
