//! Runs `sysbench oltp_write_only` and parses its report.

use std::process::Command;

use kingbus_harness::mysqld::Server;

/// The result of one run.
pub(super) struct Report {
    pub commits: f64,
    pub seconds: f64,
    pub p99_ms: f64,
}

/// Creates and fills the tables.
pub(super) fn prepare(server: &Server) {
    server.run(&["CREATE DATABASE sbtest"]);
    sysbench(server, &["prepare"]);
}

pub(super) fn run(server: &Server, threads: u32, seconds: u32) -> Report {
    let threads = format!("--threads={threads}");
    let time = format!("--time={seconds}");
    let text = sysbench(server, &[&threads, &time, "--percentile=99", "run"]);
    let number = |label| {
        number_after(&text, label).unwrap_or_else(|| panic!("no `{label}` in this report: {text}"))
    };
    Report {
        commits: number("transactions:"),
        seconds: number("total time:"),
        p99_ms: number("99th percentile:"),
    }
}

fn number_after(text: &str, label: &str) -> Option<f64> {
    let word = text.split_once(label)?.1.split_whitespace().next()?;
    word.trim_end_matches('s').parse().ok()
}

fn sysbench(server: &Server, arguments: &[&str]) -> String {
    let output = Command::new("sysbench")
        .args(["oltp_write_only", "--tables=4", "--table-size=20000"])
        .args(["--rand-type=uniform", "--mysql-user=root"])
        .arg(format!("--mysql-socket={}", server.socket().display()))
        .args(arguments)
        .output()
        .expect("sysbench is installed");
    assert!(output.status.success(), "sysbench failed: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
