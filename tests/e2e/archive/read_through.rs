//! Tests that binlog held only in the archive is served as if it were on the nodes.

use std::fs::{self, File};
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use kingbus_harness::binlog;
use kingbus_harness::check::{assert_same_data, follow, replica_status, wait_same_executed};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::s3::S3;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::{self, seconds};
use mysql::prelude::Queryable;

use super::{assert_files, done, fill, in_directory, refused, stage, text};

/// Runs a query on a node and returns the first column.
pub(super) fn ask(node: &Node, query: &str) -> Vec<String> {
    let url = format!(
        "mysql://{REPL}:{REPL}@127.0.0.1:{}?prefer_socket=false",
        node.port()
    );
    let mut client = mysql::Conn::new(url.as_str()).expect("a connection");
    client
        .query_map(query, |row: mysql::Row| row.get(0).expect("a column"))
        .expect(query)
}

pub(super) fn changes(node: &Node, after: &str) -> Vec<String> {
    let lines = done(
        node,
        &[
            "changes", "--after", after, "--until", "latest", "--tables", "shop.t",
        ],
    );
    lines
        .lines()
        .filter(|line| !line.contains("heartbeat"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn slow_clients_read_through_a_failing_encrypted_bucket_and_a_new_cluster_imports_it() {
    let scratch = Scratch::new("one-log");
    let s3 = S3::start(&scratch, "binlog");
    let ((endpoint, is_down), key) = (s3.unreliable(), scratch.path().join("key"));
    fs::write(&key, "c3".repeat(32)).expect("written");
    let place = format!("url = \"s3://binlog/shop\"\nendpoint = \"{endpoint}\"\n");
    let section = format!("{place}key_file = \"{}\"\n", key.display());
    let (mut cluster, source) = stage(&scratch, 3, &section);
    fill(&source, 5, 100);
    // Needs more than one part of a multipart upload, even when compressed.
    source.run(&[
        "SET cte_max_recursion_depth = 10000",
        "CREATE TABLE shop.noise (id INT PRIMARY KEY, b BLOB)",
        "INSERT INTO shop.noise \
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 9000) \
         SELECT i, RANDOM_BYTES(1024) FROM n",
        "SET GLOBAL binlog_checksum = NONE",
    ]);
    fill(&source, 2, 100);
    source.run(&["SET GLOBAL binlog_checksum = CRC32"]);
    fill(&source, 2, 100);
    cluster.wait_executed(&source.executed());
    let node = &cluster.nodes[(cluster.leader() + 1) % 3];
    let gtid = format!("{}:4", source.uuid());
    let answers = || {
        let found = [gtid.as_str(), "scn:11", "2020-01-01"].map(|what| done(node, &["find", what]));
        let rows = ["earliest", "4"].map(|after| changes(node, after));
        let queries = [
            "SHOW BINLOG EVENTS IN 'binlog.000003'",
            "SHOW BINARY LOGS",
            "SELECT @@gtid_purged",
        ];
        (found, rows, queries.map(|query| ask(node, query)))
    };
    let before = answers();
    cluster.purge("binlog.000005");
    assert_eq!(answers(), before);
    for way in ["GTIDS", "NON-GTIDS"] {
        let (directory, option) = (
            scratch.directory(way),
            format!("--read-from-remote-source=BINLOG-DUMP-{way}"),
        );
        assert_eq!(
            binlog::try_fetch_with(node.port(), "binlog.000001", &directory, &[&option]),
            Ok(())
        );
        assert_files(&source, &directory, 1..=5);
    }

    // While the bucket is unavailable, a replica retries instead of stopping.
    is_down.store(true, Ordering::SeqCst);
    let replica = Server::start(&scratch, "replica", &[]);
    follow(&replica, &[node.port()]);
    wait::until("the replica reconnects", || {
        (node
            .log()
            .matches(&format!("(server ID {})", replica.port()))
            .count()
            > 1)
        .then_some(())
    });
    is_down.store(false, Ordering::SeqCst);
    wait_same_executed(&source, &replica);
    assert_same_data(&source, &replica);

    // All nodes are lost. Recover as described in docs/guides/archive.md.
    cluster.purge("binlog.000006");
    cluster.nodes.iter_mut().for_each(Node::kill);
    let elsewhere = Scratch::new("one-log-anew");
    let mut imported = Cluster::prepare(&elsewhere, 1, false);
    let config = imported.nodes[0].config();
    let import = ["import", "--archive", "--config", text(&config)];
    imported.nodes[0].archive(&place);
    refused(&imported.nodes[0], &import, "archive.key_file");
    imported.nodes[0].archive(&section);
    done(&imported.nodes[0], &import);
    imported.start_all();
    imported.wait_serving();
    replica.run(&[
        "STOP REPLICA",
        "RESET REPLICA ALL",
        "DROP DATABASE shop",
        "RESET BINARY LOGS AND GTIDS",
    ]);
    follow(&replica, &imported.ports());
    wait_same_executed(&source, &replica);
    imported.follow(source.port(), "earliest");
    fill(&source, 2, 100);
    wait_same_executed(&source, &replica);
    assert_same_data(&source, &replica);
    imported.purge("binlog.000007");
    assert!(done(&imported.nodes[0], &["verify"]).contains("binlog.000006 in the archive: OK"));
}

#[test]
fn partial_first_file_is_archived_old_files_expire_and_a_gap_is_reported() {
    let scratch = Scratch::new("archive-gap");
    let (directory, mut cluster) = (
        scratch.directory("archive"),
        Cluster::prepare(&scratch, 1, false),
    );
    cluster.nodes[0].archive(&(in_directory(&directory) + "keep_for = \"30d\"\n"));
    cluster.start_all();
    let source = Server::start(&scratch, "source", &[]);
    source.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id SERIAL, b LONGBLOB)",
    ]);
    let (backup, uuid) = (scratch.path().join("backup.sql"), source.uuid());
    source.back_up(&backup);
    cluster.follow(source.port(), "now");
    cluster.wait_source("streaming");
    (0..4).for_each(|_| fill(&source, 2, 100));
    wait::until("all is archived", || {
        directory.join("binlog.000004.json").exists().then_some(())
    });
    cluster.purge("binlog.000005");
    let node = &cluster.nodes[0];
    done(node, &["verify"]);

    fs::remove_file(directory.join("binlog.000003.json")).expect("removed");
    let missing = format!("{uuid}:7-8");
    refused(node, &["verify"], &missing);
    refused(
        node,
        &["dump", "--output-dir", text(&scratch.directory("dumped"))],
        &missing,
    );
    let replica = Server::start(&scratch, "replica", &[]);
    replica.run_file(&backup);
    follow(&replica, &cluster.ports());
    wait::until("it stops at the gap", || {
        let is_told =
            replica_status(&replica, "Last_IO_Error").contains(&format!("are '{missing}'"));
        (is_told && replica.executed() == format!("{uuid}:1-6")).then_some(())
    });

    let old = File::options()
        .write(true)
        .open(directory.join("binlog.000001.json"))
        .expect("it is there");
    old.set_modified(SystemTime::now() - seconds(31 * 86_400))
        .expect("it can be changed");
    fill(&source, 1, 100);
    wait::until("it has expired", || {
        (!directory.join("binlog.000001.json").exists()).then_some(())
    });
    assert!(
        !directory.join("binlog.000001.zst").exists()
            && directory.join("binlog.000002.json").exists()
    );

    // A cluster with a different source is configured with the same archive directory.
    let elsewhere = Scratch::new("archive-other");
    let (other, other_source) = stage(&elsewhere, 1, &in_directory(&directory));
    fill(&other_source, 1, 100);
    wait::until("it is refused", || {
        other.nodes[0].status()?.to_string().find("another history")
    });
    assert!(!directory.join("binlog.000001.json").exists());
}
