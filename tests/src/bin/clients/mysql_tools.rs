//! Checks MySQL's own command-line clients.

use std::fs;

use kingbus_tests::side_by_side::{SideBySide, output};
use kingbus_tests::{binlog, mysqld};

use crate::{Check, Client};

const BY_GTID: &str = "--read-from-remote-source=BINLOG-DUMP-GTIDS";

pub fn clients() -> Vec<Client> {
    let version = mysqld::exact_version(mysqld::Version::LATEST);
    let version: Vec<&str> = version.split('.').take(2).collect();
    let client = |name, settings, checks| Client {
        name,
        version: version.join("."),
        settings,
        never: "",
        checks,
    };
    vec![
        client(
            "mysqlbinlog",
            "none; `--stop-never` to go on, `--raw` for the source's files",
            vec![
                prints(
                    "`--read-from-remote-server`",
                    &["--read-from-remote-server", "binlog.000002"],
                ),
                prints("by GTID", &[BY_GTID, "binlog.000002"]),
                prints(
                    "`--to-last-log`",
                    &[BY_GTID, "--to-last-log", "binlog.000001"],
                ),
                Check::new("`--start-position`, `--stop-position`", |both| {
                    let begins = both.transactions("binlog.000002");
                    let start = format!("--start-position={}", begins[1]);
                    let stop = format!("--stop-position={}", begins[2]);
                    let case = ["--read-from-remote-server", "binlog.000002", &start, &stop];
                    both.assert_same_output("mysqlbinlog", &[&case]);
                }),
                Check::new("`--include-gtids`, `--exclude-gtids`", |both| {
                    for filter in ["--include-gtids", "--exclude-gtids"] {
                        let some = format!("{filter}={}:3-6", both.source.uuid());
                        let case = [BY_GTID, "--to-last-log", "binlog.000001", &some];
                        both.assert_same_output("mysqlbinlog", &[&case]);
                    }
                }),
                Check::new("`--raw`", same_files),
            ],
        ),
        client(
            "mysql",
            "none",
            vec![
                prints("`SHOW BINARY LOGS`", &["--execute=SHOW BINARY LOGS"]),
                prints(
                    "`SHOW BINARY LOG STATUS`",
                    &["--execute=SHOW BINARY LOG STATUS"],
                ),
                tells("mysql", &["--execute=SHOW REPLICAS"], ""),
                tells("mysql", &["--execute=SHOW PROCESSLIST"], "repl"),
                tells("mysql", &["--commands", "--execute=status"], "Threads:"),
            ],
        ),
        client(
            "mysqladmin",
            "none",
            vec![
                tells("mysqladmin", &["ping"], "alive"),
                tells("mysqladmin", &["version"], "Uptime:"),
                tells("mysqladmin", &["status"], "Uptime:"),
                tells("mysqladmin", &["extended-status"], "Uptime"),
                tells("mysqladmin", &["processlist"], "repl"),
                tells("mysqladmin", &["variables"], "binlog_format"),
            ],
        ),
    ]
}

/// Checks that the output matches the source's. The client is `mysql` if a statement is given, and
/// `mysqlbinlog` otherwise.
fn prints(name: &'static str, case: &'static [&'static str]) -> Check {
    let statement = case[0].starts_with("--execute");
    let program = if statement { "mysql" } else { "mysqlbinlog" };
    Check::new(name, move |both| both.assert_same_output(program, &[case]))
}

/// Checks that the client succeeds and that its output contains `text`. Used where each server's
/// response differs.
fn tells(program: &'static str, case: &'static [&'static str], text: &'static str) -> Check {
    let what = case[case.len() - 1].trim_start_matches("--execute=");
    Check::new(&format!("`{what}`"), move |both| {
        let found = output(both.node(), program, case);
        assert!(
            found.ends_with("exit status: 0") && found.contains(text),
            "{found}"
        );
    })
}

fn same_files(both: &SideBySide) {
    let (wanted, found) = (
        both.scratch.directory("wanted"),
        both.scratch.directory("found"),
    );
    binlog::fetch(both.source.port(), "binlog.000001", &wanted);
    binlog::fetch(both.node(), "binlog.000001", &found);
    let file =
        |directory: &std::path::Path| fs::read(directory.join("binlog.000002")).expect("a file");
    assert!(file(&wanted) == file(&found), "not the source's file");
}
