//! Tests what migrations do to a sink: they reveal no hidden value, and make only changed tables stale.

use std::collections::{BTreeSet, VecDeque};

use kingbus_harness::cdc::{Stage, lines};
use kingbus_harness::kafka::registry::FakeRegistry;
use kingbus_harness::kafka::{Broker, Isolation, unique};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::{alerts, http, wait};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde_json::Value;

use super::webhook::listen;
use super::{run, wait_delivered, words};

/// Each keeps the columns `id` and `{secret}` in the table `{t}`. `{n}` is a new number.
const REVEALING: [&str; 17] = [
    "CREATE TABLE {t}_part{n} (id INT PRIMARY KEY, {secret} VARCHAR(40)); {copy {t}_part{n}}",
    "CREATE TABLE vault_{n} (id INT PRIMARY KEY, pan TEXT, at DATE); \
     INSERT INTO vault_{n} (id, pan) SELECT * FROM vault",
    "CREATE TABLE dated{n} (PRIMARY KEY (n)) AS SELECT id AS n, pan, CURDATE() AS day FROM vault",
    "CREATE TABLE whole{n} (PRIMARY KEY (id)) AS SELECT * FROM {t}",
    "CREATE TABLE part{n} (PRIMARY KEY (id)) AS SELECT id, {secret} FROM {t}; RENAME TABLE part{n} TO p{n}",
    "CREATE TABLE cards{n} LIKE vault; INSERT INTO cards{n} SELECT * FROM vault; \
     RENAME TABLE cards{n} TO moved{n}; UPDATE moved{n} SET pan = CONCAT(pan, {n})",
    "ALTER TABLE {t} ADD g{n} TEXT AS (LOWER({secret})) VIRTUAL",
    "ALTER TABLE {t} ADD g{n} TEXT AS (CONCAT('x', {secret})) STORED INVISIBLE",
    "ALTER TABLE {t} ADD a{n} TEXT AS ({secret}), ADD b{n} TEXT AS (TRIM(a{n}))",
    "ALTER TABLE {t} ADD e{n} VARCHAR(40) DEFAULT (UPPER({secret}))",
    "CREATE TABLE copy{n} LIKE {t}; INSERT INTO copy{n} (id, {secret}) SELECT id, {secret} FROM {t}",
    "CREATE TABLE lhmn_{t} (id INT PRIMARY KEY, {secret} VARCHAR(40)); {copy lhmn_{t}}; \
     RENAME TABLE {t} TO lhma_2027_01_01_00_00_00_{n}_{t}, lhmn_{t} TO {t}",
    "CREATE TABLE _{t}_new (id INT PRIMARY KEY, {secret} VARCHAR(40), g{n} TEXT AS ({secret})); \
     {copy _{t}_new}; RENAME TABLE {t} TO _{t}_old, _{t}_new TO {t}; DROP TABLE _{t}_old",
    "CREATE TABLE v{n} LIKE {t}; {copy v{n}}; RENAME TABLE {t} TO w{n}, v{n} TO {t}",
    "CREATE TABLE x{n} (id INT PRIMARY KEY, {secret} VARCHAR(40)); CREATE TRIGGER pt_osc_{n}_del AFTER \
     DELETE ON {t} FOR EACH ROW DELETE IGNORE FROM x{n} WHERE id = OLD.id; {copy x{n}}; \
     RENAME TABLE {t} TO w{n}, x{n} TO {t}",
    "RENAME TABLE {t} TO t{n}",
    "CREATE TABLE _{t}_gho (id INT PRIMARY KEY, {secret} VARCHAR(40)); ALTER TABLE _{t}_gho CHANGE {secret} \
     s{n} VARCHAR(40); INSERT INTO _{t}_gho SELECT id, {secret} FROM {t}; \
     RENAME TABLE {t} TO _{t}_del, _{t}_gho TO {t}; DROP TABLE _{t}_del",
];

const TABLE: &str = "(id INT PRIMARY KEY, n INT, u INT UNSIGNED, v VARCHAR(9), d DECIMAL(8, 2), \
    e ENUM('b', 'c'), s SET('b', 'c'), at DATETIME, spare INT) CHARSET utf8mb3";

const ROWS: &str = "(1, 1, 4000000000, 'é ', 1.5, 'c', 'b,c', '2027-01-01 10:00:00', NULL), \
    (2, 1, 0, '', -1, 'b', '', '2027-01-02 10:00:00', 7)";

/// Those that start with `~` are also run as an online schema change.
const EVERYDAY: [&str; 28] = [
    "~ADD INDEX (v)",
    "~ADD x INT",
    "~ADD x INT DEFAULT 0",
    "~ADD x TEXT FIRST",
    "~DROP spare",
    "~MODIFY id BIGINT",
    "~MODIFY n BIGINT",
    "~MODIFY v VARCHAR(300)",
    "~MODIFY v TEXT",
    "~CONVERT TO CHARACTER SET utf8mb4",
    "~ENGINE = InnoDB",
    "~COMMENT 'c'",
    "ADD UNIQUE (v)",
    "ADD CHECK (n > 0)",
    "ADD x INT AS (n * 2)",
    "ALTER n SET DEFAULT 5",
    "CHANGE n m INT",
    "MODIFY n INT NOT NULL",
    "MODIFY n INT AFTER v",
    "MODIFY u BIGINT",
    "MODIFY v VARCHAR(9) CHARSET utf8mb4 NOT NULL",
    "MODIFY v CHAR(9)",
    "MODIFY d DECIMAL(12, 2)",
    "MODIFY d DECIMAL(12, 4)",
    "MODIFY e ENUM('c', 'a', 'b')",
    "MODIFY s SET('a', 'b', 'c')",
    "MODIFY s SET('c', 'b')",
    "MODIFY at DATETIME(3)",
];

fn start(name: &str, versions: Versions) -> Stage {
    let stage = Stage::start(name, 1, versions, &[]);
    if versions.source().is_mariadb() {
        stage.run(&["GRANT SLAVE MONITOR ON *.* TO reader"]);
    }
    stage.run(&["CREATE DATABASE d"]);
    stage
}

fn run_script(stage: &Stage, script: &str) {
    eprintln!("{script}");
    stage.run(&Vec::from_iter(
        ["USE d"].into_iter().chain(script.split("; ")),
    ));
}

#[test]
fn no_migration_reveals_a_hidden_value() {
    migrate_at_random(Version::V8_4, 1, false, false);
}

#[test]
fn slow_no_migration_reveals_a_hidden_value_on_any_server() {
    for (version, has_names) in [
        (Version::V8_0, false),
        (Version::V9_7, true),
        (Version::Maria11_8, false),
    ] {
        migrate_at_random(version, rand::random(), version == Version::V8_0, has_names);
    }
}

/// Without column names in the binlog, a replay may be refused the rows of a table that was soon dropped.
fn assert_readable(lines: &str, has_names: bool) {
    let is_refusal =
        |line: &&str| line.contains(r#""op":"error""#) || line.contains(r#""op":"unreadable""#);
    for line in lines.lines().filter(is_refusal) {
        assert!(
            !has_names && line.contains("can no longer confirm"),
            "{line}"
        );
    }
}

fn migrate_at_random(version: Version, seed: u64, has_kafka: bool, has_names: bool) {
    eprintln!("seed {seed}");
    let versions = Versions::all(version).source_min(Version::V8_0);
    let (mut stage, mut rng) = (start("hidden", versions), StdRng::seed_from_u64(seed));
    if has_names {
        stage.run(&["SET GLOBAL binlog_row_metadata = FULL"]);
    }
    run_script(
        &stage,
        "CREATE TABLE users (id INT PRIMARY KEY, email VARCHAR(40), login TEXT AS (LOWER(email))); \
         INSERT INTO users (id, email) VALUES (0, 'planted'); \
         CREATE TABLE vault (id INT PRIMARY KEY, pan TEXT); INSERT INTO vault VALUES (1, 'locked')",
    );
    stage.node().wait_output(&["schema"], "d.vault");
    let (address, receiver) = listen(VecDeque::new());
    let secret_file = stage.scratch.path().join("secret");
    std::fs::write(&secret_file, "planted-secret-of-a-sufficient-length").expect("written");
    let secret_file = secret_file.display();
    let hashed = format!("--mask-columns d.users.email --mask-key-file {secret_file}");
    let excluded = "--exclude-columns d.users.email";
    let webhook = format!("--url http://{address}/ --secret-file {secret_file} --markers");
    let mut sinks = vec![
        ("hashed", format!("{webhook} {hashed}")),
        (
            "excluded",
            format!("{webhook} {excluded} --format debezium"),
        ),
        (
            "listed",
            format!("{webhook} --include-columns d.users.id --format maxwell"),
        ),
    ];
    let prefix = unique("hidden");
    let registry = has_kafka.then(|| FakeRegistry::start(&stage.scratch));
    if let Some(registry) = &registry {
        let kafka = format!(
            "--kafka {} --create-topics --topic-prefix {prefix}",
            Broker::shared().address()
        );
        sinks.extend([
            (
                "once",
                format!("{kafka}-once {hashed} --debezium-compatible --delivery exactly-once"),
            ),
            (
                "avro",
                format!("{kafka}-avro {excluded} {}", registry.options()),
            ),
        ]);
    }
    for (name, options) in &sinks {
        let common = "--tables d.* --snapshot --on-stale resnapshot --resnapshot-interval 1s";
        run(&stage, &format!("sinks add {name} {common} {options}"));
    }
    for (arguments, refusal) in [
        (
            format!("add typo {webhook} --exclude-columns d.users.emial"),
            "d.users.emial does not exist",
        ),
        (
            format!("add typo {webhook} --tables d.*,!d.vaults"),
            "d.vaults does not exist",
        ),
        (
            "set excluded --exclude-columns d.vault.pan".to_owned(),
            "reveal d.users.email,d.users.login",
        ),
        (
            "set listed --unset include-columns".to_owned(),
            "reveal d.users.*,d.users.email,d.users.login",
        ),
    ] {
        stage
            .node()
            .refuses(&words(&format!("sinks {arguments}")), refusal);
    }
    let (mut table, mut secret) = ("users".to_owned(), "email".to_owned());
    let mut migrations = [REVEALING; 2].concat();
    migrations.shuffle(&mut rng);
    for (n, migration) in (1..).zip(migrations) {
        let mut script = migration.replace("{t}", &table);
        script = script.replace("{n}", &n.to_string());
        if let Some((head, rest)) = script.split_once("{copy ")
            && let Some((target, tail)) = rest.split_once('}')
        {
            script = format!(
                "{head}INSERT INTO {target} (id, {{secret}}) SELECT id, {{secret}} FROM {table}{tail}"
            );
        }
        run_script(&stage, &script.replace("{secret}", &secret));
        if script.ends_with(&format!("TO t{n}")) {
            table = format!("t{n}");
        } else if script.contains("CHANGE") {
            secret = format!("s{n}");
        }
        run_script(
            &stage,
            &format!(
                "INSERT INTO {table} (id, {secret}) VALUES ({n}, 'planted{n}'); \
                 UPDATE {table} SET {secret} = 'planted-{n}' WHERE id = 0"
            ),
        );
    }
    let node = stage.node();
    let mut sent = run(
        &stage,
        "changes --after earliest --until latest --tables d.* --exclude-columns d.users.email --skip-errors",
    );
    assert_readable(&sent, has_names);
    for (name, _) in sinks {
        wait_delivered(node, name);
        run(&stage, &format!("sinks pause {name}"));
        node.wait_output(&["sinks", "show", name], "paused");
        run(&stage, &format!("sinks reset {name} --snapshot --yes"));
        run(&stage, &format!("sinks resume {name}"));
        wait_delivered(node, name);
        sent += &run(&stage, &format!("sinks show {name}"));
    }
    assert!(sent.contains("renamed, copied or computed from"), "{sent}");
    sent += &(run(&stage, "status --json")
        + &run(&stage, "events")
        + &node.log()
        + &alerts::metrics(node));
    for (_, head, body) in &receiver.lock().expect("no panic").requests {
        sent += &format!("{head:?}\n{body}");
    }
    assert!(sent.contains(r#""id":20"#));
    if has_kafka {
        let records = Broker::shared().raw_records(&prefix, Isolation::Uncommitted);
        assert!(
            records
                .iter()
                .any(|record| record.topic.contains("-avro.d."))
        );
        for record in records {
            let headers = record.headers.into_iter().map(|(_, value)| value);
            for bytes in headers.chain(record.key).chain(record.value) {
                sent += &format!("{}: {}\n", record.topic, String::from_utf8_lossy(&bytes));
            }
        }
    }
    let leaks = Vec::from_iter(
        sent.lines()
            .filter(|line| line.to_lowercase().contains("planted")),
    );
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));
    check_tokens(&mut stage, &format!("d.{table}.{secret}"), has_names);
}

/// The tokens are created after the migrations. `column` is the present name of `d.users.email`.
fn check_tokens(stage: &mut Stage, column: &str, has_names: bool) {
    let (address, _) = listen(VecDeque::new());
    stage.node().refuses(
        &words(&format!(
            "sinks add late --url http://{address}/ --tables d.*,!d.vault"
        )),
        "may have the rows of d.vault",
    );
    let readers = format!(
        "[admin]\ntoken = 'all'\nreaders = [\
         {{ name = 'first', token = 'first', tables = 'd.*,!d.vault', exclude_columns = 'd.users.email' }}, \
         {{ name = 'last', token = 'last', tables = 'd.*,!d.vault', exclude_columns = '{column}' }}, \
         {{ name = 'typo', token = 'typo', tables = 'd.*', exclude_columns = 'd.vault.pam' }}]"
    );
    let node = &mut stage.cluster.nodes[0];
    let text = std::fs::read_to_string(node.config()).expect("a configuration");
    std::fs::write(node.config(), text.replace("[admin]", &readers)).expect("written");
    node.process().hang_up();
    let admin = node.admin();
    let read = |token: &str, start: &str| {
        let request = format!("GET /v1/changes?{start}&until=latest&errors=skip");
        let header = format!("Authorization: Bearer {token}");
        http::request_with(admin, &request, &[&header], "").expect("an answer")
    };
    wait::until("the token with a typo is refused", || {
        let response = read("typo", "after=latest");
        (response.code == 403 && response.body.contains("d.vault.pam")).then_some(())
    });
    for (token, start) in [
        ("first", "after=earliest"),
        ("first", "snapshot=true"),
        ("last", "after=earliest"),
        ("last", "snapshot=true"),
    ] {
        let lines = read(token, start).body.to_lowercase();
        assert!(lines.contains(r#""id":0"#), "{lines}");
        assert_readable(&lines, has_names);
        assert!(
            !lines.contains("planted") && !lines.contains("locked"),
            "{token}: {lines}"
        );
    }
    let scn = lines(&read("first", "after=latest").body)[0]["scn"].clone();
    stage.source.run(&[
        "CREATE TABLE d.open (id INT PRIMARY KEY)",
        "RENAME TABLE d.open TO d.closed, d.vault TO d.open",
        "INSERT INTO d.open VALUES (2, 'locked')",
    ]);
    let lines = wait::until("the stream stops at the replaced table", || {
        let request = format!("GET /v1/changes?after={scn}&until=latest");
        let response = http::request_raw(admin, &request, &["Authorization: Bearer first"], "");
        let lines = String::from_utf8(response.expect("an answer")).expect("text");
        lines
            .contains("d.open may have the rows of d.vault")
            .then_some(lines)
    });
    assert!(!lines.contains("locked"), "{lines}");
}

#[test]
fn everyday_migrations_make_only_changed_tables_stale() {
    check_marks(Version::V8_4);
}

#[test]
fn slow_everyday_migrations_make_only_changed_tables_stale_on_mariadb() {
    check_marks(Version::Maria11_8);
}

fn check_marks(version: Version) {
    let stage = start("everyday", Versions::all(version));
    let mut scripts = Vec::new();
    for clause in EVERYDAY {
        scripts.push(format!("ALTER TABLE ? {}", clause.trim_start_matches('~')));
        scripts.extend(clause.strip_prefix('~').map(|clause| {
            let columns = if clause.starts_with("DROP") { "" } else { ", spare" };
            format!(
                "CREATE TABLE _?_new LIKE ?; ALTER TABLE _?_new {clause}; INSERT IGNORE INTO _?_new \
                 (id, n, u, v, d, e, s, at{columns}) SELECT id, n, u, v, d, e, s, at{columns} FROM ?; \
                 RENAME TABLE ? TO _?_old, _?_new TO ?; DROP TABLE _?_old"
            )
        }));
    }
    for at in 0..scripts.len() {
        run_script(
            &stage,
            &format!("CREATE TABLE t{at} {TABLE}; INSERT INTO t{at} VALUES {ROWS}"),
        );
    }
    run_script(
        &stage,
        "CREATE DATABASE percona; CREATE TABLE percona.checksums (this_crc BIGINT)",
    );
    stage.node().wait_output(&["schema"], "percona.checksums");
    let (address, receiver) = listen(VecDeque::new());
    run(
        &stage,
        &format!(
            "sinks add s --url http://{address}/ --tables d.* --skip-shadow-tables --snapshot \
             --on-stale alert"
        ),
    );
    wait_delivered(stage.node(), "s");
    let copy = |table: &str| {
        let output = run(
            &stage,
            &format!("changes --snapshot --until latest --lines rows --tables d.{table}"),
        );
        let mut rows = Vec::from_iter(
            lines(&output)
                .iter()
                .filter_map(|line| line["after"].as_object().cloned()),
        );
        rows.iter_mut()
            .for_each(|row| row.retain(|_, value| !value.is_null()));
        assert_eq!(rows.len(), 2, "{output}");
        rows
    };
    let before = copy("t0");
    for (at, script) in scripts.iter().enumerate() {
        run_script(&stage, &script.replace('?', &format!("t{at}")));
    }
    run_script(
        &stage,
        "SET binlog_format = STATEMENT; REPLACE INTO percona.checksums SELECT BIT_XOR(CRC32(n)) FROM t0",
    );
    wait_delivered(stage.node(), "s");

    let shown: Value = serde_json::from_str(&run(&stage, "sinks show s --json")).expect("JSON");
    let tables = shown["tables"].as_array().expect("a list").iter();
    let stale = BTreeSet::from_iter(
        tables
            .filter(|table| table["state"] != "live")
            .filter_map(|table| table["table"].as_str()),
    );
    for (at, script) in scripts.iter().enumerate() {
        let is_changed = copy(&format!("t{at}")) != before;
        assert_eq!(stale.contains(&*format!("d.t{at}")), is_changed, "{script}");
    }
    let sent = lines(&receiver.lock().expect("no panic").accepted);
    let mut tables = sent.iter().filter_map(|line| line["table"].as_str());
    assert!(tables.all(|table| !table.starts_with('_')));

    run_script(
        &stage,
        "CREATE TABLE percona.own (n INT); CREATE TRIGGER percona.copy AFTER INSERT ON percona.own FOR EACH \
         ROW UPDATE d.t0 SET n = NEW.n; SET binlog_format = STATEMENT; INSERT INTO percona.own VALUES (9)",
    );
    stage
        .node()
        .wait_output(&["sinks", "show", "s"], "d.t0: stale");
}

#[test]
fn slow_snapshot_does_not_use_a_key_that_only_the_query_server_has() {
    let stage = start("other-key", Versions::all(Version::V8_4));
    run_script(
        &stage,
        "CREATE TABLE stock (sku VARCHAR(9) NOT NULL UNIQUE); INSERT INTO stock VALUES ('a')",
    );
    stage.node().wait_output(&["schema"], "d.stock");
    // The source stands in for a replica that has added a key of its own.
    run_script(
        &stage,
        "SET sql_log_bin = 0; ALTER TABLE stock ADD my_row_id SERIAL PRIMARY KEY INVISIBLE",
    );
    let (address, _) = listen(VecDeque::new());
    run(
        &stage,
        &format!(
            "sinks add s --url http://{address}/ --tables d.stock --snapshot --on-stale alert"
        ),
    );
    stage.node().wait_output(
        &["sinks", "show", "s"],
        "another primary key on the query server",
    );
}
