//! Tests when automatic failover replaces the source and when it must not, and what becomes of the old
//! source.

use std::thread;

use kingbus_harness::check::{assert_same_data, replica_status, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::proxy::Mode;
use kingbus_harness::replica_set::{
    FullSlots, Layout, ReplicaSet, connect_as_app, failover_in, is_on, kill_dump_threads,
};
use kingbus_harness::wait::{self, seconds};
use mysql::prelude::Queryable;

use super::{INSERT, assert_contains, wait_writable, wait_writer, write};

#[test]
fn sound_candidate_takes_over_and_old_sources_are_fenced() {
    let versions = Versions::all(Version::V8_0).source_min(Version::V8_0);
    let layout = Layout {
        servers: 3,
        versions,
        proxied: true,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("automatic", layout);
    // The preferred candidate has an errant transaction. It still serves as a replica.
    set.servers[1].run(&[
        "SET GLOBAL super_read_only = OFF",
        "CREATE DATABASE errant",
        "SET GLOBAL super_read_only = ON",
    ]);
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "1s",
        "--promote",
        "--attach-old-source",
    ]);
    write(&set.servers[0]);
    set.wait_alert("candidate-diverged", &set.address(1));
    set.wait_ready(2);
    wait_fence(&set, "failover_fence", "semi-sync");

    set.servers[0].kill();
    set.wait_source(2);
    assert_eq!(set.writable(), [2]);
    wait_writer(&set, Some(2));
    wait_fence(&set, "fence", "semi-sync");
    assert!(is_on(&set.servers[2], "rpl_semi_sync_source_enabled"));
    write(&set.servers[2]);
    wait_same_executed(&set.servers[2], &set.servers[1]);

    let summary = set.follower().wait_output(&["failover"], "Last operation");
    assert_contains(&summary, &["Failover from", "Data loss: none"]);
    assert!(
        summary.contains("blocked: errant_gtids") || summary.contains("an earlier leader"),
        "{summary}"
    );

    // The old source restarts writable, with nothing errant.
    set.servers[0].resume();
    wait_fence(&set, "fence", "read-only");
    set.wait_ready(0);
    assert!(is_on(&set.servers[0], "super_read_only"));
    wait_same_executed(&set.servers[2], &set.servers[0]);
    assert_same_data(&set.servers[2], &set.servers[0]);

    // The new source is cut off from kingbus, but not from a client, whose commit waits for semi-sync.
    let mut client = connect_as_app(set.servers[2].port()).expect("a connection");
    set.proxies[2].set(Mode::Closed);
    wait::until("kingbus is disconnected", || {
        (set.status()?["source"]["state"] != "streaming").then_some(())
    });
    let commit = thread::spawn(move || client.query_drop(INSERT));
    set.wait_source(0);
    write(&set.servers[0]);
    assert!(!commit.is_finished(), "the commit waits");
    set.proxies[2].set(Mode::Pass);
    wait_writable(&set, &[0]);
    assert!(
        commit.join().expect("no panic").is_err(),
        "the old source acknowledged a commit"
    );
    set.wait_alert("candidate-diverged", &set.address(2));
    wait::until("the old source accepts readers again", || {
        connect_as_app(set.servers[2].port()).ok()
    });
    assert_eq!(
        set.servers[2].row::<mysql::Row>("SHOW REPLICA STATUS"),
        None,
        "it is not attached"
    );
    assert_eq!(
        replica_status(&set.servers[1], "Replica_SQL_Running"),
        "Yes"
    );
}

#[test]
fn full_source_is_kept_and_a_blind_time_needs_an_operator() {
    let versions = Versions::all(Version::V5_7);
    let layout = Layout {
        versions,
        semi_sync: false,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("blind", layout);
    let text = set.succeeds(&["failover", "enable", "--after", "1s", "--promote"]);
    assert_contains(&text, &["no fence", "will wait", "would lose"]);
    set.wait_alert("source-misconfigured", "--allow-data-loss");
    set.succeeds(&["failover", "set", "--allow-data-loss"]);
    set.wait_ready(1);
    wait_fence(&set, "failover_fence", "none");
    let keeps_source = |set: &ReplicaSet| {
        wait::throughout("the candidate stays read-only", seconds(4), || {
            is_on(&set.servers[1], "read_only")
        });
    };

    let full = FullSlots::fill(&set.servers[0]);
    set.wait_status("the source is full", |status| {
        status["source"].to_string().contains("1040").then_some(())
    });
    keeps_source(&set);
    drop(full);
    set.wait_source(0);
    set.wait_ready(1);

    // kingbus is locked out, and the source commits without it before it dies.
    set.servers[0].run(&[
        "SET sql_log_bin = 0",
        "ALTER USER 'repl'@'%' IDENTIFIED BY 'rotated'",
    ]);
    kill_dump_threads(&mut set.servers[0].connect());
    keeps_source(&set);
    set.wait_alert("no-usable-candidate", "would wait for an operator");
    write(&set.servers[0]);
    set.servers[0].kill();
    set.wait_alert("no-successor", "--force");
    assert_contains(&set.fails(&["switchover"]), &["was lagging", "--force"]);
    assert!(set.writable().is_empty());

    set.succeeds(&["switchover", "--force"]);
    write(&set.servers[1]);
    wait_fence(&set, "fence", "none");
    set.wait_alert("source-misconfigured", "SIGKILL");
    set.servers[0].resume();
    set.wait_alert("multiple-writable-servers", &set.address(0));
    wait_writer(&set, Some(1));
    set.servers[0].run(&[
        "SET sql_log_bin = 0",
        "ALTER USER 'repl'@'%' IDENTIFIED BY 'repl'",
    ]);
    wait_writable(&set, &[1]);
    set.wait_alert("candidate-diverged", &set.servers[0].uuid());
    set.wait_cleared(&["multiple-writable-servers", "no-successor"]);
}

fn wait_fence(set: &ReplicaSet, field: &str, fence: &str) {
    set.wait_status(&format!("{field} is {fence}"), |status| {
        (failover_in(status)[field] == fence).then_some(())
    });
}
