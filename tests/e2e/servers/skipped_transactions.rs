//! Tests a new source that has skipped stored transactions, or has some that kingbus cannot get.

use std::collections::VecDeque;
use std::thread::sleep;
use std::time::Duration;

use kingbus_harness::check::wait_same_executed;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::proxy::Mode;
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use kingbus_harness::wait;

use super::accept_loss::{
    commit_by_hand, mysqlbinlog, replica_of_node, wait_refused, write_unreplicated,
};
use super::catch_up::{beside_a_tool, kill_source, promote};
use crate::sinks::wait_delivered;
use crate::sinks::webhook::listen;

/// Commits a transaction, and returns its GTID.
fn insert_one(source: &Server) -> String {
    let before = source.executed();
    source.run(&["INSERT INTO shop.items VALUES (9, 'butter')"]);
    let subtract = format!("SELECT GTID_SUBTRACT(@@GLOBAL.gtid_executed, '{before}')");
    source.row(&subtract).expect("a set")
}

#[test]
fn slow_skip_is_found_however_much_the_server_has_applied_after_it() {
    for version in [Version::V8_4, Version::V5_7] {
        let (mut set, operator, _proxy) = beside_a_tool("skipped-early", version);
        let (source, promoted) = (&set.servers[0], &set.servers[1]);
        promoted.run_translated(&["STOP REPLICA"]);
        let skipped = insert_one(source);
        let inserts = (0..2_500).map(|n| format!("INSERT INTO shop.writes VALUES (NULL, {n}, 0)"));
        let inserts = Vec::from_iter(inserts);
        source.run(&Vec::from_iter(inserts.iter().map(String::as_str)));
        // The last commit is then later than the originals of the others, but not than their copies.
        sleep(Duration::from_secs(5));
        source.run(&["INSERT INTO shop.items VALUES (4, 'salt')"]);
        commit_by_hand(promoted, &skipped);
        promoted.run_translated(&["START REPLICA"]);
        wait_same_executed(source, promoted);
        kill_source(&mut set);
        promote(&set.servers[1]);
        set.servers[1].run(&["INSERT INTO shop.items VALUES (5, 'oats')"]);
        set.wait_alert("promoted-too-early", &format!("in place of {skipped},"));
        operator
            .run(&format!("source accept-loss {} --yes", set.address(1)))
            .expect(0, "Replicating from");
        set.wait_cleared(&["promoted-too-early", "source-differs"]);
    }
}

#[test]
fn slow_skip_is_found_although_later_transactions_are_missing_too() {
    let (mut set, operator, proxy) = beside_a_tool("skipped-and-missing", Version::V8_4);
    let (source, promoted) = (&set.servers[0], &set.servers[1]);
    promoted.run(&["STOP REPLICA"]);
    let skipped = insert_one(source);
    source.run(&["INSERT INTO shop.items VALUES (4, 'salt')"]);
    commit_by_hand(promoted, &skipped);
    promoted.run(&["START REPLICA"]);
    wait_same_executed(source, promoted);
    let missing = write_unreplicated(&set, &proxy);
    kill_source(&mut set);
    promote(&set.servers[1]);
    set.servers[1].run(&["INSERT INTO shop.items VALUES (5, 'oats')"]);
    set.wait_alert("promoted-too-early", &missing);

    let accept = format!("source accept-loss {}", set.address(1));
    operator.run(&format!("{accept} --yes")).expect(
        3,
        &format!("has skipped the stored transactions {skipped}."),
    );
    operator
        .run(&format!("{accept} --dry-run"))
        .expect(0, "shop.items: 1 inserted");
    operator.run(&format!("{accept} --yes")).expect(0, "");
    set.wait_cleared(&["promoted-too-early", "source-differs"]);
    let changes = operator.run("changes --after earliest --until latest --tables shop.items");
    let changes = changes.expect(0, "salt").output;
    assert!(!changes.contains("butter") && !changes.contains("milk"));
}

#[test]
fn slow_gap_that_gtid_slave_pos_covers_is_found() {
    let (mut set, _operator, proxy) = beside_a_tool("skipped-mariadb", Version::Maria10_11);
    let (source, promoted) = (&set.servers[0], &set.servers[1]);
    promoted.run_translated(&["STOP REPLICA"]);
    proxy.set(Mode::Closed);
    source.run(&["INSERT INTO shop.items VALUES (2, 'milk')"]);
    let position: String = source.row("SELECT @@gtid_binlog_pos").expect("a position");
    promoted.run(&[&format!("SET GLOBAL gtid_slave_pos = '{position}'")]);
    kill_source(&mut set);
    promote(&set.servers[1]);
    set.servers[1].run(&["INSERT INTO shop.items VALUES (5, 'oats')"]);
    set.wait_alert("promoted-too-early", &position);
}

#[test]
fn slow_transaction_that_mariadb_has_skipped_before_others_needs_a_comparison() {
    for (version, domain) in [(Version::Maria10_11, 7), (Version::Maria11_8, 0)] {
        let (mut set, _operator, _proxy) = beside_a_tool("skipped-middle", version);
        let (source, promoted) = (&set.servers[0], &set.servers[1]);
        let in_domain = format!("SET gtid_domain_id = {domain}");
        source.run(&[
            &in_domain,
            "CREATE TABLE shop.large (data LONGBLOB)",
            "SET gtid_domain_id = 0",
        ]);
        source.run(&["INSERT INTO shop.large VALUES (REPEAT('x', 2000000))"]);
        wait_same_executed(source, promoted);
        promoted.run_translated(&["STOP REPLICA"]);
        source.run(&[
            &in_domain,
            "INSERT INTO shop.items VALUES (2, 'milk')",
            "SET gtid_domain_id = 0",
        ]);
        let position: String = source.row("SELECT @@gtid_binlog_pos").expect("a position");
        promoted.run(&[&format!("SET GLOBAL gtid_slave_pos = '{position}'")]);
        source.run(&["INSERT INTO shop.items VALUES (4, 'salt')"]);
        promoted.run_translated(&["START REPLICA"]);
        wait_same_executed(source, promoted);
        kill_source(&mut set);
        promote(&set.servers[1]);
        set.servers[1].run(&["INSERT INTO shop.items VALUES (5, 'oats')"]);
        set.wait_alert("source-differs", "filtered out or skipped");
    }
}

/// Starts a source and a replica that is no candidate.
fn without_candidates(name: &str) -> (ReplicaSet, Operator) {
    let layout = Layout {
        managed: false,
        semi_sync: false,
        ..Layout::PAIR
    };
    let set = ReplicaSet::start(name, layout);
    let mut operator = Operator::of(
        &set.scratch,
        &set.cluster.nodes[0],
        set.servers[0].version(),
    );
    operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
    wait_same_executed(&set.servers[0], &set.servers[1]);
    (set, operator)
}

#[test]
fn slow_unwatched_server_that_has_purged_the_last_transaction_needs_a_comparison() {
    let (mut set, operator) = without_candidates("skipped-purged");
    let replica = replica_of_node(&set, "connected");
    let (source, promoted) = (&set.servers[0], &set.servers[1]);
    promoted.run(&["STOP REPLICA", "SET GLOBAL super_read_only = OFF"]);
    source.run(&["INSERT INTO shop.writes VALUES (NULL, 0, 0)"]);
    wait_same_executed(source, &replica);
    let subtract = format!(
        "SELECT GTID_SUBTRACT(@@GLOBAL.gtid_executed, '{}')",
        promoted.executed()
    );
    commit_by_hand(promoted, &source.row::<String>(&subtract).expect("a set"));
    wait::until("it is purged", || {
        promoted.purge(&promoted.newest_binlog());
        (promoted.binlog_files().len() == 1).then_some(())
    });
    kill_source(&mut set);
    promote(&set.servers[1]);
    let set_source = format!("source set --host {} --user {REPL}", set.address(1));
    operator
        .run(&set_source)
        .expect(3, "its binlog does not show");
    operator.run(&set_source).expect(0, "");
    set.wait_alert("source-differs", "may differ");
    let rebuild = format!("replicas rebuild {} --dry-run", super::address(&replica));
    operator.run(&rebuild).expect(1, "the only correct copy");
}

#[test]
fn slow_new_source_with_unstored_gtids_from_a_dump_stops_the_readers() {
    const LOADED: &str = "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa:1-2";
    let (mut set, operator) = without_candidates("skipped-dump");
    let replica = replica_of_node(&set, "connected");
    let before = set.status().expect("a status");
    kill_source(&mut set);
    let promoted = &set.servers[1];
    promote(promoted);
    promoted.run(&[&format!("SET GLOBAL gtid_purged = '+{LOADED}'")]);
    promoted.run(&["INSERT INTO shop.writes VALUES (NULL, 0, 0)"]);
    let set_source = format!("source set --host {} --user {REPL}", set.address(1));
    operator
        .run(&set_source)
        .expect(3, &format!("has {LOADED}, but not in its binlog"));
    set.cluster.wait_executed(&promoted.executed());
    wait_refused(&replica, LOADED);
    assert!(replica.rows::<u64>("SELECT id FROM shop.writes").is_empty());

    let changes = |after: &str| operator.run(&format!("changes --after {after} --until latest"));
    changes(&before["scn"].to_string()).expect(1, "could not get");
    let after = set.status().expect("a status");
    changes(&after["scn"].to_string()).expect(0, "");
    let read = |status: &serde_json::Value, position: &str| {
        let (port, file) = (set.cluster.nodes[0].port(), &status["binlog"]["file"]);
        let file = file.as_str().expect("a name");
        let line =
            format!("-R -h127.0.0.1 -P{port} -u{REPL} -p{REPL} --to-last-log -j{position} {file}");
        mysqlbinlog(promoted.version(), &Vec::from_iter(line.split(' ')))
    };
    for position in ["4", &before["binlog"]["position"].to_string()] {
        let crossing = read(&before, position);
        assert!(crossing.contains("could not get"), "{position}: {crossing}");
    }
    let later = read(&after, "4");
    assert!(later.contains("INSERT INTO `shop`.`writes`"), "{later}");

    let (webhook, _) = listen(VecDeque::new());
    let add = format!("sinks add s --url http://{webhook}/");
    operator
        .run(&format!("{add} --after earliest"))
        .expect(1, "could not get");
    changes("earliest").expect(1, "could not get");
    changes("earliest --skip-errors").expect(0, "writes");
    operator.run(&add).expect(0, "");
    operator.run("sinks pause s").expect(0, "");

    // On the same server, and with no transaction after it, the gap leaves the SCN as it was.
    promoted.run(&[&format!(
        "SET GLOBAL gtid_purged = '+{}'",
        LOADED.replace('a', "b")
    )]);
    set.cluster.wait_executed(&promoted.executed());
    changes(&after["scn"].to_string()).expect(1, "could not get");
    promoted.run(&["INSERT INTO shop.writes VALUES (NULL, 1, 1)"]);
    set.cluster.wait_executed(&promoted.executed());
    let crossing = read(&after, &after["binlog"]["position"].to_string());
    assert!(crossing.contains("could not get"), "{crossing}");
    let last = set.status().expect("a status");
    changes("latest --consumer c --save=true").expect(0, "");
    assert_eq!(
        set.status().expect("a status")["consumers"][0]["scn"],
        last["scn"]
    );
    promoted.run(&["INSERT INTO shop.writes VALUES (NULL, 2, 2)"]);
    set.cluster.wait_executed(&promoted.executed());
    let later = read(&last, &last["binlog"]["position"].to_string());
    assert!(later.contains("INSERT INTO"), "{later}");
    operator.run("sinks resume s").expect(0, "");
    wait_delivered(&set.cluster.nodes[0], "s");
    operator.run("sinks show s").expect(0, "stale");
}
