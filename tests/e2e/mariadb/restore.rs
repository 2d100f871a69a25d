//! Restores a MariaDB backup from the archive, and imports the dumped files.

use std::{fs, thread};

use kingbus_harness::check::{checksums, follow, replica_status};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use mysql::prelude::Queryable;

use super::assert_replicates;
use crate::archive::in_directory;
use crate::restore::{add_account, assert_fails, by_hand, load_backup, restore};

const INSERT: &str = "INSERT INTO shop.t (n) VALUES (RAND())";

pub(crate) fn archive_restores_a_backup(version: Version) {
    let scratch = Scratch::new("mariadb-restore");
    let [source, server] =
        ["source", "restored"].map(|name| Server::start_version(&scratch, name, version, &[]));
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    cluster.nodes[0].archive(&(in_directory(&scratch.directory("archive")) + "required = true\n"));
    cluster.bootstrap();
    cluster.follow(source.port(), "0-5-4");
    cluster.nodes[0].wait_output(
        &["status"],
        "the start position 0-5-4 is not in the history",
    );
    cluster.follow(source.port(), "earliest");
    source.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id SERIAL, n DOUBLE)",
        INSERT,
    ]);
    let backup = scratch.path().join("backup.sql");
    source.back_up(&backup);
    source.run(&[
        INSERT,
        "SET gtid_domain_id = 4, gtid_seq_no = 50",
        "UPDATE shop.t SET n = 0",
        "FLUSH BINARY LOGS",
    ]);
    source.run(&["UPDATE shop.t SET n = n + 1", INSERT]);
    let expected = checksums(&source);
    source.run(&["TRUNCATE shop.t", "FLUSH BINARY LOGS", INSERT]);
    cluster.wait_executed(&source.executed());
    cluster.purge("binlog.000003");
    let node = &cluster.nodes[0];
    node.succeeds(&[
        "archive",
        "verify",
        "--config",
        &node.config().to_string_lossy(),
    ]);

    let dump = fs::read_to_string(&backup).expect("a backup");
    fs::write(&backup, format!("SET sql_log_bin = 0;\n{dump}")).expect("written");
    server.run_file(&backup);

    add_account(&server);
    assert_fails(
        restore(node, &server, &["--before", "2"]),
        &["from after the target"],
    );
    let mistake = format!("0-{}-7", source.port());
    let steps = node.succeeds(&["restore-point", &mistake]);
    let guards = &steps[..steps.find("-- 2.").expect("a second step")];
    let attempt = || restore(node, &server, &["--before", &mistake]);
    for (name, harmful, harmless, cause) in [
        (
            "replicate_events_marked_for_skip",
            "FILTER_ON_SLAVE",
            "DEFAULT",
            "marked_for_skip",
        ),
        ("slave_run_triggers_for_rbr", "ENFORCE", "NO", "triggers"),
        ("slave_exec_mode", "IDEMPOTENT", "STRICT", "slave_exec_mode"),
        ("slave_type_conversions", "ALL_LOSSY", "''", "truncate"),
        ("gtid_ignore_duplicates", "ON", "OFF", "to OFF"),
        ("sql_slave_skip_counter", "1", "0", "skip_counter"),
        ("replicate_wild_ignore_table", "'shop.%'", "''", "filters"),
        ("replicate_rewrite_db", "'shop->other'", "''", "filters"),
    ] {
        server.run(&[&format!("SET GLOBAL {name} = {harmful}")]);
        assert_fails(by_hand::execute(&server, guards), &[cause]);
        assert_fails(attempt(), &[cause]);
        server.run(&[&format!("SET GLOBAL {name} = {harmless}")]);
    }
    for option in ["IGNORE_SERVER_IDS", "DO_DOMAIN_IDS", "IGNORE_DOMAIN_IDS"] {
        server.run(&[&format!("CHANGE MASTER TO {option} = (4)")]);
        assert_fails(attempt(), &["filters"]);
    }
    server.run(&["SET server_id = 9", "DROP TABLE IF EXISTS shop.none"]);
    assert_fails(attempt(), &["errant", "0-9-"]);
    server.run(&["RESET MASTER"]);
    by_hand::execute(&server, guards).expect("passed");
    assert!(
        restore(node, &server, &["--before", &mistake])
            .expect("restored")
            .contains("with 1 worker")
    );
    assert_eq!(checksums(&server), expected);
    let end = &steps[steps.find("-- 4.").expect("a last step")..];
    by_hand::execute(&server, end).expect("at the target");
    assert!(
        server
            .rows::<mysql::Row>("SHOW ALL SLAVES STATUS")
            .is_empty()
    );

    let files = scratch.directory("files").display().to_string();
    node.succeeds(&["dump", "--output-dir", &files]);
    drop(cluster);
    let scratch = Scratch::new("mariadb-import");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let node = &cluster.nodes[0];
    node.succeeds(&[
        "import",
        "--config",
        &node.config().to_string_lossy(),
        &files,
    ]);
    cluster.bootstrap();
    cluster.follow(source.port(), "earliest");
    source.run(&[INSERT]);
    follow(&server, &cluster.ports());
    assert_replicates(&source, &server);
}

pub(crate) fn server_without_a_binlog_is_restored(version: Version) {
    let scratch = Scratch::new("mariadb-default-restore");
    let source = Server::start_version(&scratch, "source", version, &[]);
    let defaults = [
        "--skip-log-bin",
        "--skip-log-slave-updates",
        "--gtid-strict-mode=OFF",
        "--binlog-format=MIXED",
        "--server-id=1",
    ];
    let server = Server::start_version(&scratch, "restored", version, &defaults);
    let cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    cluster.follow(source.port(), "earliest");
    source.run(&[
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id SERIAL, n DOUBLE)",
    ]);
    load_backup(&source, &server);
    source.run(&[
        INSERT,
        "ALTER TABLE shop.t ADD m INT",
        "SET binlog_format = STATEMENT",
        INSERT,
    ]);
    let expected = checksums(&source);
    source.run(&["TRUNCATE shop.t"]);
    let mistake = source.executed();
    cluster.wait_executed(&mistake);

    let steps = node.succeeds(&["restore-point", &mistake]);
    by_hand::execute(&server, &steps[..steps.find("-- 2.").expect("a step")]).expect("passed");
    let output = restore(node, &server, &["--before", &mistake]).expect("restored");
    assert!(
        output.contains("Applied 3") && output.contains("before this run"),
        "{output}"
    );
    assert_eq!(checksums(&server), expected);
    assert_eq!(server.row("SELECT @@userstat OR @@log_bin"), Some(false));
    by_hand::execute(&server, &steps[steps.find("-- 4.").expect("a step")..]).expect("arrived");
    assert_fails(
        restore(node, &server, &["--before", "3"]),
        &["from after the target"],
    );

    let mut client = server.connect();
    client
        .query_drop("LOCK TABLES shop.t READ")
        .expect("locked");
    thread::scope(|scope| {
        scope.spawn(|| {
            let waiting =
                "SELECT ID FROM information_schema.processlist WHERE INFO LIKE 'TRUNCATE%'";
            wait::until("the applier waits", || server.row::<u64>(waiting));
            server.run(&["CREATE DATABASE intruder"]);
            drop(client);
        });
        assert_fails(
            restore(node, &server, &["--through", "latest"]),
            &["a client has written"],
        );
    });

    server.run(&["REVOKE SUPER ON *.* FROM dba"]);
    source.run(&[INSERT]);
    cluster.wait_executed(&source.executed());
    let output = restore(node, &server, &["--through", "latest"]).expect("restored");
    assert!(
        output.contains("its clients cannot be detected"),
        "{output}"
    );
    assert_eq!(checksums(&server), checksums(&source));

    server.run(&["CHANGE MASTER TO MASTER_HOST = '127.0.0.1'"]);
    let verifies = replica_status(&server, "Master_SSL_Verify_Server_Cert") == "Yes";
    assert_eq!(verifies, version == Version::Maria11_8);
}
