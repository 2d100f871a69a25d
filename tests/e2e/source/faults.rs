//! Tests a source that is down, rejects the connection or has purged required binlog: the error is
//! reported clearly, nothing is skipped, and replication resumes automatically where possible.

use std::time::Duration;

use kingbus_harness::check::{assert_same_data, assert_same_events, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::load;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4};
use kingbus_harness::proxy::{Mode, Proxy};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::wait::{self, seconds};
use serde_json::json;

/// Duration of a source outage.
const OUTAGE: Duration = Duration::from_secs(60);

/// Returns the source error that the leader reports.
fn source_error(cluster: &Cluster) -> String {
    cluster
        .leader_node()
        .text("/source/error")
        .unwrap_or_default()
}

/// Waits until `word` appears in the leader's source error and in its server log.
fn wait_error(cluster: &Cluster, word: &str) -> String {
    let error = wait::until(&format!("the status names {word}"), || {
        let error = source_error(cluster);
        error.contains(word).then_some(error)
    });
    wait::until(&format!("the log names {word}"), || {
        cluster.leader_node().log().contains(word).then_some(())
    });
    error
}

#[test]
fn slow_replication_resumes_after_a_source_restart_or_outage() {
    let versions = Versions::new(V8_0, V8_4);
    let scratch = Scratch::new("away");
    let cluster = Cluster::start(&scratch, 3);
    let source = versions.start_source(&scratch, &[]);
    let proxy = Proxy::start(source.port());
    let mut stage =
        Topology::with_replica(scratch, cluster, source, proxy.port(), versions.replica());
    load::prepare(&stage.source);

    for number in 0..2 {
        let load = load::Load::start(&stage.source, 10 + number, 2, Duration::from_millis(1));
        std::thread::sleep(Duration::from_millis(500));
        if number == 0 {
            stage.source.stop()
        } else {
            stage.source.kill()
        }
        load.stop();
        wait_error(&stage.cluster, "127.0.0.1");
        stage.source.resume();
        wait_same_executed(&stage.source, &stage.replica);
    }

    proxy.set(Mode::Closed);
    let start = std::time::Instant::now();
    stage
        .source
        .run(&["INSERT INTO load_.rows_ VALUES (1, 1, 'while away')"]);
    let before = stage.replica.executed();
    wait_error(&stage.cluster, &proxy.port().to_string());
    while start.elapsed() < OUTAGE {
        // The nodes keep serving the binlog that they have.
        assert!(stage.cluster.nodes.iter().all(|node| node.serves()));
        assert_eq!(stage.replica.executed(), before);
        std::thread::sleep(seconds(2));
    }
    proxy.set(Mode::Pass);
    wait_same_executed(&stage.source, &stage.replica);
    stage.cluster.wait_source("streaming");
    assert_eq!(source_error(&stage.cluster), "");
    assert_same_data(&stage.source, &stage.replica);
    assert_same_events(&stage.scratch, &stage.source, &stage.cluster);
}

#[test]
fn a_wrong_password_and_gtid_mode_off_are_reported_and_clear_when_fixed() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("refused");
    let flags = ["--gtid-mode=OFF", "--enforce-gtid-consistency=ON"];
    let source = versions.start_source(&scratch, &flags);
    let cluster = Cluster::start(&scratch, 1);
    let port = source.port();
    let definition = |password: &str| {
        let user = "repl";
        json!({"host": "127.0.0.1", "port": port, "user": user, "password": password})
    };
    cluster.put_source(&definition("wrong-8ab31"));
    let error = wait_error(&cluster, "1045");
    assert!(
        error.contains("Access denied") && error.contains("repl"),
        "{error}"
    );
    assert!(!error.contains("wrong-8ab31") && !cluster.nodes[0].log().contains("wrong-8ab31"));

    cluster.put_source(&definition("repl"));
    let error = wait_error(&cluster, "gtid_mode");
    assert!(error.contains("ON"), "no remedy: {error}");
    assert_eq!(cluster.nodes[0].text("/executed"), Some(String::new()));

    for mode in ["OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"] {
        source.run(&[&format!("SET GLOBAL gtid_mode = {mode}")]);
    }
    source.run(&["CREATE DATABASE now_with_gtids"]);
    cluster.wait_executed(&source.executed());
    cluster.wait_source("streaming");
    assert_eq!(source_error(&cluster), "");
}

#[test]
fn a_source_that_purged_what_is_needed_is_refused_and_nothing_is_skipped() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("purged");
    let cluster = Cluster::start(&scratch, 1);
    let source = versions.start_source(&scratch, &[]);
    let proxy = Proxy::start(source.port());
    let stage = Topology::with(scratch, cluster, source, proxy.port());
    stage.source.run(&["CREATE DATABASE before_the_gap"]);
    wait_same_executed(&stage.source, &stage.replica);
    let before = stage.source.executed();

    proxy.set(Mode::Closed);
    stage
        .source
        .run(&["CREATE DATABASE in_the_gap", "FLUSH BINARY LOGS"]);
    stage
        .source
        .run(&["CREATE DATABASE after_the_gap", "FLUSH BINARY LOGS"]);
    stage.source.purge(&stage.source.newest_binlog());
    proxy.set(Mode::Pass);

    let error = wait_error(&stage.cluster, "purged");
    let uuid = stage.source.uuid();
    assert!(
        error.contains(&format!("{uuid}:2-3")),
        "the missing set is not named: {error}"
    );
    wait::throughout("nothing is invented", seconds(5), || {
        stage.cluster.nodes[0].text("/executed").as_deref() == Some(&before)
    });
    assert_eq!(stage.replica.executed(), before);
}
