//! Tests failover on servers with settings, sessions and locks that are not MySQL's defaults.

use std::fs;
use std::thread::{self, sleep};

use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::dump::Dump;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{V8_0, V8_4};
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::replica_set::{Layout, ReplicaSet, connect_as_app, is_on, persist};
use kingbus_harness::wait::{self, seconds};
use mysql::prelude::Queryable;
use mysql::{Conn, OptsBuilder};

use super::{INSERT, assert_contains, wait_writable, write};

const LAYOUT: Layout = Layout {
    versions: Versions::all(V8_4).source_min(V8_0),
    ..Layout::PAIR
};

#[test]
fn switchover_refuses_beforehand_and_proves_its_outcome() {
    let set = ReplicaSet::start("ordinary-switchover", LAYOUT);
    let (first, second) = (&set.servers[0], &set.servers[1]);
    set.wait_ready(1);
    let refusal = || set.fails(&["switchover", "--dry-run"]);
    for lock in ["FLUSH TABLES WITH READ LOCK", "LOCK INSTANCE FOR BACKUP"] {
        let mut backup = second.connect();
        backup.query_drop(lock).expect("a lock");
        assert_contains(&refusal(), &[lock]);
    }
    set.succeeds(&["source", "set", "--ssl-mode", "required"]);
    assert_contains(&refusal(), &["Has ssl_mode preferred"]);
    set.succeeds(&[
        "candidates",
        "add",
        &set.address(1),
        "--ssl-mode",
        "required",
    ]);

    // This transaction is too young to be a blocker, and only the fence finds it.
    let mut manager = prepare_xa(first);
    assert_contains(&set.fails(&["switchover"]), &["XA RECOVER"]);
    wait_writable(&set, &[0]);
    assert_contains(&refusal(), &["XA"]);
    manager
        .query_drop("XA COMMIT 'x'")
        .expect("the source is unchanged");

    // A session that relied on the defaults would see no rows.
    persist(second, "rpl_semi_sync_source_wait_for_replica_count = 2");
    let mut roots = [first, second].map(Server::connect);
    let mut set_limit = |limit: &str| {
        for root in &mut roots {
            root.query_drop(format!("SET GLOBAL sql_select_limit = {limit}"))
                .expect("a setting");
        }
    };
    wait_same_executed(first, second);
    set_limit("1");
    set.succeeds(&["switchover", "--attach-old-source"]);
    set_limit("DEFAULT");
    let proof = format!("{}:1", second.uuid());
    assert_contains(
        &set.cluster.nodes[0].text("/executed").expect("a GTID set"),
        &[&proof],
    );
    write(second);

    let data = second.directory().join("data");
    let binlog = fs::read(data.join(second.newest_binlog())).expect("the rotated file");
    let created = u32::from_le_bytes(binlog[4..8].try_into().expect("four bytes"));
    let now: u32 = second.row("SELECT UNIX_TIMESTAMP()").expect("the time");
    assert!(created.abs_diff(now) < 3_600, "{created}");
    assert!(!is_misdated(first) && !is_misdated(second));
}

#[test]
fn test_commit_is_released_when_a_semi_sync_replica_has_gone() {
    let set = ReplicaSet::start("ordinary-acknowledgements", LAYOUT);
    let second = &set.servers[1];
    set.wait_ready(1);
    persist(second, "rpl_semi_sync_source_wait_for_replica_count = 2");
    // It stands for the dump thread of a leader that has died.
    let _mute = Dump::start_mute(second.port(), 77, &second.executed());
    wait::until("it counts as a semi-sync replica", || {
        let clients =
            second.row::<(String, u64)>("SHOW STATUS LIKE 'Rpl_semi_sync_source_clients'");
        clients.filter(|(_, count)| *count == 1)
    });
    let sessions = |condition: &str| -> Vec<u64> {
        second.rows(&format!(
            "SELECT ID FROM information_schema.PROCESSLIST WHERE {condition} ORDER BY ID"
        ))
    };
    thread::scope(|scope| {
        scope.spawn(|| set.cluster.nodes[0].command(&["switchover"], None));
        wait::until("the test commit waits", || {
            sessions("STATE LIKE 'Waiting for semi-sync ACK%'").pop()
        });
        // The newest dump is the leader's. One that has only tested the candidate may already have ended.
        for dump in sessions("COMMAND LIKE 'Binlog Dump%'").iter().rev().skip(1) {
            let _ = second.connect().query_drop(format!("KILL {dump}"));
        }
    });
    wait::until("one acknowledgement is enough", || {
        second
            .row::<u64>("SELECT @@rpl_semi_sync_source_wait_for_replica_count")
            .filter(|count| *count == 1)
    });
    write(second);
}

#[test]
fn former_source_is_fenced_despite_a_stuck_test_commit() {
    fence_behind_test_commit("stuck-test-commit", false);
}

#[test]
fn former_source_is_evicted_despite_a_stuck_test_commit() {
    fence_behind_test_commit("stuck-test-commit-and-client", true);
}

/// Lets a former source return as if it had been cut off during its own promotion.
fn fence_behind_test_commit(name: &str, has_client: bool) {
    let mut set = ReplicaSet::start(name, LAYOUT);
    let old = &set.servers[0];
    set.succeeds(&["failover", "enable", "--after", "1s", "--promote"]);
    set.wait_ready(1);
    old.process().freeze();
    set.wait_source(1);
    set.cluster.nodes[0].process().freeze();
    old.process().thaw();

    let mut leader = connect_as_kingbus(old, REPL);
    let gtid = "SET gtid_next = '11111111-1111-1111-1111-111111111111:1'";
    for statement in ["DO GET_LOCK('kingbus_failover', 30)", gtid, "BEGIN"] {
        leader.query_drop(statement).expect(statement);
    }
    thread::spawn(move || leader.query_drop("COMMIT"));
    // Behind the client's commit, the empty one would wait in neither of these states.
    let wait_commits = |count: u64| {
        let query = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
                     WHERE STATE LIKE 'Waiting for semi%' OR STATE LIKE 'waiting for handler commit'";
        wait::until("the commits are in progress", || {
            old.row::<u64>(query).filter(|found| *found >= count)
        });
    };
    wait_commits(1);
    let client = has_client.then(|| {
        let mut conn = connect_as_app(old.port()).expect("a connection");
        thread::spawn(move || conn.query_drop(INSERT))
    });
    wait_commits(1 + u64::from(has_client));
    set.cluster.nodes[0].process().thaw();

    wait::until("it is fenced, and the lock is free", || {
        old.row::<bool>("SELECT @@super_read_only AND IS_FREE_LOCK('kingbus_failover')")
            .filter(|is| *is)
    });
    let written = client.map(|client| client.join().expect("no panic"));
    assert!(
        written.is_none_or(|result| result.is_err()),
        "the client's write was acknowledged"
    );
}

#[test]
fn former_source_is_fenced_despite_a_root_session_and_xa() {
    let set = ReplicaSet::start("ordinary-failover", LAYOUT);
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "1s",
        "--promote",
        "--attach-old-source",
    ]);
    let (_root, mut manager) = (set.servers[0].connect(), prepare_xa(&set.servers[0]));
    wait_same_executed(&set.servers[0], &set.servers[1]);
    set.wait_ready(1);
    set.servers[0].process().freeze();
    set.wait_source(1);
    set.servers[0].process().thaw();
    wait_writable(&set, &[1]);

    let (old, new) = (&set.servers[0], &set.servers[1]);
    write(new);
    wait_same_executed(new, old);
    assert!(manager.query_drop("XA COMMIT 'x'").is_err());
    assert!(
        connect_as_app(old.port()).is_err(),
        "a client could commit the transaction"
    );
    new.run(&["XA COMMIT 'x'"]);
    wait::until("the former source accepts clients", || {
        (!is_on(old, "offline_mode")).then_some(())
    });

    let mut backup = new.connect();
    backup
        .query_drop("FLUSH TABLES WITH READ LOCK")
        .expect("a lock");
    old.run(&[
        "STOP REPLICA",
        "CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD = 'wrong'",
        "START REPLICA",
    ]);
    set.wait_alert("no-writable-server", "cannot commit");
    set.wait_alert("candidate-not-replicating", "error 1045");
}

#[test]
fn wrong_password_locks_no_account_and_old_traces_are_repaired() {
    let mut set = ReplicaSet::start("ordinary-accounts", LAYOUT);
    let mut earlier_version = connect_as_kingbus(&set.servers[1], REPL);
    for statement in [
        "SET timestamp = 2000000000",
        "SET PERSIST super_read_only = ON",
    ] {
        earlier_version
            .query_drop(statement)
            .expect("a persisted variable");
    }
    assert!(is_misdated(&set.servers[1]));
    set.servers[1].stop();
    set.servers[1].resume();
    let (source, replica) = (&set.servers[0], &set.servers[1]);
    wait::until("the variable is persisted again", || {
        (!is_misdated(replica)).then_some(())
    });
    assert!(is_on(replica, "super_read_only"));

    let id: u32 = source.row("SELECT @@server_id").expect("an ID");
    replica.run(&[
        "STOP REPLICA",
        &format!("SET GLOBAL server_id = {id}"),
        "RESET REPLICA ALL",
    ]);
    follow(replica, &set.cluster.ports());
    set.wait_alert("no-usable-candidate", "like the source");
    let set_password = |password: &str| {
        let alter = format!(
            "ALTER USER {REPL}@'%' IDENTIFIED BY '{password}' FAILED_LOGIN_ATTEMPTS 10 PASSWORD_LOCK_TIME 1"
        );
        source.run(&["SET sql_log_bin = 0", &alter]);
    };
    set_password("changed");
    // Without a backoff, the checks would fail more than ten times meanwhile.
    sleep(seconds(12));
    set.wait_alert("replica-id-conflict", &format!("server_id {id}"));
    connect_as_kingbus(source, "changed");
}

#[test]
fn haproxy_keeps_connections_for_its_checks_and_ends_an_old_process() {
    let configuration = include_str!("../../../deploy/haproxy/haproxy.cfg");
    let values = |key| {
        configuration
            .lines()
            .filter_map(move |line| line.trim().strip_prefix(key))
    };
    let limits: Vec<u32> = values("maxconn ")
        .map(|limit| limit.parse().expect("a number"))
        .collect();
    assert!(
        matches!(limits[..], [global, writer, reads] if global >= writer + reads + 100),
        "{limits:?}"
    );
    assert_eq!(values("hard-stop-after ").count(), 1);
}

fn prepare_xa(server: &Server) -> Conn {
    let mut conn = connect_as_app(server.port()).expect("a connection");
    for statement in ["XA START 'x'", INSERT, "XA END 'x'", "XA PREPARE 'x'"] {
        conn.query_drop(statement).expect("a prepared transaction");
    }
    conn
}

fn is_misdated(server: &Server) -> bool {
    let persisted = fs::read_to_string(server.directory().join("data/mysqld-auto.cnf"));
    persisted
        .expect("it has persisted variables")
        .contains("2000000000")
}

fn connect_as_kingbus(server: &Server, password: &str) -> Conn {
    let options = OptsBuilder::new().socket(server.socket().to_str());
    Conn::new(options.user(Some(REPL)).pass(Some(password))).expect("the account works")
}
