//! Checks MySQL's own command-line clients.

use std::fs;

use kingbus_harness::mysqld::Version;
use kingbus_harness::side_by_side::{SideBySide, output_of};

use crate::{Check, Client};

const BY_GTID: &str = "--read-from-remote-source=BINLOG-DUMP-GTIDS";

pub(crate) fn clients(version: Version) -> Vec<Client> {
    let client = |name, settings, checks| Client {
        name,
        version: version.to_string(),
        settings: if version == Version::V5_7 {
            "`--ssl-mode=DISABLED`"
        } else {
            settings
        },
        never: if version == Version::V5_7 {
            "TLS in builds with yaSSL"
        } else {
            ""
        },
        checks,
    };
    let end = version.translate("SHOW BINARY LOG STATUS");
    let replicas = version.translate("--execute=SHOW REPLICAS");
    // The latest client disables its own commands by default.
    let status = &["--commands", "--execute=status"][usize::from(version < Version::V9_7)..];
    vec![
        client(
            "mysqlbinlog",
            "none; add `--stop-never` to keep streaming",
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
                prints(&format!("`{end}`"), &[&format!("--execute={end}")]),
                tells("mysql", &[&replicas], ""),
                tells("mysql", &["--execute=SHOW PROCESSLIST"], "repl"),
                tells("mysql", status, "Threads:"),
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
fn prints(name: &str, case: &[&str]) -> Check {
    let statement = case[0].starts_with("--execute");
    let program = if statement { "mysql" } else { "mysqlbinlog" };
    let case = owned(case);
    Check::new(name, move |both| {
        both.assert_same_output(program, &[&borrowed(&case)])
    })
}

/// Checks that the client succeeds and that its output contains `text`. Used where each server's
/// response differs.
fn tells(program: &'static str, case: &[&str], text: &'static str) -> Check {
    let what = case[case.len() - 1].trim_start_matches("--execute=");
    let case = owned(case);
    Check::new(&format!("`{what}`"), move |both| {
        let found = output_of(both.client, both.node(), program, &borrowed(&case));
        assert!(
            found.ends_with("exit status: 0") && found.contains(text),
            "{found}"
        );
    })
}

fn owned(arguments: &[&str]) -> Vec<String> {
    arguments.iter().map(|one| (*one).to_owned()).collect()
}

fn borrowed(arguments: &[String]) -> Vec<&str> {
    arguments.iter().map(String::as_str).collect()
}

fn same_files(both: &SideBySide) {
    let fetch = |name, port| {
        let directory = both.scratch.directory(name);
        let to = format!("--result-file={}/", directory.display());
        let arguments = [BY_GTID, "--raw", "--to-last-log", &to, "binlog.000001"];
        let output = output_of(both.client, port, "mysqlbinlog", &arguments);
        fs::read(directory.join("binlog.000002")).expect(&output)
    };
    assert!(
        fetch("wanted", both.source.port()) == fetch("found", both.node()),
        "not the source's file"
    );
}
