//! Tests that changes are checked before they are stored, and that operations and risks are visible.

use std::fs;

use kingbus_harness::check::follow;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::REPL;
use kingbus_harness::mysqld::Version::{V8_0, V8_4};
use kingbus_harness::replica_set::{Layout, ReplicaSet, failover_in};
use kingbus_harness::{ports, wait};
use mysql::prelude::Queryable;

use super::{assert_contains, wait_writable, write};

#[test]
fn broken_settings_are_refused_and_a_switchover_can_be_canceled() {
    let layout = Layout {
        nodes: 3,
        versions: Versions::all(V8_4).source_min(V8_0),
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("operator-safety", layout);
    let (source, candidate) = (&set.servers[0], &set.servers[1]);
    set.wait_ready(1);
    let with_typo = |arguments: &[&str]| set.follower().command(arguments, Some("typo"));
    for arguments in [
        &["source", "set"][..],
        &["candidates", "add", &set.address(1)],
    ] {
        let (text, succeeded) = with_typo(arguments);
        assert!(!succeeded, "{text}");
        assert_contains(&text, &["error 1045", "--force"]);
    }
    let leader_id = set.cluster.nodes[set.cluster.leader()].id.to_string();
    for command in [
        &["source", "pause"][..],
        &["source", "unset"],
        &["leader", "transfer"],
        &["members", "demote", &leader_id],
        &["members", "drain", &leader_id],
        &["source", "set", "--semi-sync=false"],
        &["source", "set", "--user", "typo", "--force"],
        &["source", "set", "--host", &set.address(1), "--force"],
    ] {
        let arguments = [command, &["--dry-run", "--json"]].concat();
        wait::until(&format!("{arguments:?} predicts a stall"), || {
            let (text, _) = set.follower().command(&arguments, Some(REPL));
            text.contains("\"blocks_commits\": true").then_some(())
        });
    }
    set.follower().refuses(
        &["leader", "transfer", "9", "--dry-run"],
        "not a reachable voter",
    );
    set.follower().refuses(
        &["members", "demote", "1", "2", "3", "--dry-run"],
        "last voter",
    );
    assert_contains(
        &set.fails(&["source", "set", "--host", &set.address(1), "--dry-run"]),
        &["is a replica of kingbus"],
    );
    set.succeeds(&["source", "set", "--semi-sync=false", "--dry-run"]);
    assert_contains(&set.succeeds(&["source", "show"]), &["semi_sync: true"]);
    write(source);
    let absent_port = ports::free();
    let absent = format!("127.0.0.1:{absent_port}");
    let (text, succeeded) = with_typo(&["candidates", "add", &absent, "--user", "repl"]);
    assert!(succeeded && text.contains("do not work yet"), "{text}");
    let is_listed = || {
        let candidates = set.follower().call("GET", "/v1/source/candidates", "");
        let candidates = candidates.json()["candidates"].to_string();
        candidates.contains(&format!("\"port\":{absent_port}"))
    };
    assert!(is_listed());
    set.follower().succeeds(&["candidates", "remove", &absent]);
    assert!(!is_listed());

    let mut report = candidate.connect();
    report
        .query_drop("LOCK TABLES shop.writes READ")
        .expect("a lock");
    write(source);
    let output = set.scratch.path().join("switchover.log");
    let mut command = set.follower().spawn(&["switchover"], &output);
    let step = format!("to {}: preparing", set.address(1));
    let printed = || fs::read_to_string(&output).unwrap_or_default();
    wait::until("the command prints its step", || {
        printed().contains(&step).then_some(())
    });
    assert_contains(&set.follower().eventually(&["status"]), &[&step]);
    set.follower().eventually(&["switchover", "--cancel"]);
    wait::until("the command ends", || command.ended());
    assert_contains(&printed(), &["was canceled"]);
    drop(report);
    wait_writable(&set, &[0]);
    set.wait_status("no operation is left", |status| {
        failover_in(status)["operation"].is_null().then_some(())
    });

    candidate.run_translated(&[
        "SET GLOBAL super_read_only = OFF",
        "INSTALL PLUGIN rpl_semi_sync_replica SONAME 'semisync_replica.so'",
        "SET GLOBAL rpl_semi_sync_replica_enabled = ON",
        "STOP REPLICA",
        "RESET REPLICA ALL",
    ]);
    follow(candidate, &[source.port()]);
    set.wait_alert("source-does-not-wait", "Another semi-sync replica");
    set.succeeds(&["failover", "enable", "--after", "1h"]);
    set.wait_alert("source-does-not-wait", "--semi-sync=false");
    assert_contains(
        &set.follower().command(&["doctor"], None).0,
        &["--semi-sync=false"],
    );
    set.follower().eventually(&["failover", "disable"]);

    let leader = set.cluster.leader();
    let dead = (leader + 1) % 3;
    candidate.run_translated(&["STOP REPLICA", "RESET REPLICA ALL"]);
    follow(candidate, &[set.cluster.nodes[dead].port()]);
    let is_listed = |set: &ReplicaSet| {
        let replicas = set.cluster.nodes[leader]
            .call("GET", "/v1/replicas", "")
            .body;
        replicas.to_string().contains("behind_ms")
    };
    wait::until("the replica is listed", || is_listed(&set).then_some(()));
    set.cluster.nodes[dead].kill();
    wait::until("a dead node has no replicas", || {
        (!is_listed(&set)).then_some(())
    });
    let (text, _) = set.cluster.nodes[leader].command(&["doctor"], None);
    assert_contains(
        &text,
        &["2 of 3 voters are known to be up", "has no current report"],
    );
    assert!(!text.contains("All nodes run the same version"), "{text}");
}
