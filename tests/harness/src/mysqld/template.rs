//! Builds and caches an empty data directory with the test accounts for each server version.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Server, Version, as_root, exact_version};
use crate::process::{Process, tail};
use crate::scratch::{Scratch, cache, copy_directory};
use crate::{binaries, wait};

/// The redo log size of 5.7. A server starts faster if its template has the same.
pub(super) const REDO_LOG_5_7: &str = "--innodb-log-file-size=16M";

/// From 8.0 on, a data directory has to be initialized with this flag to be used with it.
const LOWERCASE_NAMES: &str = "--lower-case-table-names=1";

/// Returns the data directory that is copied for each new server, building it on first use.
pub(super) fn directory(version: Version, flags: &[&str]) -> PathBuf {
    let is_lowercase = version > Version::V5_7 && flags.contains(&LOWERCASE_NAMES);
    let templates = cache().join("templates");
    fs::create_dir_all(&templates)
        .unwrap_or_else(|e| panic!("cannot make {}: {e}", templates.display()));
    let name = exact_version(version) + if is_lowercase { "-lowercase" } else { "" };
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    let lock = File::create(templates.join(format!("{name}.lock")));
    let lock = lock.expect("a lock file in the cache");
    lock.lock().expect("the lock of the template");
    let ready = templates.join(&name);
    if !ready.is_dir() {
        let scratch = Scratch::new(&format!("template-{name}"));
        build(scratch.path(), version, is_lowercase);
        let partial = templates.join(format!("{name}.partial"));
        let _ = fs::remove_dir_all(&partial);
        copy_directory(&scratch.path().join("data"), &partial).expect("a copy into the cache");
        fs::rename(&partial, &ready).expect("the template is renamed");
    }
    ready
}

fn build(directory: &Path, version: Version, is_lowercase: bool) {
    // The redo log is copied for every server, so it is kept small.
    let redo_log = match version {
        Version::Maria10_11 | Version::Maria11_8 | Version::V5_7 => REDO_LOG_5_7,
        Version::V8_0 | Version::V8_4 | Version::V9_6 | Version::V9_7 => {
            "--innodb-redo-log-capacity=8M"
        }
    };
    let mut flags = vec![redo_log];
    flags.extend(is_lowercase.then_some(LOWERCASE_NAMES));
    initialize(directory, version, &flags);
    let mut server = Server::launch(directory, "template", version, &flags);
    server.run_translated(&[
        "SET SESSION sql_log_bin = 0",
        "CREATE USER 'root'@'%'",
        "GRANT ALL ON *.* TO 'root'@'%' WITH GRANT OPTION",
        "CREATE USER 'repl'@'%' IDENTIFIED BY 'repl'",
        "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO 'repl'@'%'",
        "RESET BINARY LOGS AND GTIDS",
    ]);
    server.stop();
    let entries = fs::read_dir(directory.join("data")).expect("the data directory");
    for entry in entries.flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        // Each server generates its own UUID and binlog.
        if name == "auto.cnf" || name.starts_with("binlog.") || name.starts_with("relay") {
            fs::remove_file(entry.path()).expect("a file of the template");
        }
    }
}

fn initialize(directory: &Path, version: Version, flags: &[&str]) {
    let log = directory.join("error.log");
    let mut command = Command::new(binaries::mysqld(version));
    command
        .args(["--no-defaults", "--skip-log-bin"])
        .arg("--innodb-use-native-aio=0")
        .args(flags)
        .arg(format!("--tmpdir={}", directory.display()))
        .arg(format!("--datadir={}/data", directory.display()));
    as_root(&mut command);
    if version.is_mariadb() {
        return bootstrap(command, directory, version);
    }
    command.arg("--initialize-insecure");
    let mut process = Process::start("mysqld --initialize", command, &log);
    let ended = wait::until("mysqld --initialize ends", || process.ended());
    assert!(
        ended.success(),
        "mysqld --initialize failed: {}",
        tail(&log, 20)
    );
}

/// Creates MariaDB's system tables as `mariadb-install-db` does.
fn bootstrap(mut command: Command, directory: &Path, version: Version) {
    let name = if version == Version::Maria10_11 {
        "mysql"
    } else {
        "mariadb"
    };
    let share = binaries::mysqld(version).with_file_name(format!("../root/usr/share/{name}"));
    let parts = ["system_tables", "performance_tables", "system_tables_data"]
        .map(|part| fs::read_to_string(share.join(format!("{name}_{part}.sql"))).expect(part));
    let script = directory.join("bootstrap.sql");
    fs::write(&script, format!("USE mysql;\n{}", parts.concat())).expect("written");
    fs::create_dir_all(directory.join("data/mysql")).expect("a directory");
    let output = command
        .arg("--bootstrap")
        .stdin(File::open(script).expect("written"))
        .output()
        .expect("mariadbd runs");
    assert!(output.status.success(), "{output:?}");
}
