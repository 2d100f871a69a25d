//! Benchmarks the nodes' memory usage while they handle large transactions and backlogs.

use kingbus_harness::backlog::{self, Size};
use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;

use super::Arguments;
use super::ingest::resident_mib_max;
use super::results::Results;

/// Size of the largest value. With the rest of its event, it just fits MySQL's limit of 1 GiB.
const VALUE_BYTES_MAX: u64 = (1 << 30) - 4096;
const VALUE_BYTES_QUICK: u64 = 64 << 20;
const SERVER_ID: u32 = 930_000;

/// Measures a large transaction, a transaction with a large event, and a follower that catches up.
pub(crate) fn memory(arguments: &Arguments, figures: &mut Results) {
    huge_transaction(figures);
    let value = match arguments.quick {
        true => VALUE_BYTES_QUICK,
        false => VALUE_BYTES_MAX,
    };
    huge_event(figures, value);
    catch_up(figures, arguments.backlog_bytes());
}

/// Measures a transaction that is too large to hold in memory.
fn huge_transaction(figures: &mut Results) {
    println!("a transaction of 300 MB through three nodes to a replica");
    let mut stage = Topology::new("bench-huge", 3, &[]);
    stage.source.run(&[
        "CREATE DATABASE huge",
        "CREATE TABLE huge.h (id INT PRIMARY KEY, v LONGBLOB)",
        "INSERT INTO huge.h WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n \
         WHERE i < 299) SELECT i, REPEAT(SHA2(i, 256), 1048576 / 64) FROM n",
    ]);
    wait_same_executed(&stage.source, &stage.replica);
    assert_same_data(&stage.source, &stage.replica);
    figures.add("rss_peak_mib", "MiB", resident_mib_max(&mut stage.cluster));
}

/// Measures one row in one huge event, through three nodes to a reader on a follower. The source
/// does not store the row, because a real storage engine would limit its size.
fn huge_event(figures: &mut Results, value_bytes: u64) {
    println!(
        "an event of {} MB through three nodes to a reader",
        value_bytes / 1_000_000
    );
    let scratch = Scratch::new("bench-event");
    let mut cluster = Cluster::start(&scratch, 3);
    let source = Server::start(&scratch, "source", &["--max-allowed-packet=1G"]);
    source.run(&[
        "CREATE DATABASE huge",
        "CREATE TABLE huge.h (v LONGBLOB) ENGINE=BLACKHOLE",
    ]);
    cluster.follow(source.port(), "earliest");
    cluster.wait_executed(&source.executed());
    let before = source.executed();
    cluster.wait_serving();
    let follower = (cluster.leader() + 1) % cluster.nodes.len();
    let mut dump = Dump::start(cluster.nodes[follower].port(), SERVER_ID, &before);
    source.run(&[
        &format!("INSERT INTO huge.h VALUES (REPEAT('v', {value_bytes}))"),
        "CREATE TABLE huge.end (n INT)",
    ]);
    let read = dump.read_transactions(2);
    assert!(read > value_bytes, "the whole event came: {read} bytes");
    cluster.wait_executed(&source.executed());
    figures.add("rss_huge_event_mib", "MiB", resident_mib_max(&mut cluster));
}

/// Measures a follower that is missing the whole backlog. The other nodes are restarted first, so
/// that none of the backlog is in their memory.
fn catch_up(figures: &mut Results, bytes: u64) {
    println!("a follower that lacks {} MB", bytes / 1_000_000);
    for size in [Size::Small, Size::Large] {
        let backlog = backlog::source(size, bytes);
        let scratch = Scratch::new("bench-catch-up");
        let mut cluster = Cluster::start(&scratch, 3);
        let late = (cluster.leader() + 1) % cluster.nodes.len();
        cluster.follow(backlog.source.port(), "earliest");
        cluster.nodes[late].kill();
        let executed = backlog.source.executed();
        cluster.wait_executed(&executed);
        let others = (0..cluster.nodes.len()).filter(|at| *at != late);
        for at in others {
            cluster.nodes[at].stop();
        }
        cluster.start_all();
        cluster.wait_executed(&executed);
        figures.add("rss_catch_up_mib", "MiB", resident_mib_max(&mut cluster));
    }
}
