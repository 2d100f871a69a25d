//! Tests `replicas rebuild`.

use std::process::Command;
use std::thread;
use std::time::Duration;

use kingbus_harness::binaries;
use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::proxy::Mode;
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use mysql::prelude::Queryable;

use super::{address, allow_clone, force, pair, tamper};

#[test]
fn slow_diverged_mysql_is_cloned() {
    diverged_candidate_is_rebuilt(Version::V8_4, "CLONE INSTANCE");
}

#[test]
fn slow_diverged_mysql_5_7_is_loaded_from_a_dump() {
    diverged_candidate_is_rebuilt(Version::V5_7, "mysqldump");
}

#[test]
fn diverged_mariadb_is_loaded_from_a_dump() {
    diverged_candidate_is_rebuilt(Version::Maria10_11, "mariadb-dump");
}

fn diverged_candidate_is_rebuilt(version: Version, method: &str) {
    let (mut set, operator) = pair("rebuild", version);
    allow_clone(&mut set.servers[1]);
    force(
        &set.servers[1],
        &["INSERT INTO shop.items VALUES (9, 'errant', 0)"],
    );
    load::prepare(&set.servers[0]);
    set.servers[0].run(&["CREATE DEFINER = repl EVENT shop.tick ON SCHEDULE EVERY 1 DAY DO DO 1"]);
    let load = Load::start(&set.servers[0], 1, 1, Duration::from_millis(10));
    let rebuild = format!("replicas rebuild {}", set.address(1));
    operator.run(&rebuild).expect(1, "add --yes");
    operator
        .run(&format!("{rebuild} --dry-run"))
        .expect(0, method)
        .expect(0, "Clients may have been told");

    let outcome = operator.run_supervising(&format!("{rebuild} --yes --json"), &mut set.servers[1]);
    let result = outcome.expect(0, "").json();
    assert_eq!(result["result"], "equal");
    let saved = result["errant_files"][0].as_str().expect("a file");
    let tool = binaries::mysql_tool_of(
        if version.is_mariadb() {
            version
        } else {
            Version::V8_4
        },
        "mysqlbinlog",
    );
    let decoded = Command::new(tool)
        .args(["--no-defaults", "-v", saved])
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&decoded.stdout);
    assert!(
        decoded.status.success() && text.contains("'errant'") && !text.contains("'tea'"),
        "{text}"
    );

    load.wait_progress();
    load.stop();
    set.wait_ready(1);
    wait_same_executed(&set.servers[0], &set.servers[1]);
    assert_same_data(&set.servers[0], &set.servers[1]);
    assert!(set.servers[1].is_read_only());
    let event =
        set.servers[1].row("SELECT DEFINER, STATUS = 'ENABLED' FROM information_schema.events");
    assert_eq!(event, Some(("repl@%".to_owned(), false)));
}

#[test]
fn slow_nothing_is_erased_that_may_matter() {
    let (set, operator) = pair("rebuild-refusals", Version::V8_4);
    let same_id = format!("--server-id={}", set.port(0));
    let mut other = Server::start(&set.scratch, "other", &["--gtid-mode=OFF", &same_id]);
    let rebuild =
        |server: &str, more: &str| operator.run(&format!("replicas rebuild {server} --yes {more}"));
    rebuild(&format!("localhost:{}", set.port(0)), "").expect(1, "is the source");

    other.run(&["CREATE DATABASE payroll", "CREATE TABLE payroll.t (a INT)"]);
    rebuild(&address(&other), "").expect(1, "unrelated data");
    other.run(&["DROP DATABASE payroll"]);

    let candidate = set.address(1);
    tamper(
        &set.servers[1],
        &["CREATE DATABASE reports", "CREATE TABLE reports.t (a INT)"],
    );
    rebuild(&candidate, "").expect(1, "--erase-database");
    rebuild(
        &candidate,
        &format!("--erase-database reports --donor {}", address(&other)),
    )
    .expect(1, "cannot be the donor");
    tamper(&set.servers[1], &["DROP DATABASE reports"]);

    set.servers[0].run(&[
        "CREATE TABLE shop.legacy (id INT PRIMARY KEY) ENGINE = MyISAM",
        "INSERT INTO shop.legacy VALUES (1)",
    ]);
    wait_same_executed(&set.servers[0], &set.servers[1]);
    rebuild(&candidate, "--method clone").expect(1, "MyISAM");
    rebuild(&candidate, "").expect(1, "block all writes on the source");
    assert_same_data(&set.servers[0], &set.servers[1]);

    tamper(
        &set.servers[1],
        &["INSTALL PLUGIN clone SONAME 'mysql_clone.so'"],
    );
    let line = format!("replicas rebuild {} --yes", address(&other));
    operator
        .run_supervising(&line, &mut other)
        .expect(0, "matches the source")
        .expect(0, &format!("on {candidate}"));
    assert_same_data(&set.servers[0], &other);
}

#[test]
fn slow_commit_that_semi_sync_held_back_is_known_as_unacknowledged() {
    let mut set = ReplicaSet::start(
        "rebuild-fenced",
        Layout {
            proxied: true,
            ..Layout::PAIR
        },
    );
    let operator = Operator::of(&set.scratch, &set.cluster.nodes[0], Version::V8_4);
    operator
        .run("failover enable --after 1s --promote")
        .expect(0, "");
    set.wait_ready(1);
    set.proxies[0].set(Mode::Closed);
    let mut client = set.servers[0].connect();
    let commit = thread::spawn(move || client.query_drop("CREATE TABLE shop.held (a INT)"));
    set.wait_source(1);
    set.servers[0].kill();
    assert!(commit.join().expect("no panic").is_err());
    set.servers[0].resume();
    set.proxies[0].set(Mode::Pass);
    set.wait_check(0, "warnings", "unacknowledged_gtids");

    let line = format!(
        "replicas rebuild {} --yes --ssl-mode disabled --get-public-key",
        set.address(0)
    );
    operator
        .run(&line)
        .expect(0, "no client was told")
        .expect(0, "Saved 1 transaction");
    set.wait_ready(0);
    set.wait_cleared(&["candidate-diverged"]);
}

#[test]
fn slow_dump_checks_its_target_and_tools_and_is_finished_only_by_a_rebuild() {
    let (set, mut operator) = pair("rebuild-dump", Version::Maria11_8);
    let same_id = format!("--server-id={}", set.port(0));
    let twin = Server::start_version(&set.scratch, "twin", Version::Maria11_8, &[&same_id]);
    twin.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.items (id INT)",
        "SET GLOBAL server_id = 7, read_only = ON",
    ]);
    operator
        .run(&format!("replicas rebuild {} --yes", address(&twin)))
        .expect(1, "can have equal GTIDs");

    let (source, replica) = (&set.servers[0], &set.servers[1]);
    let [rebuild, attach] =
        ["rebuild", "attach"].map(|verb| format!("replicas {verb} {} --yes", address(replica)));
    source.run(&[
        "CREATE TABLE shop.old (a INT)",
        "CREATE VIEW shop.broken AS SELECT a FROM shop.old",
        "DROP TABLE shop.old",
    ]);
    operator.run(&rebuild).expect(1, "Nothing was changed");
    source.run(&[
        "DROP VIEW shop.broken",
        "CREATE TABLE shop.moods (id INT PRIMARY KEY, e ENUM('👍')) CHARSET utf8mb4",
    ]);
    operator
        .run(&rebuild)
        .expect(1, "which changes shop.moods.e");
    source.run(&["DROP TABLE shop.moods"]);
    set.wait_ready(1);

    operator.export("KINGBUS_REPLICAS_PASSWORD", "wrong");
    operator.run(&rebuild).expect(1, "refuses the password");
    operator.export("KINGBUS_REPLICAS_PASSWORD", REPL);
    operator
        .run(&format!("{rebuild} --replication-ca /missing.pem"))
        .expect(1, "cannot connect");
    operator.run(&attach).expect(1, "unfinished rebuild");
    let resumed = operator
        .run(&format!("{rebuild} --replication-ca none"))
        .expect(0, "matches the source");
    assert!(!resumed.output.contains("ERASE"), "{resumed:?}");
}

#[test]
fn slow_half_loaded_candidate_is_never_promoted() {
    let (set, operator) = pair("rebuild-cut", Version::V8_4);
    let (source, replica) = (&set.servers[0], &set.servers[1]);
    source.run(&["CREATE EVENT shop.tick ON SCHEDULE EVERY 1 DAY DO DO 1"]);
    replica.run(&["SET GLOBAL event_scheduler = ON"]);
    let candidate = set.address(1);
    let rebuild = format!("replicas rebuild {candidate} --method dump --yes");
    operator.wrap_tool("mysqldump", "| sed '/^INSERT INTO .items/,$d'");
    operator.run(&rebuild).expect(1, "has ended early");
    assert_eq!(replica.executed(), "");

    operator
        .run(&format!("candidates maintenance {candidate} --end"))
        .expect(0, "");
    set.wait_alert("candidate-incomplete", &candidate);
    operator
        .run(&format!("switchover {candidate}"))
        .expect(1, "");

    operator.wrap_tool("mysqldump", "");
    operator.run(&rebuild).expect(0, "matches the source");
    assert_eq!(
        replica.row("SELECT @@event_scheduler"),
        Some("ON".to_owned())
    );
}
