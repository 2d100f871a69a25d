//! Tests that an armed failover happens although a server or a channel was impaired beforehand.

use std::{fs, thread};

use kingbus_harness::check::{assert_same_data, follow, move_to, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V8_0, V8_4};
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::proxy::{Mode, Proxy};
use kingbus_harness::replica_set::{
    Layout, ReplicaSet, alerts_in, connect_as_app, failover_in, kill_dump_threads,
};
use kingbus_harness::{disk, wait};
use mysql::prelude::Queryable;

use super::{assert_contains, general_log, write};

const LAYOUT: Layout = Layout {
    versions: Versions::all(V8_4).source_min(V8_0),
    ..Layout::PAIR
};

const ARM: [&str; 5] = ["failover", "enable", "--after", "1s", "--promote"];

const CREATE_BLOBS: &str = "CREATE TABLE shop.blobs (id SERIAL, v BLOB)";

/// About 1 MB in many events.
const INSERT_BLOBS: &str = "INSERT INTO shop.blobs (v) \
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100) \
    SELECT REPEAT('x', 10000) FROM n";

#[test]
fn slow_source_with_a_full_disk_is_named_and_replaced() {
    let mut set = ReplicaSet::start("full-source", LAYOUT);
    let Some(small) = set.servers[0].restart_on_small_disk() else {
        return;
    };
    let source = &set.servers[0];
    source.run(&[CREATE_BLOBS]);
    set.wait_ready(1);
    disk::fill(&small.join("ballast"), 0);
    let mut client = connect_as_app(source.port()).expect("a connection");
    let commit = thread::spawn(move || client.query_drop(INSERT_BLOBS));

    set.wait_alert("no-writable-server", "binlog");
    set.wait_cleared(&["commits-blocked"]);
    let hanging = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'repl' AND time > 5 \
                   AND info LIKE 'SHOW%'";
    assert_eq!(source.row(hanging), Some(1));
    assert_contains(&set.succeeds(&["switchover"]), &["SIGKILL"]);
    write(&set.servers[1]);
    set.servers[0].kill();
    assert!(commit.join().expect("no panic").is_err());
}

/// After a restart, that channel would acknowledge the commits that are waiting on the old source.
#[test]
fn direct_channel_is_removed_before_the_first_write() {
    let mut set = ReplicaSet::start("direct-channel", LAYOUT);
    let candidate = &set.servers[1];
    move_to(candidate, set.servers[0].port());
    let log = candidate.directory().join("general.log");
    candidate.run(&[
        &format!("SET GLOBAL general_log_file = '{}'", log.display()),
        "SET GLOBAL general_log = ON",
    ]);
    write(&set.servers[0]);
    wait_same_executed(&set.servers[0], candidate);
    set.succeeds(&ARM);
    set.wait_ready(1);

    set.servers[0].kill();
    set.wait_source(1);
    write(&set.servers[1]);
    let log = general_log(&set.servers[1]);
    let (before, _) = log
        .split_once("GLOBAL read_only = OFF")
        .expect("a promotion");
    let reset = set.servers[1].version().translate("RESET REPLICA ALL");
    assert!(before.contains(&reset), "{before}");
}

#[test]
fn half_a_transaction_does_not_hold_up_the_promotion() {
    let mut set = ReplicaSet::start("half-transaction", LAYOUT);
    let link = Proxy::start(set.servers[0].port());
    let candidate = &set.servers[1];
    move_to(candidate, link.port());
    candidate.run(&[
        "STOP REPLICA",
        "CHANGE REPLICATION SOURCE TO SOURCE_CONNECT_RETRY = 3600",
        "START REPLICA",
    ]);
    set.servers[0].run(&[CREATE_BLOBS]);
    wait_same_executed(&set.servers[0], candidate);
    set.succeeds(&ARM);
    set.wait_ready(1);

    // The receiver reconnects once at once, and must not get the rest.
    link.drop_requests_with(REPL);
    link.close_once_after(500_000);
    set.servers[0].run(&[INSERT_BLOBS]);
    wait::until("a worker has begun the transaction", || {
        candidate
            .row::<String>("SELECT @@GLOBAL.gtid_owned")
            .filter(|owned| !owned.is_empty())
    });
    set.servers[0].kill();
    set.wait_source(1);

    let candidate = &set.servers[1];
    assert_eq!(candidate.row("SELECT COUNT(*) FROM shop.blobs"), Some(100));
    // An applier that gives up after a minute logs this.
    let log = fs::read_to_string(candidate.directory().join("error.log")).expect("a log");
    assert!(!log.contains("inconsistent state"), "{log}");
}

#[test]
fn slow_only_copy_is_awaited_while_its_applier_is_blocked() {
    let layout = Layout {
        servers: 3,
        semi_sync: false,
        proxied: true,
        ..LAYOUT
    };
    let mut set = ReplicaSet::start("blocked-applier", layout);
    let (source, direct) = (&set.servers[0], &set.servers[2]);
    move_to(direct, source.port());
    source.run(&[CREATE_BLOBS]);
    wait_same_executed(source, direct);
    set.succeeds(&[&ARM[..], &["--allow-data-loss"]].concat());
    set.wait_ready(1);
    let mut report = direct.connect();
    report
        .query_drop("LOCK TABLES shop.blobs READ")
        .expect("a lock");
    set.proxies[0].set(Mode::Closed);
    source.run(&["INSERT INTO shop.blobs (v) VALUES ('x')"]);
    let waiting = "SELECT 1 FROM information_schema.processlist WHERE state LIKE '%metadata lock'";
    wait::until("the applier is blocked", || direct.row::<u8>(waiting));
    set.servers[0].kill();

    set.wait_alert("no-successor", "waiting for a lock");
    let next = set.wait_status("there is a next source", |status| {
        failover_in(status)["next"].as_str().map(str::to_owned)
    });
    assert_eq!(next, set.address(2));
    drop(report);
    set.wait_source(2);
    assert_eq!(
        set.servers[2].row("SELECT COUNT(*) FROM shop.blobs"),
        Some(1)
    );
}

#[test]
fn source_that_rejects_the_password_is_replaced_when_it_dies() {
    let mut set = ReplicaSet::start("rejected-password", LAYOUT);
    set.succeeds(&ARM);
    set.wait_ready(1);
    let source = &set.servers[0];
    source.run(&[
        "SET sql_log_bin = 0",
        "ALTER USER repl IDENTIFIED BY 'other'",
        "SET GLOBAL log_error_verbosity = 3",
    ]);
    set.wait_alert("source-misconfigured", "1045");
    kill_dump_threads(&mut source.connect());
    wait::until("kingbus checks that it is alive", || {
        let log = fs::read_to_string(source.directory().join("error.log")).ok()?;
        (log.matches("kingbus_ping_").count() > 3).then_some(())
    });
    assert_eq!(set.writable(), [0]);

    set.servers[0].kill();
    set.wait_source(1);
    assert_contains(&set.follower().eventually(&["status"]), &["SIGKILL"]);
}

#[test]
fn slow_attached_source_outlives_its_node() {
    let mut set = ReplicaSet::start("attached-moves", Layout { nodes: 3, ..LAYOUT });
    set.wait_ready(1);
    set.succeeds(&["switchover", "--attach-old-source"]);
    set.kill_node_of(0);
    write(&set.servers[1]);
    wait::until("it replicates again", || {
        (set.servers[0].executed() == set.servers[1].executed()).then_some(())
    });
    assert_same_data(&set.servers[1], &set.servers[0]);
}

#[test]
fn slow_candidate_of_a_private_stream_catches_up_with_its_own_account() {
    let mut set = ReplicaSet::start("private-stream", Layout { nodes: 3, ..LAYOUT });
    set.succeeds(&["candidates", "remove", &set.address(1)]);
    // A follower lists the candidates of the leader's last report.
    for node in &set.cluster.nodes {
        node.wait_output(&["candidates"], "There is no candidate");
    }
    assert_contains(&set.succeeds(&ARM), &["no candidate", "fence"]);
    set.follower().eventually(&["failover", "disable"]);
    set.succeeds(&["source", "unset"]);
    set.servers[1].run(&["STOP REPLICA", "RESET REPLICA ALL"]);
    for node in &mut set.cluster.nodes {
        let text = fs::read_to_string(node.config()).expect("a configuration");
        let text = text.replace("[replicas]", "[replicas]\nall_streams = false");
        fs::write(node.config(), text).expect("a configuration");
        node.reload();
    }
    let password = set.scratch.path().join("password");
    fs::write(&password, REPL).expect("a file");
    let password = format!("--password-file {}", password.display());
    let node = &set.cluster.nodes[0];
    for line in [
        format!(
            "streams add shop --host 127.0.0.1 --port {} --user {REPL} {password}",
            set.port(0)
        ),
        format!("users add own {password} --stream shop"),
        format!(
            "candidates add {} --user {REPL} {password} --stream shop",
            set.address(1)
        ),
        "failover enable --after 1s --promote --stream shop".to_owned(),
    ] {
        node.eventually(&line.split(' ').collect::<Vec<_>>());
    }
    let wait_disarmed = |expected: bool| {
        wait::until(&format!("disarmed: {expected}"), || {
            let status = node.stream_status("shop")?;
            let is_disarmed = alerts_in(&status).any(|alert| alert.1.contains("all_streams"));
            (is_disarmed == expected).then_some(())
        })
    };
    wait_disarmed(true);
    follow_as(&set.servers[1], set.cluster.ports()[2], "own@shop");
    wait_disarmed(false);

    set.kill_node_of(1);
    write(&set.servers[0]);
    set.servers[0].kill();
    wait::until("the candidate is promoted", || {
        (set.writable() == [1]).then_some(())
    });
    assert_eq!(
        set.servers[1].row("SELECT COUNT(*) FROM shop.writes"),
        Some(1)
    );
}

fn follow_as(replica: &Server, port: u16, user: &str) {
    follow(replica, &[port]);
    let change = format!("CHANGE REPLICATION SOURCE TO SOURCE_USER = '{user}'");
    replica.run(&["STOP REPLICA", &change, "START REPLICA"]);
}
