//! Tests that binlog files are archived and can be restored byte for byte.

mod files;
mod integrity;
mod large;
mod read_through;
mod services;

use std::fs;
use std::path::Path;
use std::process::Command;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::Server;
use kingbus_harness::s3::S3;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{alerts, http, wait};
use serde_json::Value;

/// Starts a cluster with this archive configuration, and its source.
fn stage(scratch: &Scratch, nodes: usize, archive: &str) -> (Cluster, Server) {
    let mut cluster = Cluster::prepare(scratch, nodes, false);
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.archive(archive));
    cluster.bootstrap();
    let source = Server::start(scratch, "source", &["--plugin-load-add=mysql_clone.so"]);
    cluster.follow(source.port(), "earliest");
    cluster.wait_source("streaming");
    source.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY AUTO_INCREMENT, b LONGBLOB)",
    ]);
    (cluster, source)
}

/// Inserts some rows on the source and rotates its binlog.
fn fill(source: &Server, rows: usize, bytes: usize) {
    for _ in 0..rows {
        let insert =
            format!("INSERT INTO shop.t (b) VALUES (RANDOM_BYTES(1000)), (REPEAT('x', {bytes}))");
        source.run(&[&insert]);
    }
    source.run(&["FLUSH BINARY LOGS"]);
}

fn archive(node: &Node, arguments: &[&str]) -> (String, bool) {
    node.command(
        &[&["archive"], arguments, &["--config", text(&node.config())]].concat(),
        None,
    )
}

/// Returns the node's response to `GET /v1/archive`, or null.
fn status(node: &Node) -> Value {
    let body = http::request(node.admin(), "GET", "/v1/archive", "").map(|response| response.body);
    serde_json::from_str(&body.unwrap_or_default()).unwrap_or_default()
}

/// Waits until the archive alone has every transaction of the source.
fn wait_recoverable(node: &Node, source: &Server) {
    let executed = source.executed();
    wait::until("everything is recoverable", || {
        (status(node)["recoverable"]["gtids"] == executed).then_some(())
    });
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path")
}

/// Returns the configuration section for an archive in a directory.
pub(crate) fn in_directory(directory: &Path) -> String {
    format!("url = \"{}\"\n", directory.display())
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn done(node: &Node, arguments: &[&str]) -> String {
    let (text, done) = node.command(arguments, None);
    assert!(done, "{arguments:?}: {text}");
    text
}

#[track_caller]
fn refused(node: &Node, arguments: &[&str], words: &str) {
    let (text, done) = node.command(arguments, None);
    assert!(!done && text.contains(words), "{arguments:?}: {text}");
}

/// Asserts that the directory contains these binlog files of the source, byte for byte.
#[track_caller]
fn assert_files(source: &Server, directory: &Path, numbers: std::ops::RangeInclusive<u32>) {
    for name in numbers.map(|number| format!("binlog.{number:06}")) {
        let own = fs::read(source.directory().join("data").join(&name)).expect("the source has it");
        assert!(fs::read(directory.join(&name)).ok() == Some(own), "{name}");
    }
}

/// Waits until all of the source's files except the last are archived, and compares their contents.
fn assert_archived(node: &Node, source: &Server, to: &Path) {
    let files: Vec<String> = source
        .rows::<(String, u64, String)>("SHOW BINARY LOGS")
        .into_iter()
        .map(|(name, _, _)| name)
        .collect();
    let (last, closed) = files.split_last().expect("there is one");
    wait::until("all closed files are archived", || {
        let (text, done) = archive(node, &["list"]);
        assert!(done, "{text}");
        let has_all = closed.iter().all(|file| text.contains(file));
        (has_all && !text.contains("(open)")).then_some(())
    });
    let directory = to.to_str().expect("a path");
    let (text, done) = archive(node, &["get", "--output-dir", directory]);
    assert!(done, "{text}");
    assert_files(source, to, 1..=closed.len() as u32);
    assert!(!to.join(last).exists());
    let (text, done) = archive(node, &["verify"]);
    assert!(done && text.contains("no problems"), "{text}");
}

#[test]
fn slow_new_leader_resumes_archiving_and_errors_are_reported() {
    let scratch = Scratch::new("archive");
    let directory = scratch.directory("archive");
    let (mut cluster, source) = stage(&scratch, 3, &in_directory(&directory));
    fill(&source, 3, 100);
    // Larger than a Raft log entry, and than a block.
    fill(&source, 5, 9_000_000);
    assert_archived(&cluster.nodes[0], &source, &scratch.directory("first"));

    let first = cluster.leader();
    cluster.nodes[first].kill();
    fill(&source, 20, 100);
    fill(&source, 0, 0);
    let leader = cluster.leader_other_than(first);
    assert_archived(
        &cluster.nodes[leader],
        &source,
        &scratch.directory("second"),
    );
    let (text, _) = cluster.nodes[leader].command(&["consumers", "list"], None);
    assert!(text.contains("archive"), "{text}");

    // The archive's file system is unmounted.
    let away = scratch.path().join("away");
    fs::rename(&directory, &away).expect("moved");
    fill(&source, 1, 100);
    let text = alerts::wait_raised(&scratch, &cluster.nodes[leader], "not-archived");
    assert!(
        text.contains("binlog.000005 has been waiting since 20") && text.contains("mount it"),
        "{text}"
    );
    let page = kingbus_harness::browser::page(
        &scratch.directory("profile"),
        cluster.nodes[leader].admin(),
        "#/binlog",
    );
    assert!(page.contains("binlog.000005, since 20"), "{page}");
    assert!(!directory.exists());
    fs::rename(&away, &directory).expect("moved");
    alerts::wait_cleared(&scratch, &cluster.nodes[leader], "not-archived", &text);
    assert_archived(&cluster.nodes[leader], &source, &scratch.directory("third"));

    // Corrupt one byte and remove one file, with no leader left to repair them.
    cluster.nodes.iter_mut().for_each(Node::kill);
    let packed = directory.join("binlog.000002.zst");
    let mut bytes = fs::read(&packed).expect("it is there");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&packed, bytes).expect("written");
    fs::remove_file(directory.join("binlog.000003.json")).expect("removed");
    let (text, done) = archive(&cluster.nodes[leader], &["verify"]);
    let names = ["Cannot read binlog.000002.zst", "Missing GTIDs"];
    assert!(
        !done && names.iter().all(|name| text.contains(name)),
        "{text}"
    );
    let empty = scratch.directory("empty").display().to_string();
    let (text, done) = archive(&cluster.nodes[leader], &["verify", "--url", &empty]);
    assert!(!done && text.contains("archive is empty"), "{text}");
    let (text, done) = archive(
        &cluster.nodes[leader],
        &["get", "none", "--output-dir", "/tmp"],
    );
    assert!(!done && text.contains("none is not archived"), "{text}");
}

#[test]
fn database_comes_back_from_a_locked_bucket_when_all_nodes_are_gone() {
    let scratch = Scratch::new("archive-s3");
    let s3 = S3::start(&scratch, "binlog");
    let section = format!(
        "url = \"s3://locked/shop\"\nendpoint = \"{}\"\n",
        s3.endpoint()
    );
    let (mut cluster, source) = stage(&scratch, 1, &section);
    fill(&source, 3, 100);
    fill(&source, 3, 9_000_000);
    wait::until("the status has the error", || {
        cluster.nodes[0]
            .status()?
            .to_string()
            .find(": The specified bucket does not exist (NoSuchBucket)")
    });
    s3.make_locked("locked");
    let files = scratch.directory("files");
    assert_archived(&cluster.nodes[0], &source, &files);
    for node in &mut cluster.nodes {
        node.kill();
    }

    // Follow the procedure in docs/guides/archive.md.
    let other = Server::start(&scratch, "other", &["--max-allowed-packet=1G"]);
    let names: Vec<String> = (1..=3).map(|n| format!("binlog.{n:06}")).collect();
    let script = scratch.path().join("all.sql");
    let written = Command::new(kingbus_harness::binaries::mysql_tool("mysqlbinlog"))
        .arg("--no-defaults")
        .args(names.iter().filter(|name| files.join(name).exists()))
        .current_dir(&files)
        .stdout(fs::File::create(&script).expect("a file"))
        .status();
    assert!(written.expect("mysqlbinlog runs").success());
    other.run_file(&script);
    let sums = "SELECT COUNT(*), SUM(CRC32(b)) FROM shop.t";
    let of = |server: &Server| server.row::<(u64, u64)>(sums).expect("a row");
    assert_eq!(of(&other), of(&source));
}

#[test]
fn bucket_of_google_is_reached_at_its_endpoint() {
    let scratch = Scratch::new("archive-google");
    let s3 = S3::start(&scratch, "binlog");
    let section = format!(
        "url = \"gs://binlog/shop\"\nendpoint = \"{}/\"\n",
        s3.unreliable().0
    );
    let (cluster, source) = stage(&scratch, 1, &section);
    fill(&source, 3, 100);
    assert_archived(&cluster.nodes[0], &source, &scratch.directory("files"));
}

#[test]
fn slow_upgraded_node_writes_nothing_to_a_new_bucket_without_a_key() {
    let scratch = Scratch::new("archive-keyless");
    let s3 = S3::start(&scratch, "binlog");
    let (mut cluster, source) = stage(&scratch, 1, "");
    let node = &mut cluster.nodes[0];
    let remove = |file: &Path, line: &str| {
        let before = fs::read_to_string(file).expect("it exists");
        assert!(before.contains(line), "{before}");
        fs::write(file, before.replace(line, "")).expect("written");
    };
    node.stop();
    remove(&node.data().join("node.toml"), "requires_protection = true");
    let section = format!(
        "url = \"s3://binlog/shop\"\nendpoint = \"{}\"\n",
        s3.endpoint()
    );
    node.archive(&section);
    remove(&node.config(), "encrypt = false");
    node.start();
    fill(&source, 3, 100);
    node.wait_output(&["status"], "Nothing is archived");
    node.stop();
    node.archive(&section);
    node.start();
    assert_archived(node, &source, &scratch.directory("files"));
}
