//! Runs fixed seeds and the scenarios of the failover simulation.

use std::fs;
use std::path::Path;
use std::sync::Mutex;

use kingbus_sim::failover::plan::Plan;
use kingbus_sim::failover::{run, soak};

const SEEDS: u64 = 150;

#[test]
fn fixed_seeds_keep_the_guarantees_and_promote_often() {
    let failures = Mutex::new(Vec::new());
    let counts = soak(0..SEEDS, 1, |seed, failure| {
        failures
            .lock()
            .unwrap()
            .push(format!("seed {seed}: {}", failure.text));
    });
    assert_eq!(failures.into_inner().unwrap(), Vec::<String>::new());
    assert!(counts.promoted >= SEEDS / 3, "{counts}");
    assert!(counts.promoted_twice >= SEEDS / 20, "{counts}");
    assert!(counts.impossible <= SEEDS / 10, "{counts}");
    assert!(counts.excused <= SEEDS / 7, "{counts}");
}

#[test]
fn scenarios_pass() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios/failover");
    let files: Vec<_> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    assert!(files.len() >= 18, "scenarios are missing: {files:?}");
    for file in files {
        let plan = serde_json::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
        let failure = run(plan, false).failure.map(|failure| failure.text);
        assert_eq!(
            failure,
            None,
            "kingbus-sim failover --file {}",
            file.display()
        );
    }
}

fn story_of_failing_hook() -> Vec<String> {
    let plan = include_str!("../../scenarios/failover/promote-hook-fails-under-a-new-leader.json");
    run(serde_json::from_str(plan).unwrap(), true).story
}

#[test]
fn promote_hook_runs_once_if_it_succeeds() {
    let story = story_of_failing_hook();
    let is_success = |line: &&String| line.contains("hook promote") && line.ends_with("true");
    assert_eq!(story.iter().filter(is_success).count(), 1, "{story:#?}");
}

#[test]
fn new_leader_falls_back_at_once_and_keeps_semi_sync() {
    let story = story_of_failing_hook();
    let at_ms = |text: &str| -> Option<u64> {
        let line = story.iter().find(|line| line.contains(text))?;
        line.split_whitespace().next()?.parse().ok()
    };
    let failed_ms = at_ms("The promotion of db3:3306 failed").unwrap();
    let restored_ms = at_ms("db1:3306 (operation 1): promoting").unwrap();
    assert!(restored_ms < failed_ms + 1_000, "{story:#?}");
    let disabled_ms = at_ms("db1:3306: disable semi-sync");
    assert!(disabled_ms.is_none_or(|ms| ms > restored_ms), "{story:#?}");
}

#[test]
fn a_seed_always_tells_the_same_story() {
    let (first, second) = (run(Plan::generate(1), true), run(Plan::generate(1), true));
    assert!(first.story.len() > 1);
    assert_eq!((first.story, first.counts), (second.story, second.counts));
}
