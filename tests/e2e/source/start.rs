//! Tests the start position of a new cluster, and the error for replicas that need earlier
//! transactions.

use std::fs;

use kingbus_harness::check::{assert_same_data, follow, replica_status, wait_same_executed};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4};
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;

/// Transactions from other servers that the source purged long ago.
const PURGED: &str = "11111111-1111-1111-1111-111111111111:1-100:200-300,\
                      22222222-2222-2222-2222-222222222222:1-7,\
                      33333333-3333-3333-3333-333333333333:1-5:blue:1-3";

/// Starts a source with several UUIDs in `gtid_purged`, and a table with two rows.
fn source_with_a_past(scratch: &Scratch, versions: Versions) -> Server {
    let source = versions.start_source(scratch, &[]);
    source.run(&[
        "RESET BINARY LOGS AND GTIDS",
        &format!("SET GLOBAL gtid_purged = '{PURGED}'"),
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY)",
        "INSERT INTO d.t VALUES (1)",
        "FLUSH BINARY LOGS",
        "INSERT INTO d.t VALUES (2)",
    ]);
    source
}

/// Starts a single node that replicates from the source, beginning at `start`.
fn node_from(name: &str, source: &Server, start: &str) -> (Scratch, Cluster) {
    let directory = Scratch::new(name);
    let cluster = Cluster::start(&directory, 1);
    cluster.follow(source.port(), start);
    cluster.wait_source("streaming");
    cluster.wait_executed(&source.executed());
    cluster.wait_serving();
    (directory, cluster)
}

/// Starts a replica as if restored from a backup with the GTID set `purged`. `statements` create
/// its data.
fn replica_with(
    scratch: &Scratch,
    versions: Versions,
    name: &str,
    purged: &str,
    statements: &[&str],
) -> Server {
    let replica = versions.start_replica(scratch, name, &[]);
    let mut all = vec![
        "RESET BINARY LOGS AND GTIDS".to_owned(),
        "SET sql_log_bin = 0".to_owned(),
    ];
    all.extend(statements.iter().map(|&statement| statement.to_owned()));
    all.push(format!("SET GLOBAL gtid_purged = '{purged}'"));
    replica.run(&all.iter().map(String::as_str).collect::<Vec<_>>());
    replica
}

fn assert_followed(source: &Server, replica: &Server, cluster: &Cluster) {
    follow(replica, &cluster.ports());
    wait_same_executed(source, replica);
    assert_same_data(source, replica);
}

#[test]
fn a_cluster_starts_from_earliest_from_a_set_and_from_now() {
    // Tagged GTIDs need 8.4.
    let versions = Versions::all(V8_4).source_min(V8_4);
    let scratch = Scratch::new("start");
    let source = source_with_a_past(&scratch, versions);
    let own = source.uuid();
    let tables = ["CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)"];

    let (_directory, earliest) = node_from("start-e", &source, "earliest");
    let purged = earliest.nodes[0].text("/purged").expect("a purged set");
    assert_eq!(
        purged,
        source.row::<String>(&canonical(PURGED)).expect("a set")
    );
    let replica = replica_with(&scratch, versions, "replica", PURGED, &[]);
    assert_followed(&source, &replica, &earliest);
    // The clusters have the same UUID, so only one can have the source at a time.
    drop((replica, earliest));

    let given = format!("{PURGED},{own}:1-2");
    let (_directory, from_set) = node_from("start-s", &source, &given);
    let given = source.row::<String>(&canonical(&given)).expect("a set");
    assert_eq!(from_set.nodes[0].text("/purged"), Some(given.clone()));
    let replica = replica_with(&scratch, versions, "replica-s", &given, &tables);
    assert_followed(&source, &replica, &from_set);
    drop((replica, from_set));

    let before = source.executed();
    let (_directory, now) = node_from("start-n", &source, "now");
    source.run(&["INSERT INTO d.t VALUES (3)"]);
    now.wait_executed(&source.executed());
    assert_eq!(now.nodes[0].text("/purged"), Some(before.clone()));
    let rows = [tables[0], tables[1], "INSERT INTO d.t VALUES (1), (2)"];
    let replica = replica_with(&scratch, versions, "replica-n", &before, &rows);
    assert_followed(&source, &replica, &now);

    // An empty replica gets an error listing the missing GTIDs, not a partial binlog.
    let empty = versions.start_replica(&scratch, "replica-0", &[]);
    follow(&empty, &now.ports());
    wait::until("the replica is refused", || {
        (replica_status(&empty, "Replica_IO_Running") == "No").then_some(())
    });
    let error = replica_status(&empty, "Last_IO_Error");
    assert!(error.contains("purged required binary logs"), "{error}");
    // A message this long is truncated, as in MySQL. The source's UUID is random, so the order of
    // the UUIDs varies.
    let missing = before.replace('\n', "");
    let missing = format!("the missing transactions are '{}", &missing[..50]);
    assert!(error.contains(&missing), "{error}");
    assert_eq!(empty.executed(), "");
}

/// As in docs/getting-started/cluster.md, all nodes have the same file except for their node IDs.
#[test]
fn the_source_in_the_file_is_used_unless_the_cluster_has_one() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("own-source");
    let source = versions.start_source(&scratch, &[]);
    source.run(&["CREATE DATABASE d"]);
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    for node in &cluster.nodes {
        configure_source(node, source.port());
    }
    cluster.bootstrap();
    cluster.wait_source("streaming");
    cluster.wait_executed(&source.executed());
    let unused = "ignoring [source] in the configuration file";
    for node in &cluster.nodes {
        assert!(!node.log().contains(unused), "{}", node.log());
    }

    cluster.nodes[0].stop();
    configure_source(&cluster.nodes[0], 1);
    cluster.nodes[0].start();
    wait::until("its new source is refused", || {
        cluster.nodes[0].log().contains(unused).then_some(())
    });
    source.run(&["CREATE DATABASE e"]);
    cluster.wait_executed(&source.executed());
}

/// Appends a source at this port to a node's configuration, replacing any existing one.
fn configure_source(node: &Node, port: u16) {
    let text = fs::read_to_string(node.config()).expect("a configuration");
    let others = text.split("[source]").next().expect("a beginning");
    let source = format!(
        "[source]\nhost = \"127.0.0.1\"\nport = {port}\nuser = \"{REPL}\"\n\
         password = \"{REPL}\"\nstart = \"earliest\"\n"
    );
    fs::write(node.config(), others.to_owned() + &source).expect("a configuration");
}

/// Returns a query that formats a GTID set as MySQL does, on one line.
fn canonical(set: &str) -> String {
    format!("SELECT REPLACE(GTID_SUBTRACT('{set}', ''), '\\n', '')")
}

#[test]
fn cli_sets_shows_and_stops_a_source_without_leaking_the_password() {
    let versions = Versions::all(V8_0);
    let scratch = Scratch::new("commands");
    let source = versions.start_source(&scratch, &[]);
    let password = "not to be seen anywhere 8ab31";
    source.run(&[
        &format!("CREATE USER 'kb'@'%' IDENTIFIED BY '{password}'"),
        "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO 'kb'@'%'",
    ]);
    let mut cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    let port = source.port().to_string();
    let set = [
        "source",
        "set",
        "--host",
        "127.0.0.1",
        "--port",
        &port,
        "--user",
        "kb",
    ];
    let (text, ok) = node.command(&set, Some(password));
    assert!(ok, "{text}");
    cluster.wait_source("streaming");

    let mut seen = String::new();
    for arguments in [&["status"][..], &["status", "--json"], &["source", "show"]] {
        let (text, ok) = cluster.nodes[0].command(arguments, None);
        assert!(ok, "{text}");
        seen.push_str(&text);
    }
    assert!(seen.contains(&port), "{seen}");
    let (text, ok) = cluster.nodes[0].command(&["source", "unset"], None);
    assert!(ok, "{text}");
    cluster.wait_source("none");
    seen.push_str(&cluster.admin("GET", "/source", "").expect("an answer").body);
    seen.push_str(&cluster.nodes[0].log());
    assert!(!seen.contains(password), "the password was shown:\n{seen}");

    let data = cluster.nodes[0].data();
    cluster.nodes[0].stop();
    assert!(
        !any_file_contains(&data, password.as_bytes()),
        "the password lies in clear in the data directory"
    );
}

/// Whether any file under `directory` contains these bytes.
fn any_file_contains(directory: &std::path::Path, needle: &[u8]) -> bool {
    std::fs::read_dir(directory)
        .expect("a directory")
        .flatten()
        .any(|entry| {
            let path = entry.path();
            if path.is_dir() {
                return any_file_contains(&path, needle);
            }
            let bytes = std::fs::read(&path).unwrap_or_default();
            bytes.windows(needle.len()).any(|window| window == needle)
        })
}
