//! Tests switchover and automatic failover with real servers. A server takes seconds to start, so each
//! test checks many facts on one topology.

mod automatic;
mod canal;
mod checks;
mod commit_path;
mod discovery;
mod former_source;
mod group;
mod hooks;
mod impaired;
mod integrity;
mod operator_safety;
mod ordinary_servers;
pub(crate) mod randomized;
mod switchover;
mod upgrade;

use kingbus_harness::mysqld::Server;
use kingbus_harness::replica_set::{ReplicaSet, connect_as_app};
use kingbus_harness::{http, wait};
use mysql::prelude::Queryable;

const INSERT: &str = "INSERT INTO shop.writes (client, attempt) VALUES (1000, 0)";

/// Commits a row as an application, which `read_only` would prevent.
fn write(server: &Server) {
    let written = connect_as_app(server.port()).and_then(|mut conn| conn.query_drop(INSERT));
    written.unwrap_or_else(|e| panic!("port {} takes no writes: {e}", server.port()));
}

/// Waits until exactly these servers have `read_only = OFF`.
fn wait_writable(set: &ReplicaSet, wanted: &[usize]) {
    set.wait_fenced(&format!("the writable servers are {wanted:?}"), || {
        (set.writable() == wanted).then_some(())
    });
}

/// Waits until the writer check of every node answers 200 for this server, and 503 for the others.
fn wait_writer(set: &ReplicaSet, writer: Option<usize>) {
    for node in &set.cluster.nodes {
        for at in 0..set.servers.len() {
            let path = format!("/writer/{}", set.address(at));
            let wanted = if writer == Some(at) { 200 } else { 503 };
            wait::until(
                &format!("node {} answers {path} with {wanted}", node.id),
                || {
                    (http::request(node.admin(), "GET", &path, "").ok()?.code == wanted)
                        .then_some(())
                },
            );
        }
    }
}

fn general_log(server: &Server) -> String {
    let bytes = std::fs::read(server.directory().join("general.log")).expect("a general log");
    String::from_utf8_lossy(&bytes).into_owned()
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no `{part}` in: {text}");
    }
}

/// Reads a number from the environment.
pub(crate) fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| {
        text.parse().unwrap_or_else(|e| panic!("{name}: {e}"))
    })
}
