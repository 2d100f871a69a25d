//! Tests `backups drill`.

use std::time::Duration;

use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::Version;

use super::{Stage, host, orders};

#[test]
fn drill_compares_a_restored_backup_under_writes() {
    drill_records_its_result(Version::V8_4);
}

#[test]
fn slow_drill_works_on_mariadb() {
    drill_records_its_result(Version::Maria11_8);
}

fn drill_records_its_result(version: Version) {
    let stage = Stage::start("drill", version, "drill_interval = \"1d\"\n");
    let (source, operator) = (&stage.source, &stage.operator);
    load::prepare(source);
    let load = Load::start(source, 1, 1, Duration::from_millis(10));
    stage.back_up("");
    stage.wait_alerts(&["drill-overdue"]);
    let drill = |server, more| operator.run(&format!("backups drill {} {more}", host(server)));

    let first = stage.empty_server("first");
    drill(source, "").expect(1, "is a source");
    drill(&first, "--source-user nobody").expect(1, "Cannot log in to the source");
    let partial = stage.empty_server("partial");
    let result = drill(&partial, "--tables shop.orders --json").expect(0, "is not recorded");
    assert_eq!(result.json()["recorded"], false);
    assert!(stage.status()["last_drill"].is_null());
    drill(&first, "").expect(0, "restores to the source's rows");
    assert!(first.row::<mysql::Row>("SHOW REPLICA STATUS").is_none());
    stage.wait_alerts(&[]);
    operator.run("status").expect(0, "a drill passed on");

    source.run(&[
        "SET sql_log_bin = 0",
        "DELETE FROM shop.orders WHERE id = 1",
    ]);
    let second = stage.empty_server("second");
    drill(&second, "").expect(1, "id=1: not on the source");
    load.stop();
    stage.wait_alerts(&["drill-failed"]);
    let recorded = &stage.status()["last_drill"];
    assert!(
        recorded["result"] == "different" && recorded["restore_seconds"].is_u64(),
        "{recorded}"
    );
}

#[test]
fn slow_known_difference_outlasts_a_partial_drill_and_is_shown_by_a_restore() {
    let stage = Stage::start("drill-partial", Version::Maria11_8, "");
    stage.write(&[
        "CREATE TABLE shop.sizes (id INT PRIMARY KEY, e ENUM('👍', '👎')) COLLATE utf8mb4_bin",
        "INSERT INTO shop.sizes VALUES (1, 2)",
    ]);
    stage.back_up_expecting(3, "");
    let run = |line: &str, name| {
        let server = stage.empty_server(name);
        stage.operator.run(&format!("{line} {}", host(&server)))
    };
    run("backups drill", "first").expect(1, "shop.sizes");
    run("backups drill --tables shpo.*", "typo").expect(1, "matches none");
    run("backups drill --tables shop.orders", "second").expect(0, "is not recorded");
    assert_eq!(stage.status()["last_drill"]["result"], "different");
    run("restore --from-backup --through latest --dry-run", "third")
        .expect(0, "it has changed shop.sizes.e")
        .expect(0, "in a drill, it differs");
}

#[test]
fn slow_restore_avoids_a_backup_that_differs_or_is_no_success() {
    let stage = Stage::start("drill-choice", Version::Maria11_8, "");
    let good = stage.back_up("");
    let unlogged = |statement| stage.source.run(&["SET sql_log_bin = 0", statement]);
    unlogged("INSERT INTO shop.orders VALUES (9, 'stray')");
    stage.write(&["INSERT INTO shop.orders VALUES (3, 'jam')"]);
    let bad = stage.back_up("");
    unlogged("DELETE FROM shop.orders WHERE id = 9");
    let run = |line: &str, name| {
        let server = stage.empty_server(name);
        let outcome = stage.operator.run(&format!("{line} {}", host(&server)));
        (outcome, orders(&server) == orders(&stage.source))
    };
    run("backups drill", "drilled").0.expect(1, "id=9");
    stage
        .operator
        .run("backups list")
        .expect(0, "its rows differ");

    let (outcome, is_equal) = run("restore --from-backup --through latest", "chosen");
    outcome.expect(0, &good);
    assert!(is_equal);
    let named = format!("restore --from-backup --backup {bad} --through latest");
    run(&named, "named").0.expect(3, "The rows may be wrong");
}
