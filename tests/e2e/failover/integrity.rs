//! Tests that neither an address nor a GTID set is taken for the data.

use std::fs;
use std::process::Command;

use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{self, Maria11_8, V5_7, V8_0, V8_4};
use kingbus_harness::mysqld::{REPL, SEMI_SYNC, Server};
use kingbus_harness::proxy::Mode;
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use kingbus_harness::wait;

use super::{assert_contains, wait_writable, wait_writer, write};

#[test]
fn slow_mistakes_do_no_harm_on_mysql() {
    mistakes_do_no_harm(V8_4);
}

#[test]
fn slow_mistakes_do_no_harm_on_mysql_5_7() {
    mistakes_do_no_harm(V5_7);
}

#[test]
fn slow_mistakes_do_no_harm_on_mariadb() {
    mistakes_do_no_harm(Maria11_8);
}

#[test]
fn slow_emptied_mysql_source_is_replaced() {
    emptied_source_is_replaced(V8_4);
}

#[test]
fn slow_emptied_mariadb_source_is_replaced() {
    emptied_source_is_replaced(Maria11_8);
}

#[test]
fn slow_mysql_source_without_the_account_is_not_the_writer() {
    source_without_the_account_is_not_the_writer(V8_4);
}

#[test]
fn slow_mariadb_source_without_the_account_is_not_the_writer() {
    source_without_the_account_is_not_the_writer(Maria11_8);
}

/// MySQL picks one of several errors for each unknown user.
#[test]
fn slow_unknown_user_is_recognized_whatever_the_error() {
    let set = start(Versions::all(V8_4), 1);
    for number in 0..20 {
        let output = set.fails(&["source", "set", "--user", &format!("unknown{number}")]);
        assert!(
            output.contains("refused the login")
                || output.contains("does not exist")
                || output.contains("public key"),
            "{output}"
        );
    }
}

#[test]
fn slow_new_leader_remembers_a_missing_table() {
    let mut set = start(Versions::all(V8_4), 3);
    enable_failover(&set, "2s");
    set.servers[0].run(&[
        "SET sql_log_bin = 0",
        "CREATE TABLE shop.older (id INT PRIMARY KEY)",
    ]);
    set.fails(&["switchover"]);
    set.wait_alert("candidate-incomplete", "shop.older");

    let leader = set.cluster.leader();
    set.servers[0].kill();
    set.cluster.nodes[leader].kill();
    set.cluster.nodes[leader].start();
    set.cluster.wait_serving();
    set.wait_alert("no-successor", "No candidate is usable");
    assert_contains(&set.fails(&["switchover"]), &["shop.older"]);
    assert!(set.servers[1].is_read_only());
    set.succeeds(&["switchover", "--force"]);
    wait_writer(&set, Some(1));
}

#[test]
fn slow_stopped_candidate_is_compared_too() {
    let set = start(Versions::all(V8_4), 1);
    set.servers[1].run_translated(&[
        "STOP REPLICA",
        "SET GLOBAL super_read_only = OFF",
        "SET sql_log_bin = 0",
        "DROP TABLE shop.stock",
    ]);
    // The first round can start up to one check after the candidate is ready.
    wait::throughout("it stays read-only", wait::seconds(3), || {
        set.writable() == [0]
    });
    write(&set.servers[0]);
    set.wait_alert("candidate-incomplete", "shop.stock");
}

#[test]
fn slow_source_that_cannot_be_replicated_from_is_an_error() {
    let mut set = start(Versions::all(V8_4), 1);
    set.servers[1].run_translated(&["STOP REPLICA"]);
    write(&set.servers[0]);
    set.servers[0].kill();
    set.wait_check(1, "warnings", "not_replicating");
    assert_contains(
        &refusal(&set, &set.servers[1]),
        &["replication has not started"],
    );
}

#[test]
fn slow_options_decide_how_a_source_restarts_only_under_promote() {
    let mut set = start(Versions::all(V8_4).source_min(V8_0), 1);
    set.servers[1].set_flags(&[SEMI_SYNC, "--super-read-only"]);
    set.succeeds(&["switchover"]);
    set.wait_source(1);
    for promotes in [true, false] {
        let promote = format!("--promote={promotes}");
        set.follower()
            .eventually(&["failover", "enable", "--after", "1h", &promote]);
        let query = "SELECT COUNT(*) FROM performance_schema.persisted_variables \
                     WHERE VARIABLE_NAME LIKE '%read_only'";
        let persisted = if promotes { 0 } else { 2 };
        if !promotes {
            assert_eq!(set.servers[1].row(query), Some(persisted));
        }
        wait::until("the persisted role follows the policy", || {
            (set.servers[1].row(query) == Some(persisted)).then_some(())
        });
        set.cluster.nodes[0].stop();
        set.servers[1].kill();
        set.servers[1].resume();
        assert_eq!(set.servers[1].is_read_only(), promotes);
        set.cluster.nodes[0].start();
        wait_writable(&set, &[1]);
        write(&set.servers[1]);
    }
}

#[test]
fn slow_recovery_from_an_old_copy_keeps_the_real_source() {
    let mut set = start(Versions::all(V8_4), 1);
    enable_failover(&set, "1h");
    let data = set.cluster.nodes[0].data();
    let copy = set.scratch.path().join("copy");
    set.cluster.nodes[0].stop();
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.expect("cp runs").success());
    // The servers agree with this log, so nobody has to confirm it.
    recover(&mut set);
    set.wait_ready(1);
    set.succeeds(&["switchover"]);
    write(&set.servers[1]);

    set.cluster.nodes[0].stop();
    set.servers[0].kill();
    set.servers[0].resume();
    fs::remove_dir_all(&data).expect("it exists");
    fs::rename(&copy, &data).expect("it exists");
    recover(&mut set);
    set.wait_alert("no-successor", &format!("{} is writable", set.address(1)));
    wait_writer(&set, None);
    assert_contains(&refusal(&set, &set.servers[0]), &["recovered log"]);
    assert_contains(&set.fails(&["switchover", "--force"]), &["recovered log"]);
    assert_eq!(set.writable(), [1]);
    set.servers[0].kill();
    assert_contains(&refusal(&set, &set.servers[0]), &["recovered log"]);
    set.set_source(1);
    wait_writer(&set, Some(1));
    write(&set.servers[1]);
}

fn mistakes_do_no_harm(version: Version) {
    let versions = Versions::all(version);
    let mut set = start(versions, 3);
    let source = &set.servers[0];
    let candidate = &set.servers[1];
    set.follower().wait_output(&["candidates"], "ready");
    let output = enable_failover(&set, "1h");
    assert_eq!(
        output.contains("KILL QUERY"),
        source.version().is_mariadb(),
        "{output}"
    );
    assert_contains(&refusal(&set, candidate), &["is a replica of kingbus"]);
    set.succeeds(&["source", "pause"]);
    assert_contains(&refusal(&set, candidate), &["is a replica of kingbus"]);
    set.succeeds(&["source", "resume"]);
    set.wait_ready(1);

    let no_gtids = if version.is_mariadb() {
        "--skip-log-bin"
    } else {
        "--gtid-mode=OFF"
    };
    let stock = versions.start_candidate(&set.scratch, "stock", &[no_gtids]);
    stock.run(&[&format!("GRANT ALL ON *.* TO '{REPL}'@'%'")]);
    let address = format!("127.0.0.1:{}", stock.port());
    set.succeeds(&["candidates", "add", &address, "--user", REPL]);
    if version.is_mariadb() {
        set.wait_status("it cannot be checked", |status| {
            status.to_string().contains("error 1381").then_some(())
        });
    } else {
        set.wait_alert("candidate-incomplete", "may be another primary");
    }
    assert!(!stock.is_read_only());
    set.succeeds(&["candidates", "remove", &address]);
    drop(stock);

    let other = versions.start_candidate(&set.scratch, "other", &[]);
    other.run(&[&format!("GRANT ALL ON *.* TO '{REPL}'@'%'")]);
    let address = format!("127.0.0.1:{}", other.port());
    let add = ["candidates", "add", &address, "--user", REPL];
    assert_contains(&set.fails(&add), &["another replica set"]);
    assert_contains(&refusal(&set, &other), &["Check the address"]);
    set.succeeds(&["source", "pause"]);
    assert_contains(&refusal(&set, &other), &["Check the address"]);
    set.succeeds(&["source", "resume"]);
    set.succeeds(&[&add[..], &["--force"]].concat());
    set.wait_alert("candidate-incomplete", "may be another primary");

    source.run(&[
        "SET sql_log_bin = 0",
        "CREATE TABLE shop.older (id INT PRIMARY KEY)",
    ]);
    assert_contains(
        &set.fails(&["switchover", &set.address(1)]),
        &["shop.older"],
    );
    wait_writer(&set, Some(0));

    reload(&set, 1);
    set.succeeds(&["switchover"]);
    set.wait_source(1);
    assert_contains(&refusal(&set, source), &["is read-only"]);
    write(candidate);
    assert!(!other.is_read_only());

    set.servers[0].kill();
    assert_contains(
        &refusal(&set, &set.servers[0]),
        &["the current source is working"],
    );
    write(&set.servers[1]);
}

fn emptied_source_is_replaced(version: Version) {
    let mut set = start(Versions::all(version), 3);
    enable_failover(&set, "1h");
    set.servers[0].kill();
    set.servers[0].wipe();
    set.servers[0].resume();
    wait_writer(&set, None);
    set.servers[0].run(&[
        "SET sql_log_bin = 0",
        &format!("GRANT ALL ON *.* TO '{REPL}'@'%'"),
    ]);
    enable_failover(&set, "1s");
    wait_writer(&set, Some(1));
    write(&set.servers[1]);
    wait_writable(&set, &[1]);
    if !set.servers[0].version().is_mariadb() {
        set.cluster.nodes[set.cluster.leader()]
            .wait_output(&["events"], "Cause: the source was emptied");
    }
    set.wait_check(0, "blockers", "reloading");
    reload(&set, 0);
}

/// Follows both remedies of the alert.
fn source_without_the_account_is_not_the_writer(version: Version) {
    let layout = Layout {
        nodes: 3,
        versions: Versions::all(version),
        proxied: true,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("lost-account", layout);
    let rename = |server: &Server, from: &str, to: &str| {
        server.run(&[
            "SET sql_log_bin = 0",
            &format!("RENAME USER {from} TO {to}"),
        ]);
    };
    for is_emptied in [false, true] {
        set.wait_ready(1);
        wait_writer(&set, Some(0));
        set.proxies[0].set(Mode::Closed);
        set.servers[0].kill();
        if is_emptied {
            set.servers[0].wipe();
        }
        set.servers[0].resume();
        rename(&set.servers[0], REPL, "other");
        set.proxies[0].set(Mode::Pass);
        set.wait_alert("no-writable-server", "without the kingbus account");
        set.follower().eventually(&["leader", "transfer"]);
        set.cluster.wait_serving();
        set.succeeds(&["source", "set", "--user", REPL, "--force"]);
        set.wait_alert("no-writable-server", "without the kingbus account");
        wait_writer(&set, None);
        if !is_emptied {
            rename(&set.servers[0], "other", REPL);
            write(&set.servers[0]);
        }
    }
    set.servers[0].kill();
    set.succeeds(&["switchover", "--force"]);
    wait_writer(&set, Some(1));
    write(&set.servers[1]);
}

/// Follows "Reload a server" in docs/guides/candidates.md, but ends the maintenance before it replicates.
fn reload(set: &ReplicaSet, at: usize) {
    let source = &set.servers[1 - at];
    let server = &set.servers[at];
    let command = ["candidates", "maintenance", &set.address(at), "--end"];
    set.follower().eventually(&command[..3]);
    set.follower()
        .wait_output(&["status"], &format!("in maintenance: {}", set.address(at)));
    set.wait_check(at, "blockers", "maintenance");
    let dump = set.scratch.path().join("copy.sql");
    source.back_up(&dump);
    let statements = fs::read(&dump).expect("a dump");
    fs::write(&dump, [b"SET sql_log_bin = 0;\n", &statements[..]].concat()).expect("a dump");
    server.run_translated(&[
        "STOP REPLICA",
        "RESET REPLICA ALL",
        "SET GLOBAL rpl_semi_sync_source_enabled = OFF",
        "SET GLOBAL read_only = OFF",
        "RESET BINARY LOGS AND GTIDS",
    ]);
    server.run_file(&dump);
    set.follower().eventually(&command);
    set.wait_check(at, "blockers", "reloading");
    assert_contains(
        &set.fails(&["switchover", &set.address(at), "--force"]),
        &["reloaded"],
    );
    assert!(!server.is_read_only());
    follow(server, &set.cluster.ports()[..1]);
    write(source);
    wait_same_executed(source, server);
    set.wait_ready(at);
    wait_writable(set, &[1 - at]);
}

fn start(versions: Versions, nodes: usize) -> ReplicaSet {
    let set = ReplicaSet::start(
        "integrity",
        Layout {
            nodes,
            versions,
            ..Layout::PAIR
        },
    );
    set.wait_ready(1);
    set
}

fn enable_failover(set: &ReplicaSet, after: &str) -> String {
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        after,
        "--promote",
        "--allow-data-loss",
    ])
}

/// Returns why `source set` refuses a server.
fn refusal(set: &ReplicaSet, server: &Server) -> String {
    let address = format!("127.0.0.1:{}", server.port());
    set.fails(&["source", "set", "--host", &address, "--user", REPL])
}

fn recover(set: &mut ReplicaSet) {
    let node = &mut set.cluster.nodes[0];
    let config = node.config().display().to_string();
    let (text, succeeded) = node.command(
        &["recover", "--config", &config, "--force-new-cluster"],
        None,
    );
    assert!(succeeded, "{text}");
    node.start();
}
