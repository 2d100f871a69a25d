//! Tests that each of the core's injected bugs is still caught, either by the scenario or seed that
//! `injected_bugs.tsv` lists for it or by another seed. `ci/injected-bugs` measures how many seeds each
//! takes.

use std::fs;
use std::path::Path;

use kingbus_base::injected::{Bug, plant};
use kingbus_sim::engine::trace::Print;
use kingbus_sim::runner::injected::{bug, caught, caught_by_seed};
use kingbus_sim::runner::run::{FailureKind, run};
use kingbus_sim::runner::shrink::shrink;
use kingbus_sim::schedule::Schedule;

const TABLE: &str = include_str!("injected_bugs.tsv");

/// The number of seeds to try when the listed seed or scenario no longer catches a bug. This is the
/// most that any bug may take. The search is slow, so update the table when it happens.
const SEEDS_MAX: u64 = 2_000;

/// Returns the schedule for a seed or scenario name in the table.
fn schedule(by: &str) -> Schedule {
    if let Ok(seed) = by.parse() {
        return Schedule::generate(seed, None);
    }
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let file = directory.join(by).with_extension("txt");
    let text = fs::read_to_string(&file).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
    Schedule::parse(&text).unwrap_or_else(|e| panic!("{}: {e}", file.display()))
}

#[test]
fn every_injected_core_bug_is_still_caught() {
    let lines = TABLE.lines().map(|line| line.split_once('\t').expect(line));
    let known: Vec<(Bug, &str)> = lines
        .map(|(name, by)| (bug(name).expect("a defect's name"), by))
        .collect();
    let named = |bug: &Bug| known.iter().any(|(known, _)| known == bug);
    let unknown = Bug::ALL.iter().filter(|bug| !named(bug));
    let unknown: Vec<&str> = unknown.map(|bug| bug.name()).collect();
    assert!(
        unknown.is_empty(),
        "not in injected_bugs.tsv: {unknown:?}, see ci/injected-bugs"
    );
    let mut missed = Vec::new();
    for (bug, by) in known {
        let oracle = match by.parse() {
            Ok(seed) => caught_by_seed(bug, seed),
            Err(_) => caught(bug, &schedule(by)),
        };
        if oracle.is_some() {
            continue;
        }
        let name = bug.name();
        let shows = |seed: &u64| caught_by_seed(bug, *seed).is_some();
        match (0..SEEDS_MAX).find(shows) {
            Some(seed) => eprintln!("injected_bugs.tsv: {name} is caught by {seed}, not by {by}"),
            None => missed.push(name),
        }
    }
    assert!(missed.is_empty(), "nothing catches {missed:?} any more");
}

#[test]
fn a_missed_probe_is_not_a_catch() {
    let schedule = Schedule::parse("expect: purged\nnodes: 1\nset faults_ms 1000").unwrap();
    assert_eq!(caught(Bug::OwnDiskCountedEarly, &schedule), None);
}

#[test]
fn a_panic_says_which_node_it_was() {
    let named = |line: &&str| line.starts_with("index-not-refilled\t");
    let line = TABLE.lines().find(named).expect("it makes a node panic");
    let (_, by) = line.split_once('\t').expect(line);
    plant(Some(Bug::IndexNotRefilled));
    let failure = run(&schedule(by), None, Print::Nothing).failure;
    plant(None);
    let failure = failure.expect("the defect shows");
    assert_eq!(failure.kind, FailureKind::Crash, "{}", failure.text);
    let text = failure.text;
    assert!(
        text.starts_with("node ") && text.contains("panicked at"),
        "{text}"
    );
}

#[test]
fn a_failover_in_a_moving_stream_shrinks_to_a_scenario() {
    plant(Some(Bug::LeftSourceFollowed));
    let shrunk = shrink(&schedule("streams/switchover-during-a-move"), None).expect("it fails");
    let read = Schedule::parse(&shrunk.schedule.to_string()).unwrap();
    let failure = run(&read, None, Print::Nothing).failure;
    plant(None);
    assert_eq!(read.faults.len(), 2, "{read}");
    assert_eq!(failure.unwrap().text, shrunk.failure.text);
}
