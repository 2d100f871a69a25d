//! Tests an archive that is too large to be listed in full for each file.

use std::fs;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::Server;
use kingbus_harness::s3::S3;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binlog, http, wait};
use serde_json::Value;

use super::read_through::{ask, changes};
use super::{archive, assert_files, done, fill, in_directory, stage, status, wait_recoverable};

/// Names objects that count towards the size, but belong to no file.
fn ballast(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|n| format!("other.{n}.zst"))
}

/// Archives some files, and waits until all nodes know them.
fn rotate(cluster: &Cluster, source: &Server, count: usize) {
    for _ in 0..count {
        fill(source, 1, 100);
    }
    let closed = source.rows::<mysql::Row>("SHOW BINARY LOGS").len() - 1;
    for node in &cluster.nodes {
        wait_recoverable(node, source);
        wait::until("the node knows all files", || {
            let status = status(node);
            (status["files"] == closed && status["waiting"] == 0).then_some(())
        });
    }
}

#[test]
fn new_files_are_found_without_listing_the_old_ones() {
    let scratch = Scratch::new("archive-large");
    let directory = scratch.directory("archive");
    // Full listings are then ten minutes apart.
    for name in ballast(60_000) {
        fs::write(directory.join(name), "").expect("written");
    }
    let (cluster, source) = stage(&scratch, 3, &in_directory(&directory));
    // A listing of the newest files has a prefix that the second one lacks.
    rotate(&cluster, &source, 11);
    let lost = directory.join("binlog.000002.zst");
    fs::remove_file(&lost).expect("removed");
    rotate(&cluster, &source, 2);
    assert!(!lost.exists(), "the leader has listed everything");

    let leader = &cluster.nodes[cluster.leader()];
    assert_eq!(leader.call("GET", "/v1/archive/files", "").code, 200);
    wait::until("the file is repaired", || lost.exists().then_some(()));
    rotate(&cluster, &source, 1);
    wait::until("the parts of closed files are deleted", || {
        let mut names = fs::read_dir(&directory).expect("listed").flatten();
        (!names.any(|entry| entry.file_name().to_string_lossy().contains(".part"))).then_some(())
    });
}

#[test]
fn slow_bucket_is_listed_in_pages_and_by_prefix() {
    let scratch = Scratch::new("archive-large-s3");
    let s3 = S3::start(&scratch, "binlog");
    for name in ballast(2_100) {
        let put = http::request(s3.port(), "PUT", &format!("/binlog/shop/{name}"), "");
        assert_eq!(put.expect("an answer").code, 200);
    }
    let section = format!(
        "url = \"s3://binlog/shop\"\nendpoint = \"{}\"\n",
        s3.endpoint()
    );
    let (cluster, source) = stage(&scratch, 3, &section);
    rotate(&cluster, &source, 3);
    done(
        &cluster.nodes[0],
        &["purge", "--before", "binlog.000003", "--yes"],
    );
    rotate(&cluster, &source, 2);
    for node in &cluster.nodes {
        let newest = node.call("GET", "/v1/archive/files?newest=1", "").body;
        assert!(
            newest.contains("binlog.000005") && !newest.contains("binlog.000004"),
            "{newest}"
        );
        assert_eq!(status(node)["flaws"], serde_json::json!([]));
    }
}

#[test]
fn slow_summarized_files_are_served_without_their_manifests() {
    let scratch = Scratch::new("archive-summary");
    let directory = scratch.directory("archive");
    let source = Server::start(&scratch, "source", &[]);
    source.run(&[
        "RESET BINARY LOGS AND GTIDS TO 895",
        "GRANT REFERENCES ON *.* TO repl",
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY AUTO_INCREMENT, b LONGBLOB)",
    ]);
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    cluster.nodes[0].archive(&in_directory(&directory));
    cluster.bootstrap();
    cluster.follow(source.port(), "earliest");
    for _ in 0..4 {
        rotate(&cluster, &source, 27);
    }
    let summary = |suffix: &str| {
        let entries = fs::read_dir(&directory).expect("listed").flatten();
        let mut paths = entries.map(|entry| entry.path());
        paths.find(|path| path.extension().is_some_and(|own| own == suffix))
    };
    wait::until("the files are summarized", || summary("summary"));

    let node = &cluster.nodes[0];
    let files: Value =
        serde_json::from_str(&node.call("GET", "/v1/archive/files", "").body).expect("JSON");
    let time = files[50]["last_commit"].as_str().expect("a time");
    let gtid = format!("{}:40", source.uuid());
    let answers = |node: &Node| {
        let tables = node.call("GET", "/v1/schema?scn=60", "").body;
        assert!(tables.contains("\"table\":\"t\""), "{tables}");
        let positions = [&gtid, "scn:60", time, "binlog.000950:4", "earliest"];
        let found = positions.map(|position| done(node, &["find", position]));
        let queries = [
            "SHOW BINLOG EVENTS IN 'binlog.000920'",
            "SHOW BINARY LOGS",
            "SELECT @@gtid_purged",
        ];
        let listed = ["", "?newest=7"].map(|query| {
            node.call("GET", &format!("/v1/archive/files{query}"), "")
                .body
        });
        let status = ["files", "bytes", "first_file", "recoverable", "flaws"]
            .map(|key| status(node)[key].clone());
        (
            found,
            changes(node, "90"),
            queries.map(|query| ask(node, query)),
            listed,
            status,
        )
    };
    let before = answers(node);
    cluster.purge("binlog.001001");
    cluster.nodes[0].stop();

    // No listing can show this.
    let manifest = directory.join("binlog.000950.json");
    let (text, state) = (
        fs::read(&manifest).expect("read"),
        fs::metadata(&manifest).expect("found"),
    );
    let replace = |text: &[u8]| {
        fs::write(&manifest, text).expect("written");
        let file = fs::File::open(&manifest).expect("opened");
        file.set_modified(state.modified().expect("a time"))
            .expect("it is ours");
    };
    replace(&vec![b' '; text.len()]);
    cluster.nodes[0].start();
    let node = &cluster.nodes[0];
    wait_recoverable(node, &source);
    assert_eq!(answers(node), before);
    for way in ["GTIDS", "NON-GTIDS"] {
        let (to, option) = (
            scratch.directory(way),
            format!("--read-from-remote-source=BINLOG-DUMP-{way}"),
        );
        assert_eq!(
            binlog::try_fetch_with(node.port(), "binlog.000895", &to, &[&option]),
            Ok(())
        );
        assert_files(&source, &to, 895..=1002);
    }
    assert!(!archive(node, &["verify"]).1);

    replace(&text);
    fs::write(summary("manifests").expect("written"), "corrupt").expect("written");
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    let node = &cluster.nodes[0];
    wait_recoverable(node, &source);
    assert_eq!(answers(node), before);

    fs::remove_file(directory.join("binlog.000930.zst")).expect("removed");
    let (output, _) = node.command(&["doctor"], None);
    assert!(output.contains("binlog.000930.zst is missing"), "{output}");
    fill(&source, 1, 100);
    wait::until("the summary is deleted", || {
        summary("summary").is_none().then_some(())
    });
}
