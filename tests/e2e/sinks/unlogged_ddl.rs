//! Tests unlogged DDL that gives hidden data another name, and leaves little or no trace in the table map.

use std::collections::VecDeque;
use std::fs;

use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;

use super::webhook::listen;
use super::{FULL_METADATA, run, wait_delivered, words};

const TABLES: &str = "CREATE TABLE users (id INT PRIMARY KEY, ssn VARCHAR(50), note VARCHAR(50)); \
    CREATE TABLE guests (id INT PRIMARY KEY, ssn VARCHAR(50), note VARCHAR(50)); \
    CREATE TABLE cards (id INT PRIMARY KEY, pan VARCHAR(50)); \
    CREATE TABLE orders (id INT PRIMARY KEY, pan VARCHAR(50)); \
    CREATE TABLE items (id INT PRIMARY KEY, label VARCHAR(50)); \
    INSERT INTO users VALUES (1, 'hidden-1', NULL); INSERT INTO cards VALUES (1, 'hidden-2'); \
    INSERT INTO guests VALUES (2, '', ''); INSERT INTO orders VALUES (2, ''); \
    INSERT INTO items VALUES (2, '')";

/// Each with the table that then has hidden data, and whether its other columns are still delivered.
const SCRIPTS: [(&str, &str, bool); 6] = [
    (
        "ALTER TABLE users MODIFY note VARCHAR(50) AS (LOWER(ssn)) STORED",
        "users",
        true,
    ),
    (
        "RENAME TABLE guests TO old, users TO guests",
        "guests",
        true,
    ),
    (
        "RENAME TABLE orders TO old, cards TO orders",
        "orders",
        false,
    ),
    (
        "RENAME TABLE orders TO old, cards TO orders; CREATE TABLE cards LIKE orders",
        "orders",
        false,
    ),
    (
        "DROP TABLE items; RENAME TABLE cards TO items; CREATE TABLE cards LIKE items",
        "items",
        false,
    ),
    (
        "RENAME TABLE cards TO pay; CREATE TABLE cards LIKE pay; ALTER TABLE pay ADD exp INT",
        "pay",
        false,
    ),
];

fn execute(stage: &Stage, database: &str, script: &str) {
    let script = format!("USE {database}; {script}");
    stage.run(&Vec::from_iter(script.split("; ")));
}

fn create(stage: &Stage, database: &str) {
    stage.run(&[&format!("CREATE DATABASE {database}")]);
    // Tables with the same columns in other databases would be in doubt too.
    execute(
        stage,
        database,
        &TABLES.replace("(id", &format!("(id_{database}")),
    );
    run(stage, "schema snapshot");
}

fn sink_and_snapshot_reveal_nothing(name: &str, version: Version, options: &[&str]) {
    let mut stage = Stage::start(name, 1, Versions::all(version), options);
    let node = &mut stage.cluster.nodes[0];
    let admin = "[admin]\ntoken = 'all'\nreaders = [{ name = 'own', token = 'own', \
                 tables = '*.*,!*.cards**', exclude_columns = '*.users.ssn**' }]";
    let text = fs::read_to_string(node.config()).expect("a configuration");
    fs::write(node.config(), text.replace("[admin]", admin)).expect("written");
    node.process().hang_up();
    node.token = Some("all".into());
    let token_file = node.config().with_file_name("token");
    fs::write(&token_file, "own").expect("written");
    let node = stage.node();
    let (address, receiver) = listen(VecDeque::new());
    let received = || receiver.lock().expect("no panic").accepted.clone();
    for (n, (script, table, is_delivered)) in SCRIPTS.into_iter().enumerate() {
        let unlogged = format!("SET sql_log_bin = 0; {script}; SET sql_log_bin = 1");
        let database = format!("d{n}");
        create(&stage, &database);
        let rules = "--tables @.*,!@.cards --exclude-columns @.users.ssn".replace('@', &database);
        let add = format!("sinks add s --url http://{address}/ {rules} --snapshot");
        run(&stage, &add);
        wait_delivered(node, "s");
        execute(&stage, &database, &unlogged);
        let id = 12_340 + n;
        execute(
            &stage,
            &database,
            &format!("UPDATE {table} SET id_{database} = {id}"),
        );
        if is_delivered {
            wait::until("the row arrives", || {
                received().contains(&format!(":{id}")).then_some(())
            });
        } else {
            let error = format!("{database}.{table} may have the rows of {database}.cards");
            node.wait_output(&["sinks", "show", "s"], &error);
        }
        assert!(!received().contains("hidden-"), "{script}: {}", received());
        run(&stage, "sinks remove s --yes");

        // No row is written after the DDL, and a snapshot has just checked the tables.
        let database = format!("e{n}");
        create(&stage, &database);
        let snapshot = format!(
            "changes --snapshot --until latest --tables {database}.* --token-file {}",
            token_file.display()
        );
        assert!(!run(&stage, &snapshot).contains("hidden-"));
        execute(&stage, &database, &unlogged);
        let (text, is_done) = node.command(&words(&snapshot), None);
        assert!(!text.contains("hidden-"), "{script}: {text}");
        assert_eq!(is_done, is_delivered || table == "pay", "{script}: {text}");
    }
}

#[test]
fn table_whose_definition_cannot_be_read_reveals_nothing() {
    let stage = Stage::start("unlogged-unread", 1, Versions::all(Version::V8_4), &[]);
    let (address, receiver) = listen(VecDeque::new());
    let received = || receiver.lock().expect("no panic").accepted.clone();
    let node = stage.node();
    for database in ["shop", "crm"] {
        create(&stage, database);
    }
    let tables = "--tables shop.*,crm.*,!shop.cards,!shop.users";
    run(
        &stage,
        &format!("sinks add s --url http://{address}/ {tables}"),
    );

    // The table is gone before the leader's next scan.
    let script = "SET sql_log_bin = 0; RENAME TABLE cards TO pay; ALTER TABLE pay ADD n INT; \
                  SET sql_log_bin = 1; UPDATE pay SET n = 1; DROP TABLE pay";
    execute(&stage, "shop", script);
    for _ in 0..2 {
        node.wait_output(&["sinks", "show", "s"], "shop.pay may have");
        run(&stage, "schema snapshot");
        run(&stage, "sinks resume s");
    }
    run(&stage, &format!("sinks set s {tables},!shop.pay"));
    run(&stage, "sinks resume s");
    wait_delivered(node, "s");

    let script = "SET sql_log_bin = 0; REVOKE REFERENCES ON *.* FROM repl; \
                  GRANT REFERENCES ON shop.* TO repl; RENAME TABLE users TO crm.people; \
                  SET sql_log_bin = 1; UPDATE crm.people SET note = ''";
    execute(&stage, "shop", script);
    node.wait_output(&["sinks", "show", "s"], "crm.people may have");
    assert!(!received().contains("hidden-"), "{}", received());
}

#[test]
fn rows_with_column_names_do_not_wait_for_an_account_that_has_lost_its_privileges() {
    let versions = Versions::all(Version::V8_4);
    let stage = Stage::start("unlogged-denied", 1, versions, &[FULL_METADATA]);
    let (address, receiver) = listen(VecDeque::new());
    let received = || receiver.lock().expect("no panic").accepted.clone();
    create(&stage, "shop");
    let rules = "--tables shop.*,!shop.cards --exclude-columns shop.users.ssn";
    run(
        &stage,
        &format!("sinks add s --url http://{address}/ {rules}"),
    );
    for (n, ddl) in [
        "REVOKE REFERENCES ON *.* FROM repl",
        "ALTER TABLE users ADD n INT",
    ]
    .iter()
    .enumerate()
    {
        let script = format!(
            "SET sql_log_bin = 0; {ddl}; SET sql_log_bin = 1; FLUSH LOCAL TABLES; \
             UPDATE orders SET pan = {n}; UPDATE users SET note = 'note-{n}'"
        );
        execute(&stage, "shop", &script);
        wait::until("the row arrives", || {
            received().contains(&format!("note-{n}")).then_some(())
        });
    }
    assert!(!received().contains("hidden-"), "{}", received());
}

#[test]
fn sink_and_snapshot_reveal_nothing_with_full_metadata() {
    sink_and_snapshot_reveal_nothing("unlogged-full", Version::V8_4, &[FULL_METADATA]);
}

#[test]
fn slow_sink_and_snapshot_reveal_nothing_on_mysql_5_7() {
    sink_and_snapshot_reveal_nothing("unlogged-57", Version::V5_7, &[]);
}

#[test]
fn slow_sink_and_snapshot_reveal_nothing_on_mariadb() {
    sink_and_snapshot_reveal_nothing("unlogged-maria", Version::Maria10_11, &[]);
}
