//! Tests that the data written by each released version opens intact and is served unchanged.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kingbus_tests::kingbus::{Cluster, Node, SECRET, SERVER_UUID};
use kingbus_tests::scratch::Scratch;
use kingbus_tests::wait::{self, seconds};
use kingbus_tests::{binlog, http, tree};
use mysql::{Conn, OptsBuilder};

#[test]
fn data_of_db0419e_opens_and_is_served_unchanged() {
    for (directories, server_id) in [(&["alone"][..], 900), (&["n1", "n2", "n3"][..], 901)] {
        let (release, scratch) = unpack("db0419e");
        let mut cluster = Cluster::prepare(&scratch, directories.len(), false);
        let uuid = format!("6b1f1d0e-0000-4000-8000-000000000{server_id}");
        for (node, directory) in cluster.nodes.iter().zip(directories) {
            adopt(node, &scratch.path().join(directory), &uuid, server_id);
        }
        start_twice(&mut cluster, &release, |node, directory| {
            binlog::fetch(node.port(), "binlog.000002", directory);
        });
    }
}

#[test]
fn data_and_archive_of_296c620_open_and_are_served_unchanged() {
    let (release, scratch) = unpack("296c620");
    let root = scratch.path().display();
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    for node in &mut cluster.nodes {
        let data = scratch.path().join(format!("n{}/data", node.id));
        adopt(
            node,
            &data,
            "e7168ce6-3680-82d5-b71f-67cba68bea62",
            2_042_995_513,
        );
        replace_in_config(node, SECRET, "secret of the cluster in /tmp/kb.p9KlNR");
        node.configure("segment_mib = 8");
        node.archive(&format!(
            "url = \"{root}/archive\"\nkey_file = \"{root}/archive.key\"\n"
        ));
    }
    start_twice(&mut cluster, &release, |node, directory| {
        // The first two files are purged, so they come from the archive.
        wait::until("the archive is listed", seconds(30), || {
            binlog::try_fetch(node.port(), "binlog.000001", directory).ok()
        });
        assert_catalog_of_296c620(node);
        assert_changes_of_296c620(node, &release);
    });
}

fn assert_catalog_of_296c620(node: &Node) {
    let status = node.status().expect("a status");
    assert_eq!(status["source"]["state"], "paused", "{status}");
    assert_eq!(status["retention_agreed"], true, "{status}");
    let consumers = status["consumers"].as_array().expect("a list");
    let cache = consumers
        .iter()
        .find(|consumer| consumer["name"] == "cache");
    assert_eq!(cache.expect("the stored consumer")["scn"], 30, "{status}");
    let account = OptsBuilder::new()
        .ip_or_hostname(Some("127.0.0.1"))
        .tcp_port(node.port())
        .prefer_socket(false)
        .user(Some("reporting"))
        .pass(Some("reporting-pw"));
    Conn::new(account).expect("the stored account logs in");
}

/// Checks the change stream, whose column names come from the stored schema history.
fn assert_changes_of_296c620(node: &Node, release: &Path) {
    for (format, file) in [
        ("", "changes.jsonl"),
        ("&format=debezium", "changes-debezium.jsonl"),
        ("&format=maxwell", "changes-maxwell.jsonl"),
    ] {
        let path = format!("/v1/changes?tables=g.t&after=earliest&until=latest{format}");
        let response = http::request(node.admin(), "GET", &path, "").expect("a response");
        let expected = fs::read_to_string(release.join(file)).expect("a file of the corpus");
        assert_eq!(changes(&response.body), changes(&expected), "{file}");
    }
}

/// Returns the lines of a change stream without its heartbeats, which depend on timing.
fn changes(stream: &str) -> Vec<&str> {
    let lines = stream.lines();
    lines.filter(|line| !line.contains("heartbeat")).collect()
}

/// Returns the release's directory in the corpus, and a temporary directory with its data.
fn unpack(commit: &str) -> (PathBuf, Scratch) {
    let release = tree::root().join("corpus/released").join(commit);
    let scratch = Scratch::new("released");
    run(
        "tar",
        &["-xzf", text(&release.join("data.tar.gz"))],
        scratch.path(),
    );
    (release, scratch)
}

/// Gives a node the data directory and identity of a released node.
fn adopt(node: &Node, data: &Path, server_uuid: &str, server_id: u32) {
    fs::rename(data, node.data()).expect("moved");
    replace_in_config(node, SERVER_UUID, server_uuid);
    replace_in_config(
        node,
        "server_id = 33070",
        &format!("server_id = {server_id}"),
    );
}

fn replace_in_config(node: &Node, from: &str, to: &str) {
    let config = fs::read_to_string(node.config()).expect("a configuration");
    fs::write(node.config(), config.replace(from, to)).expect("written");
}

/// Starts the cluster and checks the GTIDs of each node and the binlog files that `fetch` gets from
/// it. The second start reads the data as the first one left it.
fn start_twice(cluster: &mut Cluster, release: &Path, fetch: impl Fn(&Node, &Path)) {
    let executed = fs::read_to_string(release.join("executed")).expect("a GTID set");
    let sums = release.join("binlogs.sha256");
    for start in ["first", "second"] {
        cluster.start_all();
        cluster.wait_serving();
        cluster.wait_executed(executed.trim(), seconds(30));
        for node in &cluster.nodes {
            let directory = node.config().with_file_name(start);
            fetch(node, &directory);
            run("sha256sum", &["-c", text(&sums)], &directory);
            node.wait_cluster_version(3);
        }
        cluster.nodes.iter_mut().for_each(Node::stop);
    }
}

/// Runs a system command that must succeed.
fn run(program: &str, arguments: &[&str], directory: &Path) {
    let output = Command::new(program)
        .args(arguments)
        .current_dir(directory)
        .output()
        .unwrap_or_else(|e| panic!("cannot run {program}: {e}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {errors}");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}
