//! Tests many readers on one node, including stalled readers and readers at nearby positions.

use std::thread;

use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_harness::binlog;
use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::{self, seconds};

/// Number of short transactions: enough to fill several chunks.
const SHORT: u64 = 4_000;
/// Number of 1 MB transactions. A node caches only a small part of them.
const TRANSACTIONS: u64 = 150;
/// Number of stalled readers, each at a different position: more than the read cache can hold.
const STALLED: u32 = 64;

#[test]
fn stalled_clients_do_not_block_other_readers() {
    let versions = Versions::all(V8_0);
    let scratch = Scratch::new("readers");
    let source = versions.start_source(&scratch, &[]);
    source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY, v LONGBLOB)",
    ]);
    let row = |id| format!("INSERT INTO d.t VALUES ({id}, REPEAT(UUID(), 28000))");
    let rows: Vec<String> = (0..TRANSACTIONS).map(row).collect();
    source.run(&rows.iter().map(String::as_str).collect::<Vec<_>>());
    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    cluster.wait_executed(&source.executed());

    let (port, uuid) = (cluster.nodes[0].port(), source.uuid());
    let stalled =
        (0..STALLED).map(|n| Dump::start_narrow(port, 1_000 + n, &format!("{uuid}:1-{}", n + 2)));
    let stalled: Vec<Dump> = stalled.collect();
    let reader =
        thread::spawn(move || Dump::start(port, 2_000, "").read_transactions(TRANSACTIONS + 2));
    wait::promptly("everything is read", seconds(45), || {
        reader.is_finished().then_some(())
    });
    let bytes = reader.join().expect("the reader succeeds");
    assert!(bytes > (TRANSACTIONS - 1) * 1_000_000);
    assert_eq!(stalled.len(), STALLED as usize);
}

/// Packets built for one reader must not be sent to another that already has some of their events.
#[test]
fn nearby_readers_each_get_their_missing_transactions() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("near");
    let source = versions.start_source(&scratch, &[]);
    source.run(&["CREATE DATABASE d", "CREATE TABLE d.t (v VARCHAR(500))"]);
    let row = "INSERT INTO d.t VALUES (REPEAT('x', 500))";
    source.run(&vec![row; SHORT as usize]);
    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    let executed = source.executed();
    cluster.wait_executed(&executed);

    let (port, uuid) = (cluster.nodes[0].port(), source.uuid());
    let all: GtidSet = executed.parse().expect("a GTID set");
    let has = ["1", "1", "1:700-1200", "1", "1-300:2000-2100", "1"];
    // Each of the node's threads gets one reader of each kind.
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let has = has.into_iter().flat_map(|has| vec![has; threads]);
    let dumps = has.enumerate().map(|(n, has)| {
        let has = format!("{uuid}:{has}");
        (Dump::start(port, 1_000 + n as u32, &has), has)
    });
    for (mut dump, has) in dumps.collect::<Vec<_>>() {
        let lacks = all.minus(&has.parse().expect("a GTID set"));
        for (tsid, first, last) in lacks.ranges() {
            for gno in first..=last {
                assert_eq!(dump.read_begin(), Gtid { tsid, gno }, "who has {has}");
            }
        }
    }
}

#[test]
fn mysqlbinlog_gets_the_files_from_the_one_that_it_names() {
    let versions = Versions::all(V8_4);
    let scratch = Scratch::new("named");
    let source = versions.start_source(&scratch, &[]);
    for database in ["one", "two", "three"] {
        source.run(&[&format!("CREATE DATABASE {database}"), "FLUSH BINARY LOGS"]);
    }
    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    cluster.wait_executed(&source.executed());
    let port = cluster.nodes[0].port();

    let (wanted, found) = (scratch.directory("wanted"), scratch.directory("found"));
    binlog::fetch(source.port(), "binlog.000002", &wanted);
    binlog::fetch(port, "binlog.000002", &found);
    assert!(!found.join("binlog.000001").exists());
    assert_eq!(binlog::assert_same(&wanted, &found), 2);

    let errors = binlog::try_fetch(port, "binlog.000009", &found).expect_err("no such file");
    assert!(
        errors.contains("Could not find first log file name"),
        "{errors}"
    );
}

#[test]
fn a_replica_that_starts_at_a_node_that_does_not_serve_goes_to_another() {
    // The replica needs asynchronous connection failover.
    let versions = Versions::new(V5_7, V8_0).replica_min(V8_0);
    let scratch = Scratch::new("early");
    let mut nodes = Cluster::prepare(&scratch, 2, false);
    // The other voter is down, so this node has no leader.
    nodes.nodes[0].start();
    wait::until("it answers", || nodes.nodes[0].status());
    let of_other = Scratch::new("serves");
    let other = Cluster::start(&of_other, 1);
    let source = versions.start_source(&scratch, &[]);
    other.follow(source.port(), "earliest");
    source.run(&["CREATE DATABASE d"]);
    other.wait_serving();

    let replica = versions.start_replica(&scratch, "replica", &[]);
    follow(&replica, &[nodes.nodes[0].port(), other.nodes[0].port()]);
    wait_same_executed(&source, &replica);
}
