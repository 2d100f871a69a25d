//! Benchmarks snapshots, undo and row history against the tools that they replace.

use std::io::BufRead;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use kingbus_harness::cdc::{Churn, Stage, create_tables, set_query_server};
use kingbus_harness::check::{checksums, follow, wait_same_executed};
use kingbus_harness::debezium;
use kingbus_harness::failover::median;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;
use kingbus_harness::{binaries, http};
use mysql::prelude::Queryable;
use serde_json::Value;

use super::changes::{self, COLUMNS, ROW};
use super::results::Results;
use super::{Arguments, compare};

pub(crate) const MIB: f64 = (1 << 20) as f64;

/// Debezium's rate is taken from at most this many rows.
const DEBEZIUM_ROWS_MAX: usize = 1_000_000;

pub(crate) fn snapshot(arguments: &Arguments, figures: &mut Results) {
    let (mut stage, rows) = (start("snapshot"), scaled(arguments, 5_000_000));
    fill(&stage, COLUMNS, ROW, rows);
    let sample = rows.min(DEBEZIUM_ROWS_MAX);
    let [took, _] = debezium::measure_snapshot(&stage.scratch, &stage.source, sample);
    figures.add("debezium_snapshot_rows_per_s", "1/s", sample as f64 / took);
    stage.run(&["CREATE TABLE shop.probe (id SERIAL PRIMARY KEY)"]);
    for _ in 0..arguments.runs() {
        let [took, _] = measure(tool(&stage, "mysqldump").args([
            "--single-transaction",
            "--set-gtid-purged=OFF",
            "shop",
        ]));
        figures.add("mysqldump_rows_per_s", "1/s", rows as f64 / took);

        let cpu_before = [
            stage.source.process().cpu(),
            stage.cluster.nodes[0].process().cpu(),
        ];
        let idle = stage.cluster.nodes[0].process().resident_bytes();
        let (started, (arrival, arrivals)) = (Instant::now(), mpsc::sync_channel(1));
        let mut stream = changes::ask(stage.node().admin(), "snapshot=true&tables=shop.*");
        let reader = thread::spawn(move || {
            let (mut line, mut read) = (Vec::new(), 0);
            while read < rows {
                line.clear();
                assert_ne!(stream.read_until(b'\n', &mut line).expect("a line"), 0);
                // This reader shares the cores, so it avoids searching each row.
                if line.ends_with(b"note \"}}\n")
                    || str::from_utf8(&line).is_ok_and(|line| line.contains("a note"))
                {
                    read += 1;
                } else if str::from_utf8(&line).is_ok_and(|line| line.contains("\"insert\"")) {
                    arrival.send(()).expect("a receiver");
                }
            }
            started.elapsed().as_secs_f64()
        });
        let (mut source, mut lag, mut peak) = (stage.source.connect(), Duration::ZERO, idle);
        while !reader.is_finished() {
            source
                .query_drop("INSERT INTO shop.probe VALUES ()")
                .expect("a commit");
            let committed = Instant::now();
            let _ = arrivals.recv();
            lag = lag.max(committed.elapsed());
            peak = peak.max(stage.cluster.nodes[0].process().resident_bytes());
            thread::sleep(Duration::from_millis(100));
        }
        figures.add(
            "snapshot_rows_per_s",
            "1/s",
            rows as f64 / reader.join().expect("all rows"),
        );
        for (name, cpu) in [
            (
                "snapshot_rows_per_mysql_cpu_s",
                stage.source.process().cpu() - cpu_before[0],
            ),
            (
                "snapshot_rows_per_cpu_s",
                stage.cluster.nodes[0].process().cpu() - cpu_before[1],
            ),
        ] {
            figures.add(name, "1/s", rows as f64 / cpu.as_secs_f64());
        }
        figures.add("snapshot_live_lag_ms", "ms", lag.as_secs_f64() * 1e3);
        figures.add("snapshot_added_mib", "MiB", (peak - idle) as f64 / MIB);
        stage.catch_up();
    }
}

/// Reads 1,000 small tables from a replica that lags 3 s, while three more are being written.
pub(crate) fn small_tables(figures: &mut Results) {
    let stage = start("small-tables");
    let replica = Versions::all(Version::V8_4).start_replica(&stage.scratch, "replica", &[]);
    follow(&replica, &[stage.source.port()]);
    create_tables(&stage.source, 10);
    stage.run(&["CREATE DATABASE shop"]);
    for table in 0..1_000 {
        stage.source.run(&[
            &format!("CREATE TABLE shop.t{table} (id INT PRIMARY KEY)"),
            &format!("INSERT INTO shop.t{table} VALUES (1), (2), (3)"),
        ]);
    }
    wait_same_executed(&stage.source, &replica);
    replica.run(&[
        "STOP REPLICA SQL_THREAD",
        "CHANGE REPLICATION SOURCE TO SOURCE_DELAY = 3",
        "START REPLICA",
    ]);
    set_query_server(
        stage.node(),
        &["--host", &format!("127.0.0.1:{}", replica.port())],
    );
    let _churn = Churn::start(vec![stage.source.port()]);
    thread::sleep(Duration::from_secs(3));
    let started = Instant::now();
    let lines = changes::ask(stage.node().admin(), "snapshot=true&until=latest").lines();
    let reads = lines
        .map_while(Result::ok)
        .filter(|line| line.contains(r#""read","key":{"id""#));
    assert_eq!(reads.count(), 3_000);
    figures.add(
        "snapshot_1000_tables_lagging_s",
        "s",
        started.elapsed().as_secs_f64(),
    );
}

/// Undoes a single UPDATE of all rows.
pub(crate) fn undo(arguments: &Arguments, figures: &mut Results) {
    let mut stage = start("undo");
    fill(&stage, COLUMNS, ROW, scaled(arguments, 3_200_000));
    stage.run(&["FLUSH BINARY LOGS"]);
    let (file, before) = (stage.source.newest_binlog(), stage.source.binlog_bytes());
    let gtid = stage.run(&["UPDATE shop.t SET state = 'paid', amount = 0"]);
    let megabytes = (stage.source.binlog_bytes() - before) as f64 / 1e6;
    figures.add("undo_binlog_mb", "MB", megabytes);
    let [took, _] = measure(tool(&stage, "mysqlbinlog").args([
        "--read-from-remote-server",
        "-vv",
        "--base64-output=decode-rows",
        &file,
    ]));
    figures.add("undo_mysqlbinlog_mbs", "MB/s", megabytes / took);
    for _ in 0..arguments.runs() {
        let admin = format!("127.0.0.1:{}", stage.node().admin());
        let [took, peak] = measure(
            Command::new(binaries::kingbus())
                .args(["undo", &gtid])
                .env("KINGBUS_ADMIN", admin),
        );
        figures.add("undo_mbs", "MB/s", megabytes / took);
        let node = stage.cluster.nodes[0].process().resident_bytes_peak();
        figures.add("rss_undo_mib", "MiB", peak + node as f64 / MIB);
    }
}

/// Applies the undo of an UPDATE and of a DELETE of all rows, with each binary's command in turn.
pub(crate) fn apply(arguments: &Arguments, figures: &mut Results) {
    let stage = start("apply");
    let rows = scaled(arguments, 4_000_000);
    fill(&stage, COLUMNS, ROW, rows);
    let mut programs = vec![(String::new(), binaries::kingbus())];
    programs.extend(
        arguments
            .against
            .iter()
            .map(|program| (compare::label(program), program.clone())),
    );
    let expected = checksums(&stage.source);
    for (name, mistake) in [
        ("update", "UPDATE shop.t SET state = 'paid', amount = 0"),
        ("delete", "DELETE FROM shop.t"),
    ] {
        for (label, program) in &programs {
            let [took, _] = measure(
                Command::new(program)
                    .args([
                        "undo",
                        &stage.run(&[mistake]),
                        "--apply",
                        "--yes",
                        "--user=root",
                    ])
                    .arg(format!("--host=127.0.0.1:{}", stage.source.port()))
                    .env(
                        "KINGBUS_ADMIN",
                        format!("127.0.0.1:{}", stage.node().admin()),
                    )
                    .env("KINGBUS_UNDO_PASSWORD", "")
                    .current_dir(stage.scratch.path()),
            );
            assert_eq!(checksums(&stage.source), expected);
            figures.add(
                &format!("{label}apply_{name}_rows_per_s"),
                "1/s",
                rows as f64 / took,
            );
        }
    }
}

/// The rows are narrow, which is the hard case for the size of the index.
pub(crate) fn history(arguments: &Arguments, figures: &mut Results) {
    let (stage, rows) = (start("history"), scaled(arguments, 4_000_000));
    stage.node().succeeds(&["row-index", "set", "shop.t"]);
    fill(
        &stage,
        "(id BIGINT PRIMARY KEY AUTO_INCREMENT, n INT, code CHAR(36))",
        "NULL, 0, UUID()",
        rows,
    );
    let updates = Vec::from_iter(
        (0..rows)
            .step_by(1_000)
            .map(|id| format!("UPDATE shop.t SET n = n + 1 WHERE id > {id} LIMIT 1000")),
    );
    for _ in 0..4 {
        stage.run(&Vec::from_iter(updates.iter().map(String::as_str)));
    }
    let bytes = wait_caught_up(&stage, "/v1/row-index", "/lag_transactions")["bytes"].as_f64();
    figures.add(
        "row_index_percent",
        "%",
        100.0 * bytes.expect("a size") / stage.source.binlog_bytes() as f64,
    );
    let lookup = |id: usize| {
        let started = Instant::now();
        let history = get(&stage, &format!("/v1/row-history?table=shop.t&key={id}"));
        assert!(history["changes"][4].is_object(), "{history}");
        started.elapsed().as_secs_f64() * 1e3
    };
    figures.add(
        "history_ms",
        "ms",
        median((1..rows).step_by(rows / 99).map(lookup)),
    );
}

pub(crate) fn start(name: &str) -> Stage {
    println!("{name}");
    let flags = [
        "--innodb-buffer-pool-size=1536M",
        "--innodb-autoinc-lock-mode=0",
    ];
    Stage::start(name, 1, Versions::all(Version::V8_4), &flags)
}

/// Scales a number of rows with `--backlog`.
pub(crate) fn scaled(arguments: &Arguments, rows: u64) -> usize {
    ((rows * arguments.backlog_bytes()) >> 30).next_multiple_of(1_000) as usize
}

/// Creates `shop.t` in transactions of 1,000 rows.
pub(crate) fn fill(stage: &Stage, columns: &str, row: &str, rows: usize) {
    stage.run(&[
        "CREATE DATABASE shop",
        &format!("CREATE TABLE shop.t {columns}"),
    ]);
    let numbers = "WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 1000)";
    stage.run(&vec![
        &*format!(
            "INSERT INTO shop.t {numbers} SELECT {row} FROM s"
        );
        rows / 1_000
    ]);
}

pub(crate) fn get(stage: &Stage, path: &str) -> Value {
    let response = http::request(stage.node().admin(), "GET", path, "").expect("a response");
    serde_json::from_str(&response.body).expect("JSON")
}

fn wait_caught_up(stage: &Stage, path: &str, lag: &str) -> Value {
    wait::until(path, || {
        thread::sleep(Duration::from_millis(200));
        Some(get(stage, path)).filter(|status| status.pointer(lag).is_some_and(|lag| lag == 0))
    })
}

fn tool(stage: &Stage, name: &str) -> Command {
    let mut command = Command::new(binaries::mysql_tool_of(stage.source.version(), name));
    command.args(["--no-defaults", "--host=127.0.0.1", "--user=root"]);
    command.arg(format!("--port={}", stage.source.port()));
    command
}

/// Runs a command with its output discarded, and returns its seconds and its peak memory in MiB.
fn measure(command: &mut Command) -> [f64; 2] {
    let (started, mut peak) = (Instant::now(), 0.0);
    let mut child = command.stdout(Stdio::null()).spawn().expect("it starts");
    while child.try_wait().expect("a status").is_none() {
        let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
        let kib = status
            .split_whitespace()
            .skip_while(|word| *word != "VmHWM:")
            .nth(1);
        peak = kib.and_then(|kib| kib.parse().ok()).unwrap_or(peak);
        thread::sleep(Duration::from_millis(10));
    }
    assert!(child.wait().expect("a status").success(), "{command:?}");
    [started.elapsed().as_secs_f64(), peak / 1024.0]
}
