//! Runs random DDL and DML on a real source, applies a node's change stream to tables in memory, and
//! compares names, types, keys and values with the source's own.
//!
//! `KINGBUS_DIFFERENTIAL_SEEDS=100..200` plays those seeds instead of the gate's.

mod consumer;
mod copy;
mod generator;
mod source;
mod workload;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use kingbus_harness::http;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::scratch::Scratch;
use serde_json::Value;

use consumer::{Memory, Rates};
use source::Tables;
use workload::{Checkpoint, SourceCrashed, Workload, last_number};

const SEEDS: &str = "KINGBUS_DIFFERENTIAL_SEEDS";
const GATE_SEEDS: Range<u64> = 16..24;

/// DDL statements per seed.
const STEPS: u64 = 20;

/// A seed that crashes the source is skipped, and the others continue on a new one.
const CRASHES_MAX: u32 = 2;

/// How much the stream may mark as unknown, so that giving up does not pass.
const UNKNOWN_TABLES_PERCENT_MAX: usize = 3;
/// Its clauses can refer to columns of the same statement, and its hashed keys can change silently.
const UNKNOWN_MARIADB_TABLES_PERCENT_MAX: usize = 10;
const UNKNOWN_COLUMNS_PERCENT_MAX: usize = 10;

#[test]
fn stream_reproduces_the_source() {
    play(Versions::all(Version::V8_4), false, GATE_SEEDS);
}

#[test]
fn stream_reproduces_a_source_with_lowercase_table_names() {
    play(Versions::all(Version::V5_7), true, GATE_SEEDS);
}

#[test]
fn stream_reproduces_mariadb_11_8() {
    play(Versions::all(Version::Maria11_8), false, GATE_SEEDS);
}

#[test]
fn slow_stream_reproduces_mariadb_10_11() {
    play(Versions::all(Version::Maria10_11), true, 16..62);
}

/// Plays the odd seeds with `lower_case_table_names = 1`, or the even ones without.
fn play(versions: Versions, folds_case: bool, usual: Range<u64>) {
    let mut rates = Rates::default();
    let mut failed = Vec::new();
    let mut remaining = seeds(usual).filter(|seed| seed % 2 == u64::from(folds_case));
    for crashes in 0.. {
        assert!(crashes <= CRASHES_MAX, "the source keeps crashing");
        let scratch = Scratch::new(&format!("differential-{folds_case}"));
        let cluster = Cluster::start(&scratch, 1);
        let flags = folds_case.then_some("--lower-case-table-names=1");
        let source = versions.start_source(&scratch, flags.as_slice());
        cluster.follow(source.port(), "earliest");
        cluster.wait_source("streaming");
        take_snapshot(&source, &cluster);
        let played = catch_unwind(AssertUnwindSafe(|| {
            for seed in &mut remaining {
                if let Err(error) = play_seed(&source, &cluster, seed, folds_case, &mut rates) {
                    eprintln!("seed {seed} failed: {error}\n");
                    failed.push(seed);
                }
            }
        }));
        match played {
            Ok(()) => break,
            Err(cause) if cause.is::<SourceCrashed>() => {}
            Err(cause) => resume_unwind(cause),
        }
    }
    eprintln!("{rates:?}");
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    let tables_max = if versions.source().is_mariadb() {
        UNKNOWN_MARIADB_TABLES_PERCENT_MAX
    } else {
        UNKNOWN_TABLES_PERCENT_MAX
    };
    for (rate, percent_max) in [
        (rates.tables, tables_max),
        (rates.rows, tables_max),
        (rates.types, UNKNOWN_COLUMNS_PERCENT_MAX),
        (rates.strings, UNKNOWN_COLUMNS_PERCENT_MAX),
    ] {
        assert!(
            100 * rate.unknown <= percent_max * rate.total,
            "too much is unknown: {rates:?}"
        );
    }
}

fn play_seed(
    source: &Server,
    cluster: &Cluster,
    seed: u64,
    folds_case: bool,
    rates: &mut Rates,
) -> Result<(), String> {
    let start = source.executed();
    let mut workload = Workload::start(source, seed, folds_case);
    for step in 0..STEPS {
        if step == STEPS / 2 && seed.is_multiple_of(3) {
            take_snapshot(source, cluster);
        }
        workload.step();
    }
    let checkpoints = workload.finish();
    cluster.wait_executed(&source.executed());
    replay(
        &checkpoints,
        &read_stream(cluster, &start, source.version()),
        rates,
    )
}

/// Grants the privilege only for this snapshot. Automatic snapshots would hide the parser's failures.
fn take_snapshot(source: &Server, cluster: &Cluster) {
    source.run(&["GRANT REFERENCES ON *.* TO repl"]);
    let (text, done) = cluster.nodes[0].command(&["schema", "snapshot"], None);
    assert!(done, "{text}");
    source.run(&["REVOKE REFERENCES ON *.* FROM repl"]);
}

fn read_stream(cluster: &Cluster, after: &str, version: Version) -> Vec<Value> {
    let errors = if version.is_mariadb() { "skip" } else { "stop" };
    let path = format!("/v1/changes?after={after}&until=latest&xa=committed&errors={errors}");
    let response = http::request(cluster.nodes[0].admin(), "GET", &path, "").expect("a response");
    assert_eq!(response.code, 200, "{}", response.body);
    let lines = response
        .body
        .lines()
        .map(|line| serde_json::from_str(line).expect(line));
    lines
        .filter(|line: &Value| line["op"] != "heartbeat")
        .collect()
}

/// Checks each step. The error ends with the statements that led to the difference.
fn replay(
    checkpoints: &[Checkpoint],
    mut lines: &[Value],
    rates: &mut Rates,
) -> Result<(), String> {
    let (mut before, mut script) = (&Tables::new(), String::new());
    let unknown_tables = rates.tables.unknown;
    let mut memory = Memory::default();
    for checkpoint in checkpoints {
        script.extend(
            checkpoint
                .statements
                .iter()
                .map(|statement| format!("\n  {statement:?}")),
        );
        let is_due =
            |line: &&Value| line["gtid"].as_str().map_or(0, last_number) <= checkpoint.transaction;
        let step;
        (step, lines) = lines.split_at(lines.iter().take_while(is_due).count());
        memory.follow(&checkpoint.statements, step);
        let was_all_known = rates.tables.unknown == unknown_tables;
        consumer::check(before, step, &checkpoint.tables, rates, &mut memory)
            .map_err(|error| error + &script)?;
        if was_all_known && rates.tables.unknown > unknown_tables {
            eprintln!("unknown after {:?}", checkpoint.statements);
        }
        before = &checkpoint.tables;
    }
    Ok(())
}

fn seeds(usual: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var(SEEDS) else {
        return usual;
    };
    let range = text
        .split_once("..")
        .and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    range.unwrap_or_else(|| panic!("{SEEDS} must be a range such as 100..200"))
}
