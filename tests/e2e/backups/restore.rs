//! Tests `restore --from-backup`, and what every restore checks about the tables.

use std::fs;
use std::time::Duration;

use kingbus_harness::check::checksums;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::Version;
use kingbus_harness::operator::Operator;

use super::{Stage, archive_section, host, orders};

#[test]
fn dropped_table_is_back_in_three_commands() {
    dropped_table_comes_back(Version::V8_4);
}

#[test]
fn dropped_table_is_back_on_mariadb() {
    dropped_table_comes_back(Version::Maria11_8);
}

#[test]
fn slow_dropped_table_is_back_on_other_versions() {
    for version in [
        Version::V5_7,
        Version::V8_0,
        Version::V9_7,
        Version::Maria10_11,
    ] {
        dropped_table_comes_back(version);
    }
}

fn dropped_table_comes_back(version: Version) {
    let stage = Stage::start("backup-restore", version, "");
    let (source, operator) = (&stage.source, &stage.operator);
    load::prepare(source);
    source.run(&[
        "CREATE USER clerk",
        "SET GLOBAL event_scheduler = OFF",
        "CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO DELETE FROM shop.orders",
    ]);
    let load = Load::start(source, 2, 1, Duration::from_millis(5));
    load.wait_progress();
    let first = stage.back_up("");
    load.wait_progress();
    load.stop();
    source.run(&[
        "GRANT SELECT ON shop.* TO clerk",
        "INSERT INTO shop.orders (item) VALUES ('rice')",
    ]);
    let (rows, sums) = (orders(source), checksums(source));
    stage.write(&["DROP TABLE IF EXISTS shop.orders"]);
    // The mistake is noticed only after the next backup.
    stage.back_up("");

    let server = stage.empty_server("restored");
    server.run(&[
        "SET GLOBAL event_scheduler = ON",
        "CREATE USER dba IDENTIFIED BY 'own password'",
        "GRANT ALL ON *.* TO dba",
    ]);
    fs::write(operator.directory().join("password"), "own password").expect("written");
    let restore = |server, more: &str| {
        operator.run(&format!(
            "restore {} --before-statement 'DROP TABLE orders' --from-backup {more}",
            host(server)
        ))
    };
    restore(source, "").expect(1, "is a source");
    operator
        .run(&format!(
            "restore {} --before-statement 'DROP TABLE orders'",
            host(source)
        ))
        .expect(1, "never the source");
    let options =
        "--user dba --password-file password --export-tables shop.orders --output orders.sql";
    restore(&server, &format!("{options} --dry-run")).expect(0, &first);
    restore(&server, options)
        .expect(0, "have the columns that they had on the source")
        .expect(0, "shop.orders with 3 row(s)");
    assert_eq!(checksums(&server), sums);
    restore(&server, "").expect(1, "The server has tables");

    let before = source.executed();
    source.run_file(&operator.directory().join("orders.sql"));
    assert_eq!(orders(source), rows);
    assert_ne!(source.executed(), before, "it is logged");
}

#[test]
fn slow_archive_alone_restores_a_dump() {
    archive_alone_restores_the_server(&[]);
}

#[test]
fn slow_archive_alone_restores_a_clone() {
    archive_alone_restores_the_server(&super::CLONE_FLAGS);
}

fn archive_alone_restores_the_server(flags: &[&str]) {
    let stage = Stage::with_flags("backup-alone", Version::V8_4, "", flags);
    let install = "INSTALL COMPONENT 'file://component_validate_password'";
    stage.write(&[install]);
    stage.back_up("");
    for item in ["rice", "salt"] {
        let insert = format!("INSERT INTO shop.orders (item) VALUES ('{item}')");
        stage.write(&["FLUSH BINARY LOGS", &insert]);
    }
    stage.wait_archived();
    let expected = (orders(&stage.source), stage.source.executed());
    let mut server = kingbus_harness::mysqld::Server::start_version(
        &stage.scratch,
        "restored",
        Version::V8_4,
        flags,
    );
    let Stage {
        cluster,
        source,
        scratch,
        ..
    } = stage;
    drop((cluster, source));

    let new = kingbus_harness::scratch::Scratch::new("backup-alone-new");
    let mut cluster = Cluster::prepare(&new, 1, false);
    cluster.nodes[0].archive(&archive_section(&scratch));
    let mut operator = Operator::of(&new, &cluster.nodes[0], Version::V8_4);
    operator.run("backups").expect(0, "usable");
    operator.run("import --archive").expect(0, "");
    cluster.start_all();
    cluster.wait_serving();
    let restore = format!("restore {} --from-backup --through latest", host(&server));
    operator.export("KINGBUS_MYSQL_PASSWORD", "of another server");
    operator.run(&restore).expect(1, "Access denied");
    operator.export("KINGBUS_RESTORE_PASSWORD", "");
    let restored = operator
        .run_supervising(&restore, &mut server)
        .expect(0, "1 table(s) have the columns");
    assert_eq!((orders(&server), server.executed()), expected);
    // A clone has the server's system tables.
    assert_eq!(restored.output.contains(install), flags.is_empty());
    let advice = restored
        .output
        .lines()
        .filter(|line| line.contains("INSTALL "));
    advice.for_each(|sql| server.run(&[sql]));
    assert_eq!(server.row("SELECT @@validate_password.length"), Some(8));
}

#[test]
fn slow_incomplete_backup_is_refused_or_reported() {
    let stage = Stage::start("backup-incomplete", Version::V8_4, "");
    let operator = &stage.operator;
    stage.write(&[
        "CREATE TABLE shop.prices (id INT PRIMARY KEY)",
        "CREATE DATABASE other",
        "CREATE TABLE other.log (id INT PRIMARY KEY)",
    ]);
    let file = operator.directory().join("shop.sql");
    stage.source.back_up(&file);
    let server = stage.empty_server("restored");
    server.run_file(&file);
    server.run(&["SET sql_log_bin = 0", "DROP DATABASE IF EXISTS other"]);
    let restore = || operator.run(&format!("restore {} --through latest", host(&server)));
    let add_order = "INSERT INTO shop.orders (item) VALUES ('rice')";

    stage.write(&[add_order, "CREATE TABLE shop.later (id INT PRIMARY KEY)"]);
    restore().expect(
        0,
        "Not restored, because the backup does not have them: other.",
    );

    server.run(&["SET sql_log_bin = 0", "DROP TABLE shop.prices"]);
    restore().expect(3, "Missing tables: shop.prices.");

    let executed = server.executed();
    stage.write(&[add_order, "INSERT INTO other.log VALUES (1)"]);
    restore().expect(1, "does not have: other.log");
    // The schema history at the target no longer shows that anything is missing.
    stage.write(&["DROP DATABASE other", "DROP TABLE shop.prices"]);
    restore().expect(1, "does not have: other.log");
    assert_eq!(server.executed(), executed);
}

#[test]
fn slow_interrupted_load_is_never_rolled_forward() {
    let stage = Stage::start("backup-interrupted", Version::V8_4, "");
    let operator = &stage.operator;
    stage.back_up("");
    let server = stage.empty_server("restored");
    let restore = format!("restore {} --through latest", host(&server));
    operator.wrap_tool_input("mysql", "sed '/^INSERT INTO .orders/,$c FAIL;' |");
    operator
        .run(&format!("{restore} --from-backup"))
        .expect(1, "The load is incomplete");
    assert_eq!((orders(&server), server.executed()), Default::default());
    operator
        .run(&restore)
        .expect(1, "If a load was interrupted");
}

#[test]
fn slow_restore_crosses_an_upgrade_of_the_source_in_two_stages() {
    let mut stage = Stage::start("backup-upgrade", Version::V8_0, "");
    let name = stage.back_up("");
    let mut spare = stage.empty_server("spare");
    stage.write(&["INSERT INTO shop.orders (item) VALUES ('rice')"]);
    // This privilege is a syntax error in 8.4.
    stage.write(&["CREATE USER clerk", "GRANT SET_USER_ID ON *.* TO clerk"]);
    stage.source.upgrade(Version::V8_4);
    stage.write(&["INSERT INTO shop.orders (item) VALUES ('salt')"]);
    let expected = orders(&stage.source);
    stage.write(&["DROP TABLE shop.orders"]);
    stage.wait_alerts(&["recovery-gap"]);

    let restore = format!(
        "restore {} --before-statement 'DROP TABLE orders' --yes",
        host(&spare)
    );
    let next = format!("again with --backup {name} and without --from-backup");
    (stage.operator.run(&format!("{restore} --from-backup")))
        .expect(3, "start 8.4 on its data directory")
        .expect(3, &next);
    let resume = format!("{restore} --backup {name}");
    stage.operator.run(&resume).expect(1, "Use 8.4 or later");
    spare.upgrade(Version::V8_4);
    stage.operator.run(&resume).expect(0, "Verified");
    assert_eq!(orders(&spare), expected);

    stage.operator = Operator::of(&stage.scratch, stage.node(), Version::V8_4);
    stage.back_up("");
    stage.wait_alerts(&[]);
}
