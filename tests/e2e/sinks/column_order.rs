//! Tests column rules on a source that logs no column names, with DDL that bypasses the binlog.

use std::collections::VecDeque;

use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;

use super::webhook::listen;
use super::{run, wait_delivered, words};

fn moved_column_never_reveals_a_hidden_one(name: &str, version: Version) {
    let stage = Stage::start(name, 3, Versions::all(version), &[]);
    let (address, receiver) = listen(VecDeque::new());
    let received = || receiver.lock().expect("no panic").accepted.clone();
    let insert = |id: u32| {
        stage.run(&[&format!(
            "INSERT INTO shop.users (id, name, ssn) VALUES ({id}, 'name-{id}', 'hidden-{id}')"
        )]);
    };
    stage.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.users (id INT PRIMARY KEY, name VARCHAR(50), ssn VARCHAR(50))",
    ]);
    let rule = "--exclude-columns shop.users.ssn";
    run(
        &stage,
        &format!("sinks add s --url http://{address}/ {rule}"),
    );

    // An eviction and logged DDL also change the table's ID.
    insert(1);
    stage.run(&["FLUSH LOCAL TABLES"]);
    insert(2);
    stage.run(&["ALTER TABLE shop.users MODIFY name VARCHAR(50) FIRST"]);
    insert(3);
    wait::until("the rows arrive", || {
        received().contains("name-3").then_some(())
    });

    stage.run(&[
        "SET sql_log_bin = 0",
        "ALTER TABLE shop.users MODIFY name VARCHAR(50) AFTER ssn, MODIFY ssn VARCHAR(50) FIRST",
        "SET sql_log_bin = 1",
    ]);
    insert(4);
    let node = stage.node();
    // An exchange of their names would look the same.
    node.wait_output(&["sinks", "show", "s"], "--reveal 'shop.users.ssn'");
    run(&stage, "schema snapshot --reveal shop.users.ssn");
    run(&stage, "sinks resume s");
    node.wait_output(&["sinks", "show", "s"], "has moved columns of shop.users");
    insert(5);
    run(&stage, "sinks skip s");
    wait_delivered(node, "s");
    node.wait_output(&["sinks", "show", "s"], "stale");
    let received = received();
    assert!(received.contains(r#""name":"name-5""#), "{received}");
    assert!(!received.contains("hidden-"), "{received}");

    for node in &stage.cluster.nodes {
        let replay = format!("changes --after earliest --until latest --skip-errors {rule}");
        let lines = wait::until("the node has the last row", || {
            Some(node.succeeds(&words(&replay))).filter(|lines| lines.contains("name-5"))
        });
        assert!(
            lines.contains("has moved columns") && !lines.contains("hidden-"),
            "{lines}"
        );
    }
}

#[test]
fn slow_move_is_found_while_no_stream_reads_and_outlasts_later_ddl() {
    let stage = Stage::start("column-order-paused", 1, Versions::all(Version::V5_7), &[]);
    let (address, receiver) = listen(VecDeque::new());
    stage.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.users (id INT PRIMARY KEY, name VARCHAR(50), ssn VARCHAR(50))",
    ]);
    run(
        &stage,
        &format!("sinks add s --url http://{address}/ --exclude-columns shop.users.ssn"),
    );
    run(&stage, "sinks pause s");
    stage.run(&[
        "SET sql_log_bin = 0",
        "ALTER TABLE shop.users MODIFY ssn VARCHAR(50) AFTER id",
        "SET sql_log_bin = 1",
        "INSERT INTO shop.users (id, name, ssn) VALUES (1, 'name', 'hidden')",
    ]);
    let node = stage.node();
    wait::until("the history has the new order", || {
        let text = run(&stage, "schema show");
        let table = &text[text.find("shop.users")?..];
        (table.find("ssn")? < table.find("name")?).then_some(())
    });
    stage.run(&["ALTER TABLE shop.users MODIFY ssn VARCHAR(50) AFTER name"]);
    run(&stage, "schema snapshot --reveal shop.users.ssn");
    run(&stage, "sinks resume s");
    node.wait_output(&["sinks", "show", "s"], "has moved columns of shop.users");
    run(&stage, "sinks set s --on-stale skipped=resnapshot");
    wait_delivered(node, "s");
    assert!(
        !receiver
            .lock()
            .expect("no panic")
            .accepted
            .contains("hidden")
    );
}

#[test]
fn move_that_later_ddl_hides_reveals_nothing() {
    let stage = Stage::start("column-order-lost", 1, Versions::all(Version::V8_4), &[]);
    stage.run(&["CREATE DATABASE shop"]);
    let node = stage.node();
    node.succeeds(&["schema", "snapshot"]);
    let unlogged = "SET sql_log_bin = 0; ALTER TABLE shop.@ MODIFY ssn VARCHAR(50) AFTER id; \
                    SET sql_log_bin = 1";
    let scripts = [
        (
            "undone",
            unlogged,
            "ALTER TABLE shop.@ MODIFY ssn VARCHAR(50) AFTER name",
        ),
        ("narrowed", unlogged, "ALTER TABLE shop.@ DROP ssn"),
        (
            "shortened",
            unlogged,
            "SET sql_log_bin = 0; ALTER TABLE shop.@ DROP ssn, DROP age; SET sql_log_bin = 1",
        ),
        ("dropped", unlogged, "DROP TABLE shop.@"),
        (
            "retyped",
            "SET sql_log_bin = 0; ALTER TABLE shop.@ MODIFY ssn VARCHAR(40) AFTER id, \
             MODIFY name VARCHAR(50) AFTER ssn; SET sql_log_bin = 1",
            "DROP TABLE shop.@",
        ),
        (
            "recreated",
            unlogged,
            "SET sql_log_bin = 0; DROP TABLE shop.@; SET sql_log_bin = 1; CREATE TABLE IF NOT EXISTS \
             shop.@ (id INT PRIMARY KEY, name VARCHAR(50), ssn VARCHAR(50), age INT)",
        ),
        ("harmless", "DO 0", "ALTER TABLE shop.@ ADD KEY (age)"),
        ("last", "DO 0", "DO 0"),
    ];
    for (table, before, after) in scripts {
        let len = if table == "retyped" { 40 } else { 50 };
        let script = format!(
            "CREATE TABLE shop.@ (id INT PRIMARY KEY, name VARCHAR({len}), ssn VARCHAR(50), age INT); \
             {before}; INSERT INTO shop.@ (id, name, ssn) VALUES (1, 'name-@', 'hidden-@'); {after}"
        );
        stage.run(&Vec::from_iter(script.replace('@', table).split("; ")));
    }
    let replay =
        "changes --after earliest --until latest --skip-errors --exclude-columns shop.*.ssn";
    let lines = wait::until("the node has the last row", || {
        Some(node.succeeds(&words(replay))).filter(|lines| lines.contains("name-last"))
    });
    assert!(!lines.contains("hidden-"), "{lines}");
    assert!(lines.contains("name-harmless"), "{lines}");
    assert_eq!(lines.matches(r#""op":"unreadable""#).count(), 6, "{lines}");
}

#[test]
fn slow_move_before_the_first_read_reveals_nothing() {
    let stage = Stage::start("column-order-first", 1, Versions::all(Version::V8_4), &[]);
    let node = stage.node();
    node.succeeds(&["schema", "snapshot"]);
    node.succeeds(&["schema", "remove"]);
    stage.run(&[
        "SET sql_log_bin = 0",
        "CREATE DATABASE shop",
        "CREATE TABLE shop.users (id INT PRIMARY KEY, name VARCHAR(50), ssn VARCHAR(50))",
        "SET sql_log_bin = 1",
        "INSERT INTO shop.users (id, name, ssn) VALUES (1, 'name-1', 'hidden-1')",
        "SET sql_log_bin = 0",
        "ALTER TABLE shop.users MODIFY ssn VARCHAR(50) AFTER id",
        "SET sql_log_bin = 1",
    ]);
    node.succeeds(&["schema", "snapshot"]);
    stage.run(&["INSERT INTO shop.users (id, name, ssn) VALUES (2, 'name-2', 'hidden-2')"]);
    let replay =
        "changes --after earliest --until latest --skip-errors --exclude-columns shop.users.ssn";
    let lines = wait::until("the node has the last row", || {
        Some(node.succeeds(&words(replay))).filter(|lines| lines.contains("name-2"))
    });
    assert!(!lines.contains("hidden-"), "{lines}");
    assert!(lines.contains("can no longer confirm"), "{lines}");
}

#[test]
fn removed_history_forgets_no_move() {
    let stage = Stage::start("column-order-removed", 1, Versions::all(Version::V8_4), &[]);
    let (address, _receiver) = listen(VecDeque::new());
    let node = stage.node();
    stage.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.users (id INT PRIMARY KEY, name VARCHAR(50), ssn VARCHAR(50))",
    ]);
    let rule = "--exclude-columns shop.users.ssn";
    run(
        &stage,
        &format!("sinks add s --url http://{address}/ {rule}"),
    );
    stage.run(&[
        "SET sql_log_bin = 0",
        "ALTER TABLE shop.users MODIFY ssn VARCHAR(50) AFTER id",
        "SET sql_log_bin = 1",
        "INSERT INTO shop.users (id, name, ssn) VALUES (1, 'name-1', 'hidden-1')",
    ]);
    node.wait_output(&["sinks", "show", "s"], "DDL that bypassed the binlog");
    stage.run(&[
        "SET sql_log_bin = 0",
        "ALTER TABLE shop.users MODIFY ssn VARCHAR(50) AFTER name",
        "SET sql_log_bin = 1",
    ]);
    let (text, is_done) = node.command(&words("schema remove"), None);
    assert!(!is_done && text.contains("hidden from sink s"), "{text}");
    run(&stage, "schema remove --reveal");
    run(&stage, "schema snapshot");
    stage.run(&["INSERT INTO shop.users (id, name, ssn) VALUES (2, 'name-2', 'hidden-2')"]);
    let replay = format!("changes --after earliest --until latest --skip-errors {rule}");
    let lines = wait::until("the node has the last row", || {
        Some(node.succeeds(&words(&replay))).filter(|lines| lines.contains("name-2"))
    });
    assert!(!lines.contains("hidden-"), "{lines}");
}

fn hidden_column_under_a_visible_name_stops_delivery(name: &str, metadata: &str) {
    let option = format!("--binlog-row-metadata={metadata}");
    let stage = Stage::start(name, 1, Versions::all(Version::V8_4), &[&option]);
    let (address, receiver) = listen(VecDeque::new());
    let received = || receiver.lock().expect("no panic").accepted.clone();
    let node = stage.node();
    stage.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.users (id INT PRIMARY KEY, name VARCHAR(50), ssn VARCHAR(50))",
    ]);
    let rule = "--exclude-columns shop.users.ssn";
    run(
        &stage,
        &format!("sinks add s --url http://{address}/ {rule}"),
    );
    stage.run(&["INSERT INTO shop.users VALUES (1, 'name-1', 'hidden-1')"]);
    wait_delivered(node, "s");
    stage.run(&[
        "SET sql_log_bin = 0",
        "ALTER TABLE shop.users DROP name, RENAME COLUMN ssn TO name",
        "SET sql_log_bin = 1",
        "UPDATE shop.users SET id = 2",
    ]);
    let advice = "schema snapshot --reveal 'shop.users.ssn'";
    node.wait_output(&["sinks", "show", "s"], advice);

    // A read of the definitions confirms nothing.
    run(&stage, "schema snapshot");
    let replay = format!("changes --after earliest --until latest {rule}");
    node.refuses(&words(&replay), advice);
    node.refuses(
        &words("schema snapshot --reveal shop.users.snn"),
        "Check the spelling",
    );
    assert!(!received().contains("hidden-"), "{}", received());

    node.refuses(&words("sinks set s --unset exclude-columns"), "--reveal");
    run(&stage, &format!("sinks set s {rule},shop.users.name"));
    run(&stage, &advice.replace('\'', ""));
    run(&stage, "sinks set s --on-stale skipped=resnapshot");
    stage.run(&["INSERT INTO shop.users VALUES (12345, 'hidden-3')"]);
    wait::until("the row arrives", || {
        received().contains(r#""id":12345"#).then_some(())
    });
    assert!(!received().contains("hidden-"), "{}", received());
}

#[test]
fn unlogged_expression_or_table_name_reveals_nothing() {
    let options = ["--binlog-row-metadata=FULL"];
    let stage = Stage::start(
        "unlogged-origins",
        1,
        Versions::all(Version::V8_4),
        &options,
    );
    let (address, receiver) = listen(VecDeque::new());
    let received = || receiver.lock().expect("no panic").accepted.clone();
    let node = stage.node();
    let unlogged = |ddl| stage.run(&["SET sql_log_bin = 0", ddl, "SET sql_log_bin = 1"]);
    stage.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.users (id INT PRIMARY KEY, ssn VARCHAR(50), note VARCHAR(50))",
        "CREATE TABLE shop.cards (id INT PRIMARY KEY, pan VARCHAR(50))",
        "INSERT INTO shop.users VALUES (1, 'hidden-1', NULL)",
    ]);
    run(&stage, "schema snapshot");
    let rule = "--exclude-columns shop.users.ssn";
    run(
        &stage,
        &format!("sinks add s --url http://{address}/ --tables shop.*,!shop.cards {rule}"),
    );

    // The table map keeps its types, and no row is written before the snapshot.
    unlogged("ALTER TABLE shop.users DROP note, ADD login VARCHAR(50) AS (LOWER(ssn))");
    let snapshot = format!("changes --snapshot --until latest --tables shop.users {rule}");
    let rows = run(&stage, &snapshot);
    assert!(
        rows.contains(r#""id":1"#) && !rows.contains("hidden-"),
        "{rows}"
    );
    stage.run(&["INSERT INTO shop.users (id, ssn) VALUES (12345, 'hidden-2')"]);
    wait::until("the row arrives", || {
        received().contains(r#""id":12345"#).then_some(())
    });

    unlogged("ALTER TABLE shop.cards RENAME TO shop.wallet, RENAME COLUMN pan TO digits");
    let snapshot = format!("changes --snapshot --until latest --tables shop.wal* {rule}");
    node.refuses(&words(&snapshot), "without DDL in the binlog");
    stage.run(&["INSERT INTO shop.wallet VALUES (1, 'hidden-3')"]);
    node.wait_output(&["sinks", "show", "s"], "may have the rows of shop.cards");
    run(
        &stage,
        "sinks set s --tables shop.*,!shop.cards,!shop.wallet",
    );
    run(&stage, "sinks resume s");

    unlogged("ALTER TABLE shop.users DROP login, RENAME TO shop.people, RENAME COLUMN ssn TO tax");
    stage.run(&["INSERT INTO shop.people VALUES (54321, 'hidden-4')"]);
    node.wait_output(&["sinks", "show", "s"], "--reveal 'shop.people.ssn'");
    run(&stage, "schema snapshot --reveal shop.people.ssn");
    run(&stage, "sinks resume s");
    wait::until("the row arrives", || {
        received().contains(r#""id":54321"#).then_some(())
    });

    unlogged("ALTER TABLE shop.people RENAME COLUMN tax TO tax_old, ADD tax VARCHAR(50)");
    stage.run(&["UPDATE shop.people SET id = 2 WHERE id = 1"]);
    node.wait_output(&["sinks", "show", "s"], "--reveal 'shop.people.tax'");
    assert!(!received().contains("hidden-"), "{}", received());
}

#[test]
fn hidden_column_under_a_visible_name_stops_delivery_with_full_metadata() {
    hidden_column_under_a_visible_name_stops_delivery("vanished-full", "FULL");
}

#[test]
fn hidden_column_under_a_visible_name_stops_delivery_with_minimal_metadata() {
    hidden_column_under_a_visible_name_stops_delivery("vanished-minimal", "MINIMAL");
}

#[test]
fn moved_column_never_reveals_a_hidden_one_with_minimal_metadata() {
    moved_column_never_reveals_a_hidden_one("column-order", Version::V8_4);
}

#[test]
fn slow_moved_column_never_reveals_a_hidden_one_on_mysql_5_7() {
    moved_column_never_reveals_a_hidden_one("column-order-57", Version::V5_7);
}

#[test]
fn slow_moved_column_never_reveals_a_hidden_one_on_mariadb() {
    moved_column_never_reveals_a_hidden_one("column-order-maria", Version::Maria10_11);
}
