//! Tests that nothing crosses from one stream to another, and that one stream's trouble stays its own.

use std::fs;

use kingbus_api::streams::Overview;
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::{self, seconds};
use kingbus_harness::{browser, http, ports};
use mysql::prelude::Queryable;
use serde_json::json;

use super::{configure, log_in, log_in_with, refused, run, seen_by, wait_copies};

fn has_alert(all: &Overview, name: &str, stream: &str) -> bool {
    all.alerts
        .iter()
        .any(|one| one.alert.name == name && one.streams == [stream])
}

#[test]
fn next_request_knows_which_stream_has_a_source() {
    let scratch = Scratch::new("streams-source-owner");
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    cluster.bootstrap();
    let node = &cluster.nodes[0];
    run(node, "streams add a");
    run(node, "streams add b");
    let source = json!({"host": "127.0.0.1", "port": ports::free(), "user": "u", "password": "p"});
    let set = |name: &str| {
        let path = format!("/v1/streams/{name}/unversioned/source?force=true");
        node.call("PUT", &path, &source.to_string())
    };
    for [owner, other] in [["a", "b"], ["b", "a"]] {
        assert_eq!(set(owner).code, 200);
        assert!(set(other).body.contains("already the source"));
        run(node, &format!("source unset --stream {owner}"));
    }
}

#[test]
fn no_byte_account_or_token_crosses_streams() {
    let scratch = Scratch::new("streams-access");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let node = &mut cluster.nodes[0];
    configure(
        node,
        "[admin]",
        "token = 'admin'\nreaders = [{ name = 'r', token = 'r', tables = '*.*', stream = 'a' }]",
    );
    node.token = Some("admin".to_owned());
    node.start();
    let own_ports = [ports::free(), ports::free()];
    let sources = [0, 1].map(|n| node.add_scripted(["a", "b"][n], json!({ "port": own_ports[n] })));
    for source in &sources {
        source.write(500);
        source.commit();
    }
    node.wait_streams();
    let [a, b] = sources.each_ref().map(|source| source.executed());

    // Both logs have the same layout, so a cache that ignored the stream would mix them up.
    let mut dumps = [0, 0, 0, 0, 1, 1, 1, 1]
        .into_iter()
        .zip(1..)
        .map(|(n, id)| (n, Dump::start(own_ports[n], id, "")))
        .collect::<Vec<_>>();
    for (n, dump) in &mut dumps {
        let uuid = &[&a, &b][*n][..36];
        (1..=501).for_each(|gno| assert_eq!(dump.read_gtid().to_string(), format!("{uuid}:{gno}")));
    }

    let user = json!({ "name": "only_a", "password": "repl" }).to_string();
    assert_eq!(
        node.request("POST", "/v1/streams/a/users", &user)
            .expect("a response")
            .code,
        200
    );
    assert_eq!(
        [
            seen_by(node.port(), "only_a@a"),
            seen_by(node.port(), "repl@b")
        ],
        [&*a, &b]
    );
    for (port, user) in [
        (node.port(), "only_a@b"),
        (node.port(), "repl@nowhere"),
        (own_ports[1], "repl@a"),
        (own_ports[1], "only_a"),
    ] {
        assert!(
            seen_by(port, user).contains(&format!("1045 (28000): Access denied for user '{user}'"))
        );
    }
    // Servers store it, so it must never change.
    let of_a = "1906d5976b49f0df31cb90bde8859f54";
    let is_accepted = |user| log_in_with(node.port(), user, of_a).is_ok();
    assert_eq!(["repl@a", "repl@b"].map(is_accepted), [true, false]);
    assert!(seen_by(node.port(), "repl").contains("USER@STREAM"));
    let [mut in_a, mut in_b] =
        ["repl@a", "repl@b"].map(|user| log_in(node.port(), user).expect("a login"));
    assert!(
        in_a.query_drop(format!("KILL {}", in_b.connection_id()))
            .is_err()
    );
    for (prefix, code) in [("/v1/streams/a", 200), ("/v1/streams/b", 403), ("/v1", 403)] {
        let request = format!("GET {prefix}/changes?after=latest&until=latest");
        assert_eq!(
            http::request_with(node.admin(), &request, &["Authorization: Bearer r"], "")
                .expect("a response")
                .code,
            code
        );
    }

    let metrics = node
        .request("GET", "/metrics", "")
        .expect("a response")
        .body;
    assert!(
        metrics.contains("kingbus_transactions_total{stream=\"b\"} 501\n")
            && !metrics.contains("\nkingbus_serving 0"),
        "{metrics}"
    );
    assert!(
        metrics.contains("index_bytes{stream=\"b\"} ")
            && !metrics.contains("index_bytes{stream=\"b\"} 0")
    );
    run(node, "health");
    refused(node, "health --stream default", "not serving");

    let taken = format!("--port {} --user any", sources[0].settings()["port"]);
    refused(
        node,
        &format!("source set --stream b --host 127.0.0.1 {taken}"),
        "source of stream 'a'",
    );
    refused(
        node,
        &format!("streams add c --host 127.0.0.1 {taken}"),
        "source of stream 'a'",
    );
    refused(
        node,
        &format!("streams add c --host localhost {taken}"),
        "was not created",
    );
    run(
        node,
        &format!("streams add c --wait=false --host localhost {taken}"),
    );
    node.wait_output(&["status", "--stream", "c"], "source of stream 'a'");
    node.wait_output(&["users", "list"], "without --stream");
    refused(node, "streams add a", "already exists");
    refused(node, "streams add ../a", "not a valid stream name");
    refused(node, "status --stream d", "no stream 'd'");
    refused(node, "streams remove b", "will block");

    configure(node, "[replicas]", "all_streams = false");
    node.reload();
    wait::until("the account is confined", || {
        seen_by(node.port(), "repl@a")
            .contains("1045")
            .then_some(())
    });
    run(node, "streams remove b --yes");
    refused(node, "streams add b", "its replicas would apply");
    let file = scratch.path().join("settings.toml");
    std::fs::write(&file, "[streams.b]\ncopies = 1\n").expect("written");
    let apply = format!("settings apply {} --yes", file.display());
    refused(node, &apply, "its replicas would apply");
    let take_port = format!("streams set a --listen-port {}", own_ports[1]);
    refused(node, &take_port, "belonged to the stream 'b'");
    run(node, &format!("{take_port} --allow-old-replicas"));
    run(node, "streams add b --allow-old-replicas");
    wait_copies(node, &["a.1.1", "b.5.1", "c.4.1"]);
    node.wait_stream_executed("b", "");
    assert!(in_b.ping().is_err() && in_a.ping().is_ok());
}

#[test]
fn quota_and_corruption_stop_only_their_own_stream() {
    let scratch = Scratch::new("streams-faults");
    let mut cluster = Cluster::start(&scratch, 1);
    let node = &mut cluster.nodes[0];
    let (a, b) = (
        node.add_scripted("a", json!({ "quota_bytes": 1_000_000 })),
        node.add_scripted("b", json!({})),
    );
    a.write(300);
    node.wait_overview("the quota is reached", |all| {
        has_alert(all, "over-quota", "a")
    });
    a.write(1);
    b.commit();
    assert!(!a.is_acknowledged(seconds(1)));
    run(node, "streams set a --quota unlimited");
    a.commit();

    node.stop();
    run(
        node,
        &format!(
            "verify --offline --stream a --config {}",
            node.config().display()
        ),
    );
    let (data, segment) = (node.data(), "log/0000000000000001.seg");
    for victim in [data.clone(), data.join("streams/a.1.1")] {
        fs::copy(
            data.join("streams/b.2.1").join(segment),
            victim.join(segment),
        )
        .expect("a segment");
    }
    node.start();
    node.wait_overview("both failures are reported", |all| {
        has_alert(all, "stream-failed", "a") && has_alert(all, "disk-damaged", "default")
    });
    b.commit();
    assert!(seen_by(node.port(), "repl@a").contains("has failed on node 1"));

    // The registry outlives the default stream's log.
    node.stop();
    ["log", "index"]
        .iter()
        .for_each(|name| fs::remove_dir_all(data.join(name)).expect("it exists"));
    node.start();
    run(node, "streams remove a --yes");
    wait_copies(node, &["b.2.1"]);
    b.commit();
}

#[test]
fn web_ui_starts_with_the_overview() {
    let scratch = Scratch::new("streams-ui");
    let cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    run(node, "streams add a");
    run(node, "streams add b");
    browser::play("streams", node.admin(), &json!({}));
}
