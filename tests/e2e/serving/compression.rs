//! Tests protocol compression on connections to replicas and to the source.

use std::fs;

use kingbus_harness::check::{assert_same_data, follow, replica_status, wait_same_executed};
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4};
use kingbus_harness::mysqld::{SEMI_SYNC, Server};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binlog, wait};
use kingbus_protocol::compression::Method;

/// Number of short transactions: more than fit in one compressed packet.
const SHORT: usize = 2_000;

/// Writes many small transactions, and one larger than the maximum packet size.
fn write(source: &Server) {
    source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY AUTO_INCREMENT, v LONGTEXT)",
    ]);
    source.run(&vec!["INSERT INTO d.t (v) VALUES (UUID())"; SHORT]);
    source.run(&["INSERT INTO d.t (v) VALUES (REPEAT(SHA2(UUID(), 512), 150000))"]);
}

/// Starts a single node that requires clients to use compression.
fn node_for_compressed(scratch: &Scratch) -> Cluster {
    let mut cluster = Cluster::prepare(scratch, 1, false);
    let config = cluster.nodes[0].config();
    let text = fs::read_to_string(&config).expect("a configuration");
    let only = "[replicas]\ncompression_algorithms = \"zlib,zstd\"";
    fs::write(&config, text.replace("[replicas]", only)).expect("a configuration");
    cluster.bootstrap();
    cluster
}

#[test]
fn slow_replicas_follow_by_each_algorithm_and_uncompressed_ones_can_be_forbidden() {
    // The choice of algorithm needs 8.0.
    let versions = Versions::new(V8_0, V8_4).replica_min(V8_0);
    let scratch = Scratch::new("compression");
    let source = versions.start_source(&scratch, &["--max-allowed-packet=64M"]);
    write(&source);
    let cluster = node_for_compressed(&scratch);
    cluster.follow(source.port(), "earliest");
    cluster.wait_executed(&source.executed());

    let replica = |name: &str, choice: &str| {
        let replica = versions.start_replica(&scratch, name, &["--max-allowed-packet=64M"]);
        if !choice.is_empty() {
            replica.run(&[choice]);
        }
        follow(&replica, &cluster.ports());
        replica
    };
    let choose = "CHANGE REPLICATION SOURCE TO SOURCE_COMPRESSION_ALGORITHMS";
    let replicas = [
        replica("zlib", &format!("{choose}='zlib'")),
        replica(
            "zstd",
            &format!("{choose}='zstd', SOURCE_ZSTD_COMPRESSION_LEVEL=12"),
        ),
        replica("old", "SET GLOBAL replica_compressed_protocol = ON"),
    ];
    for replica in &replicas {
        wait_same_executed(&source, replica);
    }
    // A transaction that arrives after they have caught up.
    source.run(&["INSERT INTO d.t (v) VALUES ('last')"]);
    for replica in &replicas {
        wait_same_executed(&source, replica);
        assert_same_data(&source, replica);
    }
    drop(replicas);

    let plain = replica("plain", "");
    wait::until("the replica says why it is refused", || {
        let error = replica_status(&plain, "Last_IO_Error");
        error
            .contains("Invalid compression algorithm")
            .then_some(())
    });
}

#[test]
fn mysqlbinlog_and_other_readers_get_the_same_compressed() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("compressed-readers");
    let source = versions.start_source(&scratch, &["--max-allowed-packet=64M"]);
    write(&source);
    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    cluster.wait_executed(&source.executed());
    let port = cluster.nodes[0].port();
    let [wanted, found] = ["wanted", "found"].map(|name| scratch.directory(name));
    binlog::fetch(source.port(), "binlog.000001", &wanted);
    for algorithm in ["zlib", "zstd"] {
        let option = format!("--compression-algorithms={algorithm}");
        let fetched = binlog::try_fetch_with(port, "binlog.000001", &found, &[&option]);
        fetched.expect("mysqlbinlog ends well");
        assert_eq!(binlog::assert_same(&wanted, &found), SHORT as u64 + 3);
    }
    let methods = [Method::Zlib, Method::Zstd { level: 22 }];
    let dumps = methods.map(|method| {
        let mut dump =
            Dump::start_compressed(port, 77 + u32::from(method == methods[0]), "", method);
        let before = dump.read_transactions(SHORT as u64 + 3);
        (dump, before)
    });
    // A transaction that arrives while they wait, after the large one.
    source.run(&["INSERT INTO d.t (v) VALUES ('next')"]);
    for (mut dump, before) in dumps {
        let long = dump.read_transactions(1) - before;
        assert!(long > 18_000_000, "{long}");
    }
}

#[test]
fn source_connection_supports_each_algorithm() {
    // zstd needs 8.0.
    let versions = Versions::all(V8_0).source_min(V8_0);
    let scratch = Scratch::new("compressed-source");
    let source = versions.start_source(&scratch, &["--max-allowed-packet=64M", SEMI_SYNC]);
    let cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    let port = source.port().to_string();
    let set = |options: &[&str]| {
        let usual = [
            "source",
            "set",
            "--host=127.0.0.1",
            "--user=repl",
            "--port",
            &port,
        ];
        node.command(&[&usual[..], options].concat(), Some("repl"))
    };
    let (text, done) = set(&["--compression-algorithms=lz4"]);
    assert!(
        !done && text.contains("zlib, zstd and uncompressed"),
        "{text}"
    );
    for (number, algorithms) in ["zstd,uncompressed", "zlib", "uncompressed"]
        .iter()
        .enumerate()
    {
        wait::until("the source is configured", || {
            set(&["--compression-algorithms", algorithms])
                .1
                .then_some(())
        });
        cluster.wait_source("streaming");
        source.semi_sync_on();
        let sent = || {
            let row: Option<(String, u64)> = source.row("SHOW GLOBAL STATUS LIKE 'Bytes_sent'");
            row.expect("a counter").1
        };
        let before = sent();
        // Each commit waits for kingbus to acknowledge it.
        source.run(&[
            &format!("CREATE DATABASE d{number}"),
            &format!("CREATE TABLE d{number}.t (v LONGTEXT)"),
            &format!("INSERT INTO d{number}.t VALUES (REPEAT('x', 20000000))"),
        ]);
        cluster.wait_executed(&source.executed());
        let sent = sent() - before;
        let is_short = sent < 2_000_000;
        assert_eq!(
            is_short,
            *algorithms != "uncompressed",
            "{algorithms}: {sent}"
        );
    }
    let [wanted, found] = ["wanted", "found"].map(|name| scratch.directory(name));
    binlog::fetch(source.port(), "binlog.000001", &wanted);
    binlog::fetch(node.port(), "binlog.000001", &found);
    assert_eq!(binlog::assert_same(&wanted, &found), 9);

    // If the source disallows the requested algorithm, the status says how to fix it.
    source.run(&["SET GLOBAL protocol_compression_algorithms = 'zlib'"]);
    let (text, done) = set(&["--compression-algorithms", "zstd", "--force"]);
    assert!(done, "{text}");
    cluster.wait_source("failed");
    let error = node.text("/source/error").expect("the reason");
    assert!(error.contains("--compression-algorithms"), "{error}");
}
