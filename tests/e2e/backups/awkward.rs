//! Takes one awkward database through each method of backup, restore, export and rebuild.

use std::path::Path;

use kingbus_harness::mysqld::{Server, Version};

use super::{Stage, host};

/// The tables that the export is tested with.
const EXPORTED: [&str; 6] = ["types", "keyless", "files", "child", "hidden", "legacy"];

#[test]
fn slow_awkward_database_survives_on_8_4() {
    survives(Version::V8_4);
}

#[test]
fn slow_awkward_database_survives_on_5_7() {
    survives(Version::V5_7);
}

#[test]
fn slow_awkward_database_survives_on_8_0() {
    survives(Version::V8_0);
}

#[test]
fn slow_awkward_database_survives_on_9_7() {
    survives(Version::V9_7);
}

#[test]
fn awkward_database_survives_on_mariadb_10_11() {
    survives(Version::Maria10_11);
}

#[test]
fn slow_awkward_database_survives_on_mariadb_11_8() {
    survives(Version::Maria11_8);
}

/// Returns the options of a production server, each of which has broken a dump or a load.
fn flags(version: Version) -> Vec<&'static str> {
    let mut flags = vec![
        "--max-allowed-packet=4M",
        "--character-set-server=latin1",
        "--default-time-zone=+05:30",
        "--sql-mode=TRADITIONAL,NO_BACKSLASH_ESCAPES",
        "--event-scheduler=ON",
        "--loose-sql-require-primary-key=ON",
        "--loose-sql-generate-invisible-primary-key=ON",
    ];
    if has_clone(version) {
        flags.extend(super::CLONE_FLAGS);
    }
    flags
}

fn has_clone(version: Version) -> bool {
    !version.is_mariadb() && version >= Version::V8_0
}

fn survives(version: Version) {
    let stage = Stage::with_flags("awkward", version, "", &flags(version));
    let (source, operator) = (&stage.source, &stage.operator);
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("backups/awkward.sql");
    assert_eq!(load(source, &file), "");
    stage.wait_archived();
    let spare = |name: &str| Server::start_version(&stage.scratch, name, version, &flags(version));

    let methods = if has_clone(version) {
        &["dump", "clone"][..]
    } else {
        &["dump"]
    };
    for method in methods {
        source.run(&["SET GLOBAL sql_select_limit = 1, GLOBAL autocommit = 0"]);
        stage.back_up(&format!("--method {method}"));
        source.run(&["SET GLOBAL sql_select_limit = DEFAULT, GLOBAL autocommit = 1"]);
        stage.write(&["UPDATE `odd-db`.keyless SET name = CONCAT(name, '+') WHERE name LIKE 'b%'"]);

        let mut restored = spare(&format!("restored-{method}"));
        let tables = EXPORTED.map(|table| format!("odd-db.{table}={table}_{method}"));
        let line = format!(
            "restore {} --from-backup --through latest --export-tables {} --output {method}.sql",
            host(&restored),
            tables.join(",")
        );
        operator
            .run_supervising(&line, &mut restored)
            .expect(0, "Disabled 1 scheduled event");
        assert!(contents(&restored) == contents(source), "{method}");
        let state = "SELECT CONCAT_WS(' ', n, @@event_scheduler, @@global.max_allowed_packet, \
            @@log_bin_trust_function_creators + 0) FROM `odd-db`.counted";
        assert_eq!(restored.row::<String>(state), source.row(state));
        drop(restored);

        let export = operator.directory().join(format!("{method}.sql"));
        assert_eq!(load(source, &export), "");
        for table in EXPORTED {
            let copy = format!("{table}_{method}");
            assert!(rows(source, &copy) == rows(source, table), "{copy}");
            stage.write(&[&format!("DROP TABLE `odd-db`.{copy}")]);
        }

        rebuild(&stage, &format!("--method={method}"), "matches the source");
    }
    if has_clone(version) {
        rebuild(&stage, "--from-backup", "is rebuilt, and replicates");
    }
    if version.is_mariadb() {
        survives_mariadb_backup(&stage);
    }
}

fn rebuild(stage: &Stage, option: &str, result: &str) {
    let version = stage.source.version();
    let name = format!("replica{option}").replace('=', "-");
    let mut replica = Server::start_version(&stage.scratch, &name, version, &flags(version));
    let line = format!(
        "replicas rebuild 127.0.0.1:{} {option} --yes",
        replica.port()
    );
    stage
        .operator
        .run_supervising(&line, &mut replica)
        .expect(0, result);
    assert!(contents(&replica) == contents(&stage.source), "{option}");
    let enabled = "SELECT COUNT(*) FROM information_schema.events WHERE STATUS = 'ENABLED'";
    assert_eq!(replica.row(enabled), Some(0));
}

fn survives_mariadb_backup(stage: &Stage) {
    let name = stage.back_up("--method mariadb-backup");
    stage.write(&["UPDATE `odd-db`.keyless SET name = CONCAT(name, '+') WHERE name LIKE 'b%'"]);
    let directory = stage.scratch.directory("physical");
    let prepare = format!(
        "restore --from-backup --through latest --data-dir {}/data",
        directory.display()
    );
    stage.operator.run(&prepare).expect(0, "Prepared");
    let restored = Server::start_version_on(&directory, "physical", stage.source.version());
    let drill = format!("backups drill {} --backup {name} --loaded", host(&restored));
    stage
        .operator
        .run(&drill)
        .expect(0, "restores to the source's rows");
    restored.run(&["SET GLOBAL time_zone = '+05:30'"]);
    assert!(contents(&restored) == contents(&stage.source));
}

fn contents(server: &Server) -> [Vec<String>; 6] {
    EXPORTED.map(|table| rows(server, table))
}

/// Returns the errors of a file that is loaded as a user would.
fn load(server: &Server, file: &Path) -> String {
    let output = std::process::Command::new(kingbus_harness::binaries::mysql_tool_of(
        server.version(),
        "mysql",
    ))
    .args(["--no-defaults", "--user=root"])
    .arg(format!("--socket={}", server.socket().display()))
    .stdin(std::fs::File::open(file).expect("it exists"))
    .output()
    .expect("the client runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    String::from_iter(errors.lines().filter(|line| line.starts_with("ERROR")))
}

/// The binary protocol has every bit of a `FLOAT`.
fn rows(server: &Server, table: &str) -> Vec<String> {
    use mysql::prelude::Queryable as _;
    let columns = if table.starts_with("hidden") {
        "id, f"
    } else if table.starts_with("legacy") {
        "id, CONCAT(day), HEX(c), HEX(b), HEX(w), HEX(u), e + 0, s + 0"
    } else {
        "*"
    };
    let query = format!("SELECT {columns} FROM `odd-db`.{table}");
    let rows: Vec<mysql::Row> = server.connect().exec(query, ()).expect("it exists");
    let text = |value: mysql::Value| value.as_sql(false);
    let mut rows = Vec::from_iter(
        rows.into_iter()
            .map(|row| row.unwrap().into_iter().map(text).collect()),
    );
    rows.sort();
    rows
}
