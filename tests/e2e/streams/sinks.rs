//! Tests how a stream restarts and stops the workers of its sinks.

use std::fs;
use std::net::TcpListener;
use std::time::Instant;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::{self, seconds};
use serde_json::{Value, json};

use super::run;

#[test]
fn deleted_stream_closes_its_files_while_a_sink_awaits_a_response() {
    let scratch = Scratch::new("sink-deleted");
    let mut cluster = Cluster::start(&scratch, 1);
    let node = &mut cluster.nodes[0];
    let source = Server::start_version(&scratch, "source", Version::V8_0, &[]);
    source.run(&["CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)"]);
    let port = source.port();
    run(
        node,
        &format!("streams add a --host 127.0.0.1 --port {port} --user repl"),
    );
    node.wait_stream_executed("a", &source.executed());
    let webhook = TcpListener::bind("127.0.0.1:0").expect("a port");
    webhook.set_nonblocking(true).expect("a socket");
    let address = webhook.local_addr().expect("an address");
    run(
        node,
        &format!("sinks add s --stream a --url http://{address}/"),
    );
    source.run(&["INSERT INTO d.t VALUES (1)"]);
    let _unanswered = wait::until("a request arrives", || webhook.accept().ok());

    run(node, "streams remove a --yes");
    let descriptors = format!("/proc/{}/fd", node.process().id());
    wait::until("the stream's files are closed", || {
        let entries = fs::read_dir(&descriptors).ok()?.flatten();
        let mut files = entries.flat_map(|entry| fs::read_link(entry.path()));
        files
            .all(|file| !file.to_string_lossy().contains("/streams/a."))
            .then_some(())
    });
}

#[test]
fn sink_that_cannot_start_is_retried_with_a_backoff() {
    let scratch = Scratch::new("sink-backoff");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let node = &mut cluster.nodes[0];
    let ca = node.data().join("ca.pem");
    let variable = format!("SSL_CERT_FILE={}", ca.display());
    node.wrap(&["env", "-u", "SSL_CERT_DIR", &variable]);
    node.start();
    let source = node.add_scripted("a", json!({}));
    source.commit();
    let url = format!("https://127.0.0.1:{}/", node.admin());
    run(node, &format!("sinks add s --stream a --url {url}"));
    run(node, "sinks pause s --stream a");

    // Without CA certificates, no HTTPS client can be created.
    fs::write(ca, "").expect("written");
    let began = Instant::now();
    run(node, "sinks resume s --stream a");
    wait::until("it has failed four times", || {
        let response = node.request("GET", "/v1/streams/a/status", "")?;
        let status: Value = serde_json::from_str(&response.body).ok()?;
        status["sinks"][0]["report"]["errors"]
            .as_u64()
            .filter(|errors| *errors >= 4)
    });
    assert!(began.elapsed() >= seconds(3));
}
