//! Tests that a dump neither changes nor holds up its source, and that a restore names what is not the
//! source's.

use std::thread;

use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::wait;
use mysql::prelude::Queryable as _;

use super::{Stage, host};

#[test]
fn slow_dump_waits_for_a_long_query_while_writes_continue() {
    let stage = Stage::start("backup-long-query", Version::V8_4, "");
    let mut report = stage.source.connect();
    let id = report.connection_id();
    let running = thread::spawn(move || report.query_drop("SELECT SLEEP(600) FROM shop.orders"));
    let sessions = |condition: &str| {
        let query =
            format!("SELECT COUNT(*) FROM information_schema.processlist WHERE {condition}");
        stage.source.row::<u32>(&query)
    };
    wait::until("the query is long", || {
        sessions(&format!("ID = {id} AND TIME >= 2")).filter(|n| *n == 1)
    });

    let mut polls = 0;
    let line = format!("backups create {}", host(&stage.source));
    let outcome = stage.operator.run_while(&line, || {
        let is_waiting = |text: String| text.contains("Waiting for a long statement");
        let errors = std::fs::read_to_string(stage.operator.directory().join("errors"));
        polls += u32::from(errors.is_ok_and(is_waiting));
        if (1..10).contains(&polls) {
            assert_eq!(sessions("STATE = 'Waiting for table flush'"), Some(0));
            stage
                .source
                .run(&["INSERT INTO shop.orders (item) VALUES ('jam')"]);
        } else if polls == 10 {
            stage.source.run(&[&format!("KILL {id}")]);
        }
    });
    outcome.expect(0, "Created");
    assert!(running.join().expect("it has ended").is_err());
}

#[test]
fn slow_row_history_is_restored_and_a_memory_table_is_left_closed() {
    let stage = Stage::start("backup-history", Version::Maria10_11, "");
    stage.write(&[
        "CREATE TABLE shop.prices (id INT PRIMARY KEY, price FLOAT) WITH SYSTEM VERSIONING",
        "INSERT INTO shop.prices VALUES (1, 1.2345678)",
        "UPDATE shop.prices SET price = 2",
    ]);
    stage.back_up("");
    stage.write(&["CREATE TABLE shop.cache (id INT PRIMARY KEY) ENGINE = MEMORY"]);
    let server = stage.empty_server("drilled");
    stage
        .operator
        .run(&format!("backups drill {}", host(&server)))
        .expect(3, "it is a MEMORY table");
    let versions = "SELECT CONCAT(price + 0e0, ' ', row_start) FROM shop.prices FOR SYSTEM_TIME ALL ORDER BY \
        1";
    assert_eq!(
        server.rows::<String>(versions),
        stage.source.rows::<String>(versions)
    );
}

#[test]
fn slow_restore_names_another_setting_and_a_missing_routine() {
    let stage = Stage::start("restore-differences", Version::V5_7, "");
    stage.write(&["CREATE PROCEDURE shop.close_month() DO 1"]);
    let dump = stage.scratch.path().join("own.sql");
    stage.source.back_up(&dump);
    let flags = ["--lower-case-table-names=1"];
    let server = Server::start_version(&stage.scratch, "restored", Version::V5_7, &flags);
    server.run(&["RESET MASTER"]);
    server.run_file(&dump);
    server.run(&[
        "SET sql_log_bin = 0",
        "DROP PROCEDURE IF EXISTS shop.close_month",
    ]);
    stage.write(&["INSERT INTO shop.orders (item) VALUES ('jam')"]);

    let restore = format!("restore {} --through latest", host(&server));
    stage
        .operator
        .run(&restore)
        .expect(1, "lower_case_table_names = 1");
    stage
        .operator
        .run(&format!("{restore} --ignore-settings"))
        .expect(3, "procedure shop.close_month");
}

#[test]
fn slow_value_that_is_deleted_during_the_dump_still_makes_it_inexact() {
    let stage = Stage::start("backup-deleted-json", Version::V8_4, "");
    stage.write(&[
        "CREATE TABLE shop.`a``b` (id INT PRIMARY KEY, kg JSON)",
        "INSERT INTO shop.`a``b` VALUES (1, JSON_ARRAY(9.90))",
    ]);
    let port = stage.source.port();
    let delete = format!(
        "|| exit; case \"$*\" in *--all-databases*) mysql --no-defaults -uroot -h127.0.0.1 -P{port} -e \
         'DELETE FROM shop.`a``b`'; esac"
    );
    stage.operator.wrap_tool("mysqldump", &delete);
    stage
        .operator
        .run(&format!("backups create {}", host(&stage.source)))
        .expect(3, "shop.a`b.kg (numbers or times in JSON)");
    assert_eq!(
        stage.source.row("SELECT COUNT(*) FROM shop.`a``b`"),
        Some(0)
    );
}

#[test]
fn slow_generated_local_time_and_a_rounded_default_make_a_dump_inexact() {
    for version in [
        Version::V9_6,
        Version::V8_4,
        Version::V5_7,
        Version::Maria10_11,
        Version::Maria11_8,
    ] {
        let stage = Stage::start("backup-local-time", version, "");
        stage.write(&[
            "CREATE TABLE shop.t (ts TIMESTAMP NULL, day DATE AS (DATE(ts)) STORED, f FLOAT DEFAULT 0.1)",
            "CREATE TABLE shop.e (f FLOAT NOT NULL DEFAULT 0.1, g FLOAT NOT NULL DEFAULT -1e30)",
            "SET time_zone = '+09:00'",
            "INSERT INTO shop.t (ts) VALUES ('2020-01-01 12:00')",
        ]);
        stage.back_up("--method dump");
        stage.write(&[
            "SET time_zone = '+09:00'",
            "INSERT INTO shop.t (ts) VALUES ('2020-01-01 01:00')",
            "ALTER TABLE shop.t ALTER f SET DEFAULT 1.2345678",
            "ALTER TABLE shop.e ALTER f SET DEFAULT 1.2345678",
        ]);
        stage
            .operator
            .run(&format!(
                "backups create --method dump {}",
                host(&stage.source)
            ))
            .expect(3, "shop.t.day (generated in another time zone")
            .expect(3, "shop.t.f (a FLOAT default")
            .expect(3, "shop.e.f (a FLOAT default");
    }
}

#[test]
fn slow_generated_columns_are_inexact_only_if_a_session_has_changed_them() {
    for version in [Version::V8_4, Version::V5_7, Version::Maria11_8] {
        let stage = Stage::start("backup-generated", version, "");
        stage.write(&[
            "CREATE TABLE shop.t (id INT PRIMARY KEY, at DATETIME(6), \
             exact DECIMAL(30, 20) AS (id / 3) STORED, cents DECIMAL(9, 2) AS (id / 3) STORED, \
             whole INT UNSIGNED AS (id / 2) STORED, f FLOAT AS (id / 7) STORED, \
             d DOUBLE AS (id / 7) STORED, d2 DOUBLE(9, 2) AS (id / 7) STORED, \
             text VARCHAR(40) AS (id / 3) STORED, day DATE AS (DATE(at)) STORED, \
             micros BIGINT AS (MICROSECOND(at)) STORED)",
            "INSERT INTO shop.t (id, at) VALUES (1, '2020-12-31 23:59:59.9'), (5, NULL), (1000001, NOW(6))",
        ]);
        stage.back_up("--method dump");
        let server = stage.empty_server("restored");
        server.run(&["SET GLOBAL div_precision_increment = 12"]);
        let restore = format!("restore {} --from-backup --through latest", host(&server));
        stage.operator.run(&restore).expect(0, "Verified");
        let values = "SELECT GROUP_CONCAT(exact, text ORDER BY id) FROM shop.t";
        assert_eq!(server.row::<String>(values), stage.source.row(values));

        stage.write(&[
            "SET div_precision_increment = 10",
            "CREATE TABLE shop.u (id INT PRIMARY KEY, exact DECIMAL(30, 20) AS (id / 3) STORED)",
            "INSERT INTO shop.u (id) VALUES (2)",
        ]);
        let dump = format!("backups create --method dump {}", host(&stage.source));
        stage
            .operator
            .run(&dump)
            .expect(3, "shop.u.exact (generated");
    }
}

#[test]
fn slow_time_zones_with_one_abbreviation_differ() {
    for version in [Version::V8_4, Version::Maria10_11] {
        let mut stage = Stage::start("restore-zones", version, "");
        stage.source.restart_in_zone("CST-8");
        stage.write(&["INSERT INTO shop.orders (item) VALUES ('jam')"]);
        stage.back_up("");
        let mut server = stage.empty_server("restored");
        let restore = format!("restore {} --from-backup --through latest", host(&server));
        server.restart_in_zone("CST6");
        let refusal = "CST (-06:00/-06:00), and the source CST (08:00/08:00)";
        stage.operator.run(&restore).expect(1, refusal);
        server.restart_in_zone("HKT-8");
        stage.operator.run(&restore).expect(0, "Verified");
    }
}
