//! Tests purging: replicas that need purged binlog get an error, others continue, and a node that
//! missed it catches up.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use kingbus_harness::check::{follow, move_to, replica_status, wait_row, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Server;
use kingbus_harness::mysqld::Version::{V5_7, V8_0, V8_4};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::terminal::Terminal;
use kingbus_harness::topology::Topology;
use kingbus_harness::wait::{self, seconds};
use kingbus_harness::{alerts, binaries};
use rustix::process::{Pid, Signal, kill_process};

fn insert(source: &Server, number: u32) {
    source.run(&[&format!("INSERT INTO later_.kept VALUES ({number})")]);
}

fn count(number: u32) -> String {
    format!("SELECT COUNT(*) FROM later_.kept WHERE number = {number}")
}

#[test]
fn a_replica_gets_the_purged_gtids_error_and_a_lagging_node_catches_up() {
    // The replica needs asynchronous connection failover.
    let versions = Versions::all(V8_0).replica_min(V8_0);
    let mut stage = Topology::start("purge", 3, versions, &[]);
    stage.source.run(&["CREATE DATABASE early_"]);
    wait_same_executed(&stage.source, &stage.replica);
    let away = (stage.cluster.leader() + 1) % 3;
    stage.cluster.nodes[away].stop();

    for number in 0..20 {
        let table = format!("CREATE TABLE early_.t{number} (number BIGINT PRIMARY KEY)");
        stage.source.run(&[&table, "FLUSH BINARY LOGS"]);
    }
    let purged = stage.source.executed();
    let newest = stage.source.newest_binlog();
    stage.source.run(&[
        "CREATE DATABASE later_",
        "CREATE TABLE later_.kept (number BIGINT PRIMARY KEY)",
    ]);
    insert(&stage.source, 1);
    wait_same_executed(&stage.source, &stage.replica);

    stage.cluster.wait_executed(&stage.source.executed());
    let node = &stage.cluster.nodes[(away + 1) % 3];
    let (text, done) = node.command(&["purge", "--before", "nosuch.000001"], None);
    assert!(
        !done && text.contains("binlog file nosuch.000001 does not exist"),
        "{text}"
    );
    let dry_run = |arguments: &[&str], expected: &str| {
        let (text, done) = node.command(&[arguments, &["--dry-run"]].concat(), None);
        assert!(done && text.contains(expected), "{arguments:?}: {text}");
    };
    dry_run(
        &["purge", "--before", &newest],
        &format!("GTIDs {purged}\n"),
    );
    dry_run(&["purge", "--before", "now"], "Deletes 20 files");
    dry_run(&["retention", "set", "--size", "1B"], "Deletes 20 files");
    dry_run(&["retention", "set", "--age", "7d"], "Deletes no binlog");
    dry_run(&["retention", "unset"], "unlimited");
    dry_run(
        &["members", "remove", &(away + 1).to_string()],
        "with 2 of 2 up",
    );
    let status = node.status().expect("a status");
    assert_eq!(status["purged"], "");
    assert_eq!(status["retention_agreed"], false);
    assert_eq!(status["members"].as_array().map(Vec::len), Some(3));

    node.eventually(&["purge", "--before", &newest]);
    wait::until("the node has purged", || {
        node.text("/purged").filter(|set| *set == purged)
    });
    assert_eq!(node.text("/first_file").as_deref(), Some(&*newest));

    // An empty replica gets an error listing the missing GTIDs, and continues once they are in its
    // `gtid_purged`.
    let fresh = versions.start_replica(&stage.scratch, "fresh", &[]);
    follow(&fresh, &[node.port()]);
    let error = wait::until("it is refused", || {
        let error = replica_status(&fresh, "Last_IO_Error");
        error.contains("missing transactions").then_some(error)
    });
    assert!(error.contains(&purged), "{error}");
    fresh.run(&[
        "STOP REPLICA",
        &format!("SET GLOBAL gtid_purged = '{purged}'"),
        "START REPLICA",
    ]);
    wait_row(&fresh, &count(1), Instant::now());

    // The node that was down receives a snapshot and the remaining log, and serves it.
    stage.cluster.nodes[away].start();
    stage.cluster.wait_serving();
    insert(&stage.source, 2);
    stage.cluster.wait_executed(&stage.source.executed());
    let node = &stage.cluster.nodes[away];
    assert_eq!(node.text("/purged").as_deref(), Some(&*purged));
    assert_eq!(node.text("/first_file").as_deref(), Some(&*newest));
    move_to(&fresh, node.port());
    insert(&stage.source, 3);
    wait_row(&fresh, &count(3), Instant::now());
    wait_same_executed(&stage.source, &fresh);

    // With a retention period, older files are purged automatically on all nodes.
    for node in &mut stage.cluster.nodes {
        let config = fs::read_to_string(node.config()).expect("a configuration");
        let config = format!("retain_for = \"1s\"\n{config}");
        fs::write(node.config(), config).expect("written");
        node.process().hang_up();
    }
    stage.source.run(&["FLUSH BINARY LOGS"]);
    insert(&stage.source, 4);
    let newest = stage.source.newest_binlog();
    for node in &stage.cluster.nodes {
        wait::until("old files are purged", || {
            (node.text("/first_file")? == newest).then_some(())
        });
    }
    wait_same_executed(&stage.source, &fresh);
}

#[test]
fn slow_stopped_replica_pins_its_binlog_until_it_is_forgotten() {
    let mut stage = Topology::start("stopped-replica", 1, Versions::all(V8_0), &[]);
    let node = &stage.cluster.nodes[0];
    let count = |key: &str| {
        node.status()
            .and_then(|status| Some(status[key].as_array()?.len()))
    };
    wait::until("it is connected", || {
        (count("replicas") == Some(1)).then_some(())
    });
    wait::throughout(
        "it becomes a known replica",
        Duration::from_secs(13),
        || count("replicas") == Some(1),
    );
    stage.replica.run_translated(&["STOP REPLICA"]);
    stage.source.run(&[
        "CREATE DATABASE missed_",
        "FLUSH BINARY LOGS",
        "CREATE DATABASE later_",
    ]);
    stage.cluster.wait_executed(&stage.source.executed());
    wait::until("it is missed", || {
        (count("disconnected_replicas") == Some(1)).then_some(())
    });
    let newest = stage.source.newest_binlog();
    let purge = ["purge", "--before", &newest];
    node.refuses(&purge, "kingbus replicas forget");
    node.wait_output(
        &[&purge[..], &["--dry-run"]].concat(),
        "disconnected replica",
    );

    stage.cluster.nodes[0].kill();
    stage.cluster.nodes[0].start();
    stage.cluster.wait_source("streaming");
    stage.cluster.nodes[0].refuses(&purge, "kingbus replicas forget");
    stage.cluster.purge(&newest);
}

/// A stalled reader pins the binlog that it has not received, for a grace period.
#[test]
fn slow_alert_names_the_reader_that_pins_old_binlog() {
    let versions = Versions::all(V5_7);
    let stage = Topology::start("held", 1, versions, &[]);
    stage.source.run(&[
        "CREATE DATABASE held_",
        "CREATE TABLE held_.big (id INT PRIMARY KEY, v LONGBLOB)",
    ]);
    let first = stage.source.newest_binlog();
    let node = &stage.cluster.nodes[0];
    let directory = stage.scratch.directory("reader");
    let mut reader = Command::new(binaries::mysql_tool("mysqlbinlog"))
        .args([
            "--no-defaults",
            "--read-from-remote-server",
            "--stop-never",
            "--raw",
        ])
        .args([
            "--host=127.0.0.1",
            "--user=repl",
            "--password=repl",
            "--get-server-public-key",
        ])
        .arg(format!("--port={}", node.port()))
        .arg(format!("--result-file={}/", directory.display()))
        .arg(&first)
        .stderr(Stdio::null())
        .spawn()
        .expect("mysqlbinlog");
    wait::until("it reads", || {
        let status = node.status()?;
        (status["replicas"].as_array()?.len() == 2).then_some(())
    });
    let reads = Pid::from_child(&reader);
    kill_process(reads, Signal::STOP).expect("it runs");
    for number in 0..3 {
        let insert = format!("INSERT INTO held_.big VALUES ({number}, REPEAT('x', 20000000))");
        stage.source.run(&[&insert, "FLUSH BINARY LOGS"]);
    }
    wait_same_executed(&stage.source, &stage.replica);
    let (text, done) = node.command(&["purge", "--before", "now"], None);
    assert!(!done && text.contains("(replica repl@"), "{text}");
    let set = ["retention", "set", "--age", "1s", "--grace-age", "1h"];
    let (text, done) = node.command(&set, None);
    assert!(done, "{text}");
    let text = alerts::wait_raised(&stage.scratch, node, "purge-hindered");
    assert!(text.contains("still reading it"), "{text}");
    assert_eq!(node.text("/first_file").as_ref(), Some(&first));

    kill_process(reads, Signal::CONT).expect("it runs");
    let newest = stage.source.newest_binlog();
    wait::until("old files are purged", || {
        (node.text("/first_file")? == newest).then_some(())
    });
    alerts::wait_cleared(&stage.scratch, node, "purge-hindered", &text);
    reader.kill().expect("it runs");
    reader.wait().expect("it ended");
}

#[test]
fn old_binlog_is_purged_only_while_free_space_is_low() {
    let versions = Versions::all(V8_4);
    let scratch = Scratch::new("free");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    // Nothing is purged unless it frees at least one segment.
    cluster.nodes[0].configure("segment_mib = 8");
    cluster.bootstrap();
    let source = versions.start_source(&scratch, &[]);
    cluster.follow(source.port(), "earliest");
    let (node, first) = (&cluster.nodes[0], source.newest_binlog());
    let keep_free = |size| {
        let (text, done) = node.command(&["retention", "set", "--free", size], None);
        assert!(done, "{text}");
    };
    keep_free("1MB");
    source.run(&[
        "CREATE DATABASE free_",
        "CREATE TABLE free_.big (id INT PRIMARY KEY, v LONGBLOB)",
    ]);
    for number in 0..3 {
        let insert = format!("INSERT INTO free_.big VALUES ({number}, REPEAT('x', 10000000))");
        source.run(&["FLUSH BINARY LOGS", &insert]);
        cluster.wait_executed(&source.executed());
    }
    // The leader checks once a second, beginning ten seconds after it starts.
    thread::sleep(seconds(11));
    assert_eq!(node.text("/first_file").as_ref(), Some(&first));
    keep_free("100000TB");
    let newest = source.newest_binlog();
    wait::until("old files are purged", || {
        (node.text("/first_file")? == newest).then_some(())
    });
}

#[test]
fn retention_changes_only_as_requested_and_confirmed() {
    let scratch = Scratch::new("confirmed");
    let cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];

    let limits = || {
        let status = node.status().expect("a status");
        ["bytes", "seconds"].map(|name| status["retention"][name].as_u64())
    };
    assert_eq!(limits(), [None, None]);

    let set = |flags: &[&str]| {
        node.command(&[&["retention", "set"], flags].concat(), None)
            .1
    };
    assert!(set(&["--age", "1d"]) && set(&["--size", "1GB"]));
    assert!(!set(&[]) && !set(&["--age", "3M"]) && !set(&["--size", "0"]));
    assert_eq!(limits(), [Some(1_000_000_000), Some(86_400)]);
    let patch = |body| {
        cluster
            .admin("PATCH", "/v1/retention", body)
            .expect("an answer")
            .code
    };
    assert_eq!(
        [r#"{"size":"20"}"#, "{}", r#"{"size":"none"}"#].map(patch),
        [400, 400, 200]
    );
    assert_eq!(limits(), [None, Some(86_400)]);

    let on_terminal = |flags: &str| {
        let program = binaries::kingbus();
        Terminal::start(&format!(
            "{} retention set --admin 127.0.0.1:{} {flags}",
            program.display(),
            node.admin()
        ))
    };
    for (answer, seconds) in [("\n", 86_400), ("y\n", 7_200)] {
        let mut terminal = on_terminal("--age 2h");
        terminal.answer("[y/N]", answer);
        terminal.end();
        assert_eq!(limits(), [None, Some(seconds)]);
    }
    on_terminal("--age 3h --yes").end();
    assert_eq!(limits(), [None, Some(10_800)]);
}
