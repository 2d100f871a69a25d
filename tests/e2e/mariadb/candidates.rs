//! Tests the failover checks that only MariaDB needs.

use std::thread;

use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::replica_set::{Layout, ReplicaSet, connect_as_app};
use kingbus_harness::wait;
use mysql::prelude::Queryable;

use super::assert_replicates;

const INSERT: &str = "INSERT INTO shop.writes (client, attempt) VALUES (1, 0)";

pub(crate) fn settings_and_local_writes_are_found(version: Version) {
    let layout = Layout {
        versions: Versions::all(version),
        ..Layout::PAIR
    };
    let set = ReplicaSet::start("mariadb-checks", layout);
    let source = &set.servers[0];
    let candidate = &set.servers[1];
    let assert_refused = |part: &str| {
        let text = set.fails(&["switchover", "--dry-run"]);
        assert!(text.contains(part), "no `{part}` in: {text}");
    };
    set.wait_ready(1);

    source.run(&[
        "CREATE EVENT shop.nightly ON SCHEDULE EVERY 1 DAY DO DO 1",
        "SET GLOBAL event_scheduler = ON",
    ]);
    assert_refused("runs scheduled events (shop.nightly)");
    source.run(&["SET GLOBAL event_scheduler = OFF"]);

    candidate.run(&[
        "SET GLOBAL rpl_semi_sync_master_enabled = ON, GLOBAL slave_exec_mode = IDEMPOTENT",
    ]);
    set.wait_check(1, "warnings", "semi_sync");
    set.wait_check(1, "warnings", "skips_errors");
    candidate.run(&[
        "SET GLOBAL rpl_semi_sync_master_enabled = OFF",
        "STOP SLAVE",
    ]);

    let assert_filters = |name: &str, value: &str, default: &str| {
        candidate.run(&[&format!("SET GLOBAL {name} = {value}")]);
        assert_refused(&format!("{name}="));
        candidate.run(&[&format!("SET GLOBAL {name} = {default}")]);
    };
    assert_filters(
        "replicate_events_marked_for_skip",
        "FILTER_ON_MASTER",
        "REPLICATE",
    );
    assert_filters("sql_slave_skip_counter", "1", "0");
    candidate.run(&["RESET SLAVE ALL"]);
    assert_filters("replicate_ignore_db", "'shop'", "''");
    follow(candidate, &set.cluster.ports());
    wait_same_executed(source, candidate);
    set.succeeds(&["switchover", "--dry-run"]);

    candidate.run(&[
        "SET GLOBAL gtid_strict_mode = OFF",
        "CREATE DATABASE local_write",
    ]);
    let errant = candidate.executed();
    source.run(&[INSERT, INSERT]);
    wait_rows(candidate, 2);
    candidate.run(&["SET GLOBAL gtid_strict_mode = ON"]);
    assert_refused(&format!("every replica: {errant}"));
}

pub(crate) fn trimmed_source_is_attached_and_outlives_its_node(version: Version) {
    let mut set = fail_over_with_a_waiting_commit("mariadb-trimmed", version);
    set.servers[0].set_flags(&[
        "--read-only",
        "--init-rpl-role=SLAVE",
        "--rpl-semi-sync-slave-enabled",
    ]);
    set.servers[0].resume();
    wait_rows(&set.servers[0], 2);

    set.kill_node_of(0);
    set.servers[1].run(&[INSERT]);
    wait_rows(&set.servers[0], 3);
    assert_replicates(&set.servers[1], &set.servers[0]);
}

pub(crate) fn trimmed_source_that_skips_its_transactions_is_blocked(version: Version) {
    let mut set = fail_over_with_a_waiting_commit("mariadb-skipped", version);
    set.servers[0].set_flags(&["--read-only", "--init-rpl-role=SLAVE"]);
    set.servers[0].resume();
    set.wait_check(0, "blockers", "lost_gtids");

    set.servers[0].run(&["SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos"]);
    follow(&set.servers[0], &set.cluster.ports());
    wait_same_executed(&set.servers[1], &set.servers[0]);
    wait_rows(&set.servers[0], 1);
    let text = set.fails(&["switchover", "--dry-run"]);
    assert!(text.contains("skipped them as a replica"), "{text}");
}

/// Kills the source before it gets the acknowledgement for a stored commit, and writes to its successor.
fn fail_over_with_a_waiting_commit(name: &str, version: Version) -> ReplicaSet {
    let layout = Layout {
        nodes: 3,
        versions: Versions::all(version),
        proxied: true,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start(name, layout);
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "2s",
        "--promote",
        "--allow-data-loss",
        "--attach-old-source",
    ]);
    set.wait_ready(1);
    // An acknowledgement is the only request that names a binlog file.
    set.proxies[0].drop_requests_with(&set.servers[0].newest_binlog());
    let mut client = connect_as_app(set.servers[0].port()).expect("a connection");
    thread::spawn(move || client.query_drop(INSERT));
    wait_rows(&set.servers[1], 1);
    set.servers[0].kill();
    set.wait_source(1);
    set.servers[1].run(&[INSERT]);
    set
}

fn wait_rows(server: &Server, rows: u64) {
    wait::until(&format!("it has {rows} rows"), || {
        server
            .row::<u64>("SELECT COUNT(*) FROM shop.writes")
            .filter(|count| *count == rows)
    });
}
