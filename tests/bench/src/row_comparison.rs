//! Benchmarks `kingbus replicas compare` against `pt-table-checksum`, on the same idle servers.

use std::process::Command;
use std::time::Instant;

use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::process::Process;
use kingbus_harness::scratch::Scratch;

use super::Arguments;
use super::results::Results;

const FLAGS: [&str; 2] = ["--innodb-buffer-pool-size=1G", "--report-host=127.0.0.1"];

pub(crate) fn run(arguments: &Arguments, figures: &mut Results) {
    let scratch = Scratch::new("row-comparison");
    let servers = ["source", "replica"]
        .map(|name| Server::start_version(&scratch, name, Version::V8_4, &FLAGS));
    let [source, replica] = &servers;
    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    // pt-table-checksum finds only the source's direct replicas.
    follow(replica, &[source.port()]);
    let operator = Operator::of(&scratch, &cluster.nodes[0], Version::V8_4);
    let rows = if arguments.quick { 10_000 } else { 200_000 };
    for (size, rows) in [("few", rows), ("many", 10 * rows)] {
        servers.iter().for_each(|server| fill(server, size, rows));
        for _ in 0..arguments.runs() {
            let own = operator.command(&format!(
                "replicas compare 127.0.0.1:{} --tables {size}.*",
                replica.port()
            ));
            let mut other = Command::new("pt-table-checksum");
            other.args([
                "--no-version-check",
                "--no-check-binlog-format",
                "--recursion-method=none",
            ]);
            other.args([
                "--databases",
                size,
                &format!("S={},u=root", source.socket().display()),
            ]);
            for (tool, command) in [("compare", own), ("pt", other)] {
                let cpu = || source.process().cpu() + replica.process().cpu();
                let (started, cpu_before) = (Instant::now(), cpu());
                let (status, peak_bytes) =
                    Process::start(tool, command, &scratch.path().join("output")).finish();
                assert!(status.success(), "{tool}: {status}");
                wait_same_executed(source, replica);
                let name = format!("rows_{tool}_{size}");
                figures.add(&format!("{name}_s"), "s", started.elapsed().as_secs_f64());
                figures.add(
                    &format!("{name}_server_cpu_s"),
                    "s",
                    (cpu() - cpu_before).as_secs_f64(),
                );
                figures.add(
                    &format!("{name}_peak_mib"),
                    "MiB",
                    peak_bytes as f64 / f64::from(1 << 20),
                );
            }
        }
    }
}

/// Creates a table like sysbench's, without logging it.
pub(crate) fn fill(server: &Server, database: &str, rows: u64) {
    server.run(&[
        "SET sql_log_bin = 0, cte_max_recursion_depth = 100000000",
        &format!("CREATE DATABASE {database}"),
        &format!("CREATE TABLE {database}.t (id INT PRIMARY KEY, k INT NOT NULL, c CHAR(120) NOT NULL, \
             pad CHAR(60) NOT NULL)"),
        &format!(
            "INSERT INTO {database}.t WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s \
             WHERE n < {rows}) SELECT n, n % 1000, RPAD(n, 119, '-12345678901'), RPAD(n, 59, '-1234') \
             FROM s"
        ),
    ]);
}
