//! Tests an archive that is too large to be listed in full for each file.

use std::fs;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::Server;
use kingbus_harness::s3::S3;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{http, wait};

use super::{done, fill, in_directory, stage, status, wait_recoverable};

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
