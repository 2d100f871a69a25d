//! Tests snapshots against real servers.

pub(crate) mod freshness;
pub(crate) mod keys;
pub(crate) mod passthrough;
mod tools;
mod values;

use std::fs;

use kingbus_harness::cdc::{self, Churn, Copy, Stage, lines};
use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use kingbus_harness::wait;

const SNAPSHOT: [&str; 5] = ["changes", "--snapshot", "--until", "latest", "--tables"];

#[test]
fn copy_survives_kills_and_a_failover_on_8_4() {
    copy_survives_kills_and_a_failover(Version::V8_4);
}

#[test]
fn slow_older_copy_survives_kills_and_a_failover_on_8_0() {
    copy_survives_kills_and_a_failover(Version::V8_0);
}

#[test]
fn slow_older_copy_survives_kills_and_a_failover_on_5_7() {
    copy_survives_kills_and_a_failover(Version::V5_7);
}

/// Starts three nodes, a source with the tables and a candidate. The query server follows the source.
pub(crate) fn replica_set(name: &str, version: Version) -> ReplicaSet {
    let set = ReplicaSet::start(
        name,
        Layout {
            nodes: 3,
            versions: Versions::all(version),
            ..Layout::PAIR
        },
    );
    cdc::create_accounts(&set.servers[0]);
    cdc::set_query_server(&set.cluster.nodes[0], &["--source"]);
    cdc::create_tables(&set.servers[0], 1_500);
    set
}

pub(crate) fn fail_over(set: &mut ReplicaSet) {
    set.wait_ready(1);
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "2s",
        "--promote",
        "--allow-data-loss",
    ]);
    set.servers[0].kill();
    set.wait_source(1);
}

pub(crate) fn restart(set: &mut ReplicaSet, node: usize) {
    set.cluster.nodes[node].kill();
    set.cluster.leader_other_than(node);
    set.cluster.nodes[node].start();
    set.cluster.wait_serving();
}

fn copy_survives_kills_and_a_failover(version: Version) {
    let mut set = replica_set("snapshot", version);
    let churn = Churn::start(vec![set.port(0), set.port(1)]);
    let nodes: Vec<_> = set
        .cluster
        .nodes
        .iter()
        .map(|node| format!("127.0.0.1:{}", node.admin()))
        .collect();
    let (nodes, file) = (nodes.join(","), set.scratch.path().join("changes"));
    let arguments = [
        "changes",
        "--snapshot",
        "--consumer",
        "copy",
        "--save",
        "--tables",
        "k.*",
        "--admin",
        &nodes,
    ];
    let start = |set: &ReplicaSet, rate| {
        // The last line of a killed consumer may be incomplete.
        fs::write(
            &file,
            [fs::read(&file).unwrap_or_default(), b"\n".to_vec()].concat(),
        )
        .expect("written");
        set.cluster.nodes[0].spawn(
            &[&arguments[..], &["--snapshot-rate", rate]].concat(),
            &file,
        )
    };
    let printed = || String::from_utf8_lossy(&fs::read(&file).expect("the output")).into_owned();
    let reads = || printed().matches(r#""op":"read""#).count();
    let wait_reads = |more| {
        let wanted = reads() + more;
        wait::until("the snapshot advances", || {
            (reads() >= wanted).then_some(())
        });
    };
    let mut consumer = start(&set, "500");
    wait_reads(1_000);
    consumer.kill();
    let mut consumer = start(&set, "20");
    wait_reads(5);
    for node in [0, set.cluster.leader()] {
        restart(&mut set, node);
        wait_reads(5);
    }
    fail_over(&mut set);
    wait_reads(5);
    consumer.kill();
    let mut consumer = start(&set, "2000");
    set.cluster.nodes[1].wait_output(&["consumers"], "complete");
    drop(churn);
    consumer.kill();
    set.cluster.wait_executed(&set.servers[1].executed());
    set.cluster.nodes[0].wait_output(&["consumers"], "complete");
    let rest = set.cluster.nodes[0].succeeds(&[&arguments[..], &["--until", "latest"]].concat());
    assert!(
        !rest.contains(r#""op":"read""#) && reads() < 5_800,
        "{} reads",
        reads()
    );
    assert_eq!(
        Copy::of(&lines(&format!("{}\n{rest}", printed()))).differences(&set.servers[1]),
        [""; 0]
    );
}

#[test]
fn consumer_adds_and_rereads_tables_and_follows_ddl() {
    let stage = Stage::start("snapshot-requests", 1, Versions::all(Version::V8_0), &[]);
    cdc::create_tables(&stage.source, 300);
    stage.run(&[
        "CREATE TABLE k.n (id INT PRIMARY KEY, secret INT)",
        "INSERT INTO k.n VALUES (1, 7), (2, 7), (3, 7), (4, 7)",
    ]);
    let (node, file) = (stage.node(), stage.scratch.path().join("changes"));
    let arguments = "changes --consumer c --after latest --tables k.none \
                     --exclude-columns *.*.secret --snapshot-rate 8";
    let consumer = node.spawn(&arguments.split(' ').collect::<Vec<_>>(), &file);
    let wait_printed = |part: &str| {
        wait::until(part, || {
            fs::read_to_string(&file)
                .ok()
                .filter(|text| text.contains(part))
        })
    };
    node.wait_output(&["consumers"], "\nc ");
    node.succeeds(&[
        "consumers",
        "snapshot",
        "c",
        "--tables",
        "k.n",
        "--from",
        "2",
        "--to",
        "id=3",
    ]);
    wait_printed("complete");
    stage.run(&["INSERT INTO k.n VALUES (5, 7)"]);
    let rows: Vec<_> = lines(&wait_printed("insert"))
        .iter()
        .filter_map(|line| Some(line.get("after")?.to_string()))
        .collect();
    assert_eq!(rows, [r#"{"id":2}"#, r#"{"id":3}"#, r#"{"id":5}"#]);
    node.refuses(
        &[
            "consumers",
            "snapshot",
            "c",
            "--tables",
            "k.n",
            "--from",
            "1 OR 1",
        ],
        "not a value",
    );
    node.refuses(
        &["consumers", "snapshot", "nobody", "--tables", "k.n"],
        "no such consumer",
    );

    // The order of the keys changes, and an unread table moves to a name before the cursor.
    stage.run(&["RENAME TABLE k.bytes TO k.unread"]);
    node.succeeds(&["consumers", "snapshot", "c", "--tables", "k.*"]);
    wait_printed(r#""table":"composite","op":"read""#);
    stage.run(&[
        "ALTER TABLE k.composite DROP PRIMARY KEY, ADD PRIMARY KEY (b DESC, a)",
        "RENAME TABLE k.unread TO k.bytes",
    ]);
    let first = wait_printed(r#""to":{"database":"k","table":"bytes"}"#);
    drop(consumer);
    let first = fs::read_to_string(&file).unwrap_or(first);
    let rest = node.succeeds(&[
        "changes",
        "--consumer",
        "c",
        "--save",
        "--tables",
        "k.none",
        "--until",
        "latest",
    ]);
    assert_eq!(
        Copy::of(&lines(&format!("{first}\n{rest}"))).differences(&stage.source),
        [""; 0]
    );

    let full = [
        "changes",
        "--consumer=d",
        "--save",
        "--until=latest",
        "--snapshot",
    ];
    node.succeeds(&[&full[..], &["--tables=k.n"]].concat());
    let wider = [&full[..], &["--tables=k.n,k.bytes"]].concat();
    node.refuses(&wider, "did not cover all of k.bytes");
    node.succeeds(&["consumers", "snapshot", "d", "--tables", "k.bytes"]);
    assert!(
        node.succeeds(&wider)
            .contains(r#""table":"bytes","op":"read""#)
    );
    node.succeeds(&[&full[..], &["--tables=k.bytes"]].concat());
    node.refuses(&wider, "did not cover all of k.n");

    node.succeeds(&["consumers", "snapshot", "c", "--tables", "k.n"]);
    let resume = ["changes", "--consumer=c", "--save", "--until=latest"];
    node.refuses(&["changes", "--consumer=c"], "A pipe cannot confirm");
    node.refuses(&[&resume[..], &["--tables=!k.n"]].concat(), "excludes k.n");
    stage.run(&[
        "XA START 'x'",
        "DELETE FROM k.n",
        "XA END 'x'",
        "XA PREPARE 'x'",
        "XA COMMIT 'x'",
    ]);
    node.refuses(
        &[&resume[..], &["--xa=prepared"]].concat(),
        "--xa committed",
    );
    node.succeeds(&["schema", "remove"]);
    node.refuses(
        &["changes", "--snapshot", "--until=latest"],
        "no column names",
    );
}

#[test]
fn xa_transaction_that_spans_a_position_arrives() {
    let stage = Stage::start("snapshot-xa", 1, Versions::all(Version::V8_0), &[]);
    stage.run(&[
        "CREATE DATABASE k",
        "CREATE TABLE k.t (id INT PRIMARY KEY)",
        "XA START 'x'",
        "INSERT INTO k.t VALUES (1)",
        "XA END 'x'",
        "XA PREPARE 'x'",
    ]);
    let node = stage.node();
    let first =
        lines(&node.succeeds(&[&SNAPSHOT[..], &["k.t", "--consumer=c", "--save"]].concat()));
    let position = first
        .iter()
        .rev()
        .find_map(|line| line["position"].as_str())
        .expect("a position");
    stage.run(&["XA COMMIT 'x'"]);
    let resume = ["changes", "--until", "latest"];
    for start in [["--after", position], ["--consumer=c", "--save"]] {
        let rest = node.succeeds(&[&resume[..], &start].concat());
        assert!(rest.contains(r#""after":{"id":1}"#), "{rest}");
    }
    node.refuses(
        &[&resume[..], &["--after", position, "--xa", "prepared"]].concat(),
        "xa=committed",
    );
}

#[test]
fn incomplete_table_is_refused_and_a_lagging_server_is_awaited() {
    let versions = Versions::all(Version::V8_4);
    let stage = Stage::start("snapshot-refusals", 1, versions, &[]);
    let (node, replica) = (
        stage.node(),
        versions.start_replica(&stage.scratch, "replica", &[]),
    );
    follow(&replica, &stage.cluster.ports());
    cdc::create_tables(&stage.source, 10);
    stage.run(&[
        "CREATE DATABASE other",
        "CREATE TABLE other.keyless (a INT UNIQUE) ENGINE = MyISAM",
    ]);
    let refuses = |tables, part| node.refuses(&[&SNAPSHOT[..], &[tables]].concat(), part);
    refuses("*.*", "other.keyless has no primary key");
    refuses("k.bytes,k.typo", "k.typo matches no table");
    node.refuses(
        &[
            &SNAPSHOT[..],
            &["k.*", "--exclude-columns", "k.bytes.a", "--lines=rows"],
        ]
        .concat(),
        "is excluded",
    );
    stage.run(&[
        "REVOKE SELECT ON *.* FROM reader",
        "GRANT SELECT ON k.bytes TO reader",
    ]);
    refuses("k.*", "SELECT privilege on k.*");
    node.succeeds(&[&SNAPSHOT[..], &["k.bytes"]].concat());
    stage.run(&["GRANT SELECT ON k.* TO reader"]);
    node.succeeds(&["query-server", "unset"]);
    refuses("k.*", "query-server set");

    wait_same_executed(&stage.source, &replica);
    cdc::set_query_server(node, &["--host", &format!("127.0.0.1:{}", replica.port())]);
    replica.run_translated(&[
        "STOP REPLICA",
        "CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = (k.bytes)",
    ]);
    refuses("k.*", "replicate_ignore_table=k.bytes");
    replica.run(&["CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = (other.keyless)"]);
    stage.run(&["UPDATE k.bytes SET v = 0"]);
    node.wait_output(&["query-server"], "(1 transaction)");
    let file = stage.scratch.path().join("changes");
    let mut consumer = node.spawn(&[&SNAPSHOT[..], &["k.*"]].concat(), &file);
    let printed = || fs::read_to_string(&file).expect("the output");
    wait::until("it waits", || printed().find("snapshot_waiting"));
    stage.run(&["DELETE FROM k.textual LIMIT 1"]);
    wait::until("changes flow meanwhile", || printed().find("delete"));
    replica.run_translated(&["START REPLICA"]);
    assert!(wait::until("it ends", || consumer.ended()).success());
    assert_eq!(
        Copy::of(&lines(&printed())).differences(&stage.source),
        [""; 0]
    );

    replica.run(&["DELETE FROM k.bytes"]);
    refuses("k.*", &replica.uuid());
    node.wait_output(&["status"], "errant GTIDs that the source lacks");
}
