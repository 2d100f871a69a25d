//! Tests precedence between the source in a node's configuration file and the one set through the
//! admin API, and chaining of clusters.

use std::fs;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V5_7, V8_4};
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::scratch::Scratch;
use serde_json::json;

/// Writes this source and password to the node's configuration file.
fn configure_in_file(node: &Node, source: &Server, password: &str) {
    let text = fs::read_to_string(node.config()).expect("a configuration");
    let before = text.split("[source]").next().expect("what is before it");
    let port = source.port();
    let text = format!(
        "{before}[source]\nhost = \"127.0.0.1:{port}\"\nuser = \"{REPL}\"\npassword = \"{password}\"\n"
    );
    fs::write(node.config(), text).expect("written");
}

fn change_password(source: &Server, password: &str) {
    source.run(&[
        "SET sql_log_bin = 0",
        &format!("ALTER USER {REPL}@'%' IDENTIFIED BY '{password}'"),
    ]);
}

#[test]
fn password_changed_in_the_file_takes_effect_and_an_unchanged_file_does_not() {
    let versions = Versions::all(V8_4);
    let scratch = Scratch::new("own-source");
    let source = versions.start_source(&scratch, &[]);
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    for node in &cluster.nodes {
        configure_in_file(node, &source, REPL);
    }
    cluster.bootstrap();
    cluster.wait_source("streaming");

    // Changing the file on one node is enough, whichever node is the leader.
    change_password(&source, "second");
    cluster.nodes[1].stop();
    configure_in_file(&cluster.nodes[1], &source, "second");
    cluster.nodes[1].start();
    source.run(&["CREATE DATABASE second_"]);
    cluster.wait_source("streaming");
    cluster.wait_executed(&source.executed());

    let follower = &cluster.nodes[(cluster.leader() + 1) % 3];
    let (text, _) = follower.command(&["source", "set", "--force"], Some("wrong"));
    assert!(text.contains("1045") && text.contains("warning:"), "{text}");
    let (text, _) = follower.command(&["source", "show"], None);
    assert!(text.contains("ssl_mode: preferred"), "{text}");

    // Set through the admin API, leaving the files unchanged.
    change_password(&source, "third");
    cluster.put_source(&json!({
        "host": "127.0.0.1", "port": source.port(), "user": REPL, "password": "third"
    }));
    for node in 0..cluster.nodes.len() {
        cluster.nodes[node].stop();
        cluster.nodes[node].start();
        cluster.wait_serving();
    }
    source.run(&["CREATE DATABASE third_"]);
    cluster.wait_source("streaming");
    cluster.wait_executed(&source.executed());
}

#[test]
fn one_cluster_replicates_from_another_through_restarts() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("behind");
    let source = versions.start_source(&scratch, &[]);
    let mut first = Cluster::start(&scratch, 1);
    first.follow(source.port(), "earliest");
    let nearby = Scratch::new("behind-it");
    let mut second = Cluster::prepare(&nearby, 1, false);
    let text = fs::read_to_string(second.nodes[0].config()).expect("a configuration");
    let (before, after) = text.split_once("[identity]").expect("an identity");
    let rest = after.lines().skip(3).collect::<Vec<_>>().join("\n");
    fs::write(second.nodes[0].config(), format!("{before}{rest}")).expect("written");
    second.start_all();
    second.follow(first.nodes[0].port(), "earliest");
    for number in 0..3 {
        source.run(&[
            &format!("CREATE DATABASE d{number}"),
            "FLUSH BINARY LOGS",
            &format!("CREATE DATABASE e{number}"),
        ]);
        second.wait_executed(&source.executed());
        let restarts = if number == 0 { &mut second } else { &mut first };
        restarts.nodes[0].kill();
        restarts.nodes[0].start();
    }
    second.wait_source("streaming");
    second.wait_executed(&source.executed());
}
