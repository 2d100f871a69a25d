//! Tests point-in-time recovery against real servers.

mod bounds;
pub(crate) mod by_hand;
mod drill;

use std::fs;
use std::path::PathBuf;

use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use mysql::Row;
use mysql::prelude::Queryable;

/// A node whose source has a table, and a backup of that source.
struct Stage {
    cluster: Cluster,
    source: Server,
    backup: PathBuf,
    versions: Versions,
    scratch: Scratch,
}

impl Stage {
    fn start(name: &str, versions: Versions) -> Stage {
        let scratch = Scratch::new(name);
        let (cluster, source) = (
            Cluster::start(&scratch, 1),
            versions.start_source(&scratch, &[]),
        );
        cluster.follow(source.port(), "earliest");
        source.run(&[
            "CREATE DATABASE shop",
            "CREATE TABLE shop.t (id INT PRIMARY KEY AUTO_INCREMENT, n DOUBLE)",
        ]);
        insert(&source, 3);
        let backup = scratch.path().join("backup.sql");
        source.back_up(&backup);
        Stage {
            cluster,
            source,
            backup,
            versions,
            scratch,
        }
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    fn catch_up(&self) {
        self.cluster.wait_executed(&self.source.executed());
    }

    /// Starts a server and loads the backup.
    fn restored(&self) -> Server {
        let server = self.versions.start_replica(&self.scratch, "restored", &[]);
        server.run_file(&self.backup);
        add_account(&server);
        server
    }
}

fn insert(source: &Server, transactions: usize) {
    source.run(&vec![
        "INSERT INTO shop.t (n) VALUES (RAND())";
        transactions
    ]);
}

/// Returns a server's rows and GTIDs.
fn state(server: &Server) -> (Vec<(u64, f64)>, String) {
    (
        server.rows("SELECT * FROM shop.t ORDER BY id"),
        server.executed(),
    )
}

/// Copies the database `shop` to a server, and prepares that for [`restore`].
pub(crate) fn load_backup(source: &Server, server: &Server) {
    let backup = server.directory().join("backup.sql");
    source.back_up(&backup);
    let dump = fs::read_to_string(&backup).expect("a backup");
    fs::write(&backup, format!("SET sql_log_bin = 0;\n{dump}")).expect("written");
    server.run_file(&backup);
    add_account(server);
}

pub(crate) fn add_account(server: &Server) {
    let create = format!("CREATE USER dba IDENTIFIED BY '{REPL}'");
    server.run(&["SET sql_log_bin = 0", &create, "GRANT ALL ON *.* TO dba"]);
}

/// Returns the command line that restores a server.
fn restore_command(server: &Server, more: &[&str]) -> Vec<String> {
    let password = server.directory().join("password");
    fs::write(&password, REPL).expect("written");
    let (host, password) = (
        format!("127.0.0.1:{}", server.port()),
        password.display().to_string(),
    );
    let login = [
        "restore",
        "--host",
        &host,
        "--user",
        "dba",
        "--password-file",
        &password,
    ];
    let all = [
        &login,
        &["--replication-password-file", &password][..],
        more,
    ]
    .concat();
    all.into_iter().map(str::to_owned).collect()
}

/// Runs `kingbus restore`, and returns its output as an error unless it succeeds.
pub(crate) fn restore(node: &Node, server: &Server, more: &[&str]) -> Result<String, String> {
    let command = restore_command(server, more);
    run(
        node,
        &command.iter().map(String::as_str).collect::<Vec<_>>(),
    )
}

fn run(node: &Node, arguments: &[&str]) -> Result<String, String> {
    match node.command(arguments, None) {
        (text, true) => Ok(text),
        (text, false) => Err(text),
    }
}

#[track_caller]
pub(crate) fn assert_fails(result: Result<String, String>, parts: &[&str]) {
    let text = result.expect_err("it fails");
    assert!(
        parts.iter().all(|part| text.contains(part)),
        "{parts:?}: {text}"
    );
}

fn has_channel(server: &Server) -> bool {
    let show = if server.version() == Version::V5_7 {
        "SHOW SLAVE STATUS"
    } else {
        "SHOW REPLICA STATUS"
    };
    server.row::<Row>(show).is_some()
}

#[test]
fn restore_refuses_an_unfit_server_and_stops_before_the_statement() {
    let stage = Stage::start("restore", Versions::all(Version::V8_4));
    let (source, node, server) = (&stage.source, stage.node(), stage.restored());
    source.run(&[
        "CREATE TABLE shop.other (a INT)",
        "DROP TABLE shop.other",
        "FLUSH BINARY LOGS",
    ]);
    insert(source, 50);
    let expected = state(source);
    source.run(&["DROP TABLE shop.t", "CREATE TABLE shop.later (a INT)"]);
    stage.catch_up();
    let before = ["--before-statement", "drop table `shop`.`t`"];
    let attempt = || restore(node, &server, &before);
    let unlogged = |statement: &str| server.run_translated(&["SET sql_log_bin = 0", statement]);
    let untouched = state(&server);

    assert_fails(
        restore(node, &server, &["--before-statement", "DROP TABLE"]),
        &["Several", "other"],
    );
    assert_fails(
        restore(node, &server, &["--before", "3"]),
        &["from after the target"],
    );
    add_account(source);
    assert_fails(
        restore(node, source, &["--through", "latest"]),
        &["auto.cnf"],
    );
    unlogged(&format!("SET GLOBAL server_id = {}", source.port()));
    unlogged("REVOKE RELOAD ON *.* FROM dba");
    unlogged("SET GLOBAL event_scheduler = ON");
    unlogged("CREATE EVENT shop.e ON SCHEDULE AT NOW() + INTERVAL 1 DAY DO DO 0");
    assert_fails(attempt(), &["server_id", "GRANT RELOAD", "shop.e"]);
    unlogged("SET GLOBAL server_id = 7");
    unlogged("GRANT RELOAD ON *.* TO dba");
    unlogged("DROP EVENT shop.e");
    unlogged("CHANGE REPLICATION FILTER REPLICATE_WILD_IGNORE_TABLE = ('shop.t')");
    assert_fails(attempt(), &["replicate-wild-ignore-table=shop.t"]);
    unlogged("CHANGE REPLICATION FILTER REPLICATE_WILD_IGNORE_TABLE = ()");
    assert_fails(
        restore(
            node,
            &server,
            &[&before[..], &["--replication-user", "nobody"]].concat(),
        ),
        &["nobody"],
    );
    let plan = restore(node, &server, &[&before[..], &["--dry-run"]].concat()).expect("a plan");
    assert!(plan.contains("52 transactions"), "{plan}");
    assert!(state(&server) == untouched && !has_channel(&server));

    let tunnel = [&before[..], &["--node", "localhost:1", "--dry-run"]].concat();
    assert!(
        restore(node, &server, &tunnel)
            .expect("a plan")
            .contains("localhost:1,")
    );

    // The backup does not match its GTIDs.
    unlogged("INSERT INTO shop.t VALUES (20, 0)");
    // The tests' MySQL 5.7 has no Performance Schema, and so tells only its error log why.
    let why = if server.version() == Version::V5_7 {
        "cannot apply"
    } else {
        "Duplicate entry"
    };
    assert_fails(attempt(), &[why, "To resume", "--through"]);
    assert!(!has_channel(&server));
    unlogged("DELETE FROM shop.t WHERE id = 20");

    let workers =
        || server.row::<(String, u64)>("SHOW GLOBAL VARIABLES LIKE '%\\_parallel\\_workers'");
    let configured = workers();
    assert!(attempt().expect("restored").contains("Verified"));
    assert_eq!(state(&server), expected);
    assert!(!has_channel(&server) && workers() == configured);
    assert!(
        attempt()
            .expect("nothing to do")
            .contains("Applied 0 transactions")
    );

    server.run(&["CREATE DATABASE local"]);
    assert_fails(
        restore(node, &server, &["--through", "latest"]),
        &["--allow-local-changes"],
    );
    restore(
        node,
        &server,
        &["--through", "latest", "--allow-local-changes"],
    )
    .expect("restored");
    assert_eq!(server.rows::<String>("SHOW TABLES FROM shop"), ["later"]);
}

#[test]
fn interrupted_restore_never_passes_its_target_and_resumes() {
    let stage = Stage::start("restore-resume", Versions::all(Version::V8_0));
    let (source, node, mut server) = (&stage.source, stage.node(), stage.restored());
    insert(source, 20);
    stage.catch_up();
    let expected = state(source);
    let last = expected.1.replace(":1-", ":");
    let scn = node.status().expect("a status")["scn"].to_string();

    let mut blocker = server.connect();
    blocker
        .query_drop("LOCK TABLES shop.t WRITE")
        .expect("locked");
    let command = restore_command(&server, &["--through", &last]);
    let command: Vec<&str> = command.iter().map(String::as_str).collect();
    let mut first = node.spawn(&command, &stage.scratch.path().join("first.log"));
    let readers = || node.status().map(|status| status["replicas"].to_string());
    wait::until("the server has received everything", || {
        readers().filter(|all| all.contains("repl@") && all.contains("waiting"))
    });
    assert_fails(
        restore(node, &server, &["--through", &last]),
        &["is being changed by another kingbus command"],
    );

    // The mistake arrives while the channel is connected, and the server restarts with its relay log.
    source.run(&["TRUNCATE shop.t"]);
    stage.catch_up();
    first.kill();
    server.kill();
    drop(blocker);
    server.resume();
    assert!(has_channel(&server));
    assert_fails(
        restore(node, &server, &["--through", "latest"]),
        &["interrupted", &format!("--through {scn}.")],
    );
    restore(node, &server, &["--through", &last]).expect("resumed");
    assert_eq!(state(&server), expected);
    assert!(!has_channel(&server));
    assert_eq!(
        node.status().expect("a status")["disconnected_replicas"].to_string(),
        "[]"
    );
}
