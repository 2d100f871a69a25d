//! Tests the harness itself against real MySQL servers only, so that other tests can rely on it.

use std::time::Duration;

use kingbus_harness::check::{assert_same_data, connected_port, follow, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Server;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4, V9_7};
use kingbus_harness::proxy::{Mode, Proxy};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::seconds;
use kingbus_harness::{binlog, load, wait};

#[test]
fn slow_replica_behind_a_proxy_stops_and_resumes() {
    let scratch = Scratch::new("harness");
    let source = Server::start(&scratch, "source", &[]);
    let replica = Server::start(&scratch, "replica", &[]);
    let proxy = Proxy::start(source.port());
    let second = Proxy::start(source.port());
    follow(&replica, &[proxy.port(), second.port()]);
    load::prepare(&source);
    let load = load::Load::start(&source, 1, 2, Duration::ZERO);
    std::thread::sleep(Duration::from_millis(300));
    wait_same_executed(&source, &replica);
    proxy.set(Mode::Closed);
    let mut rows = load.stop();
    let moved = || connected_port(&replica).filter(|&port| port == second.port());
    wait::until("the replica moved to the second address", moved);
    second.set(Mode::Closed);
    source.run(&["INSERT INTO load_.rows_ VALUES (9, 9, 'while nothing passes')"]);
    std::thread::sleep(seconds(5));
    assert_ne!(source.executed(), replica.executed());
    second.set(Mode::Pass);
    wait_same_executed(&source, &replica);
    assert_same_data(&source, &replica);
    rows.insert((9, 9));
    assert_eq!(load::rows(&replica), rows);

    let (one, two) = (scratch.directory("one"), scratch.directory("two"));
    binlog::fetch(source.port(), "binlog.000001", &one);
    binlog::fetch(second.port(), "binlog.000001", &two);
    assert_eq!(binlog::assert_same(&one, &two), rows.len() as u64 + 2);
}

#[test]
fn a_server_runs_its_assigned_version_and_keeps_persisted_variables() {
    // `SET PERSIST` needs 8.0.
    let versions = Versions::all(V8_0).source_min(V8_0);
    let scratch = Scratch::new("persist");
    let mut server = versions.start_source(&scratch, &[]);
    let reported: String = server.row("SELECT @@version").expect("a version");
    assert!(
        reported.starts_with(&versions.source().to_string()),
        "{reported}"
    );
    server.run(&["SET PERSIST super_read_only = ON"]);
    server.stop();
    server.resume();
    assert_eq!(server.row("SELECT @@super_read_only"), Some(1));
}

#[test]
fn a_replica_is_never_older_than_its_source_or_its_minimum() {
    let versions = Versions::new(V5_7, V8_4).replica_min(V8_0);
    assert_eq!(versions.resolve(None), [V5_7, V5_7, V8_4]);
    assert_eq!(versions.resolve(Some(V5_7)), [V5_7, V5_7, V8_0]);
    assert_eq!(versions.resolve(Some(V9_7)), [V9_7; 3]);
    assert_eq!(versions.source_min(V8_4).resolve(Some(V8_0)), [V8_4; 3]);
    assert_eq!(
        versions.with_candidate(V9_7).resolve(None),
        [V5_7, V9_7, V9_7]
    );
}
