//! Rehearses a disaster: every node and every MySQL server is lost, and only a backup and the bucket
//! are left.

use std::time::Duration;

use kingbus_harness::check::checksums;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::replica_set::{Clients, Layout, ReplicaSet, Workload};
use kingbus_harness::s3::S3;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use serde_json::Value;

use super::{add_account, restore, run};

#[test]
fn backup_and_bucket_restore_the_last_transaction_before_a_drop() {
    let versions = Versions::all(Version::V8_4).source_min(Version::V8_0);
    let survivors = Scratch::new("drill-survivors");
    let (s3, backup) = (
        S3::start(&survivors, "binlog"),
        survivors.path().join("backup.sql"),
    );
    let archive = format!(
        "url = \"s3://binlog/shop\"\nendpoint = \"{}\"\nrequired = true\nupload_interval = \"1s\"\n",
        s3.endpoint()
    );
    let mut set = ReplicaSet::start(
        "drill",
        Layout {
            nodes: 3,
            versions,
            ..Layout::PAIR
        },
    );
    for at in 0..3 {
        let node = &mut set.cluster.nodes[at];
        node.archive(&archive);
        node.stop();
        node.start();
        set.cluster.wait_serving();
    }
    set.succeeds(&["failover", "enable", "--after", "1s", "--promote"]);
    let clients = Clients::start(
        &[set.port(0), set.port(1)],
        Workload::Oltp,
        Duration::from_millis(20),
    );
    clients.wait_commits(&set.servers[0], 20);
    set.servers[0].back_up(&backup);
    clients.wait_commits(&set.servers[0], 50);

    set.wait_ready(1);
    set.servers[0].kill();
    set.wait_source(1);
    let source = &set.servers[1];
    clients.wait_commits(source, 50);
    source.run(&["FLUSH BINARY LOGS"]);
    clients.wait_commits(source, 10);
    set.cluster
        .purge(&set.wait_status("the current file", |status| {
            status["binlog"]["file"].as_str().map(str::to_owned)
        }));
    clients.wait_commits(source, 50);
    clients.stop();

    // The mistake and the commits just before it are in the open file.
    let expected = (checksums(source), source.executed());
    source.run(&["DROP TABLE shop.stock", "DELETE FROM shop.writes"]);
    let everything = source.executed();
    wait::until("the open file is archived", || {
        let body = set.cluster.admin("GET", "/v1/archive", "")?.body;
        let archive: Value = serde_json::from_str(&body).ok()?;
        (archive["recoverable"]["gtids"].as_str()?.replace('\n', "") == everything).then_some(())
    });
    drop(set);

    let mut cluster = Cluster::prepare(&survivors, 1, false);
    cluster.nodes[0].archive(&archive);
    let config = cluster.nodes[0].config().display().to_string();
    run(
        &cluster.nodes[0],
        &["import", "--archive", "--config", &config],
    )
    .expect("imported");
    cluster.start_all();
    cluster.wait_serving();
    let server = versions.start_replica(&survivors, "restored", &[]);
    server.run_file(&backup);
    add_account(&server);
    let elsewhere = Scratch::new("not-imported");
    let empty = Cluster::start(&elsewhere, 1);
    let refused = restore(&empty.nodes[0], &server, &["--through", "latest"]);
    assert!(refused.expect_err("no binlog").contains("import --archive"));
    restore(
        &cluster.nodes[0],
        &server,
        &["--before-statement", "DROP TABLE"],
    )
    .expect("restored");
    assert_eq!((checksums(&server), server.executed()), expected);
}
