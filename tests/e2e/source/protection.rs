//! Tests that the source's password and its encrypted binlog stay protected.

use std::fs;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;

fn wait_error(node: &Node, part: &str) -> String {
    wait::until(part, || {
        node.text("/source/error")
            .filter(|text| text.contains(part))
    })
}

fn wait_alert(node: &Node, name: &str, is_raised: bool) {
    wait::until(name, || {
        let has = node.alerts()?.iter().any(|alert| alert.0 == name);
        (has == is_raised).then_some(())
    });
}

#[test]
fn password_is_withheld_from_another_ca_until_that_is_accepted() {
    let scratch = Scratch::new("other-ca");
    let mut source = Server::start_version(&scratch, "source", Version::V8_4, &[]);
    let mut cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    cluster.wait_source("streaming");

    // The server generates a new CA at its next start.
    source.stop();
    let files = fs::read_dir(source.directory().join("data")).expect("it has data");
    for file in files.map(|entry| entry.expect("an entry").path()) {
        if file.extension().is_some_and(|extension| extension == "pem") {
            fs::remove_file(file).expect("removed");
        }
    }
    source.resume();
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    let node = &cluster.nodes[0];
    let error = wait_error(node, "the password was not sent");
    wait_alert(node, "server-unverified", true);

    let (_, advice) = error.split_once("`kingbus ").expect("a command");
    let command: Vec<&str> = advice.trim_end_matches('`').split(' ').collect();
    node.succeeds(&command);
    cluster.wait_source("streaming");
    wait_alert(node, "server-unverified", false);
}

#[test]
fn slow_encrypted_binlog_needs_an_encrypted_disk() {
    let scratch = Scratch::new("encrypted-binlog");
    let keyring = format!("--keyring-file-data={}/keyring", scratch.path().display());
    let flags = [
        "--early-plugin-load=keyring_file.so",
        &keyring,
        "--binlog-encryption=ON",
    ];
    let source = Server::start_version(&scratch, "source", Version::V8_0, &flags);
    let mut cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    wait_error(&cluster.nodes[0], "disk_encrypted");

    // It is also refused in place of a source without encryption.
    let mut plain = Server::start_version(&scratch, "plain", Version::V8_0, &[]);
    cluster.follow(plain.port(), "earliest");
    wait::until("a binlog file", || cluster.nodes[0].text("/first_file"));
    plain.stop();
    wait_error(&cluster.nodes[0], &plain.port().to_string());
    cluster.follow(source.port(), "earliest");
    wait_error(&cluster.nodes[0], "disk_encrypted");
    let without = fs::read_to_string(cluster.nodes[0].config()).expect("a configuration");

    cluster.nodes[0].configure("disk_encrypted = true");
    cluster.nodes[0].reload();
    source.run(&["CREATE DATABASE first"]);
    cluster.wait_executed(&source.executed());

    // A running stream is not stopped.
    cluster.nodes[0].stop();
    fs::write(cluster.nodes[0].config(), without).expect("written");
    cluster.nodes[0].start();
    source.run(&["CREATE DATABASE second_"]);
    cluster.wait_executed(&source.executed());
    wait_alert(&cluster.nodes[0], "insecure-config", true);
}
