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

/// Runs a scenario, and returns the times of the events that contain `text`.
fn times_ms(scenario: &str, text: &str) -> Vec<u64> {
    let file = format!(
        "{}/../scenarios/failover/{scenario}.json",
        env!("CARGO_MANIFEST_DIR")
    );
    let plan = serde_json::from_str(&fs::read_to_string(file).unwrap()).unwrap();
    let story = run(plan, true).story;
    let lines = story.iter().filter(|line| line.contains(text));
    lines
        .filter_map(|line| line.split_whitespace().next()?.parse().ok())
        .collect()
}

/// The oracles also accept a failover that waits for the source or for the operator.
#[test]
fn failover_happens_as_soon_as_it_is_safe() {
    for (scenario, expected_ms) in [
        ("acknowledged-write-is-only-in-a-relay-log", 20_000..25_000),
        ("fenced-source-dies-during-a-login-pause", 58_000..65_000),
        ("source-hangs-in-the-first-second", 6_600..25_000),
        ("fenced-source-fills-its-disk", 36_000..60_000),
        // The operator forces this one.
        (
            "fenced-source-is-unreadable-under-two-leaders",
            100_000..110_000,
        ),
    ] {
        let promoted = times_ms(scenario, " is the primary");
        assert!(
            matches!(promoted[..], [ms] if expected_ms.contains(&ms)),
            "{scenario}: {promoted:?}"
        );
    }
    assert!(times_ms("unfenced-source-fills-its-disk", " is the primary").is_empty());
}

#[test]
fn documented_losses_get_their_own_excuse() {
    for (scenario, excuse) in [
        (
            "xa-is-prepared-on-a-partitioned-read-only-source",
            "XaBeforeContact",
        ),
        (
            "forgotten-fence-is-restored-before-the-promotion",
            "ForgottenFence",
        ),
        (
            "forced-switchover-while-a-former-source-rejects-logins",
            "NoFence",
        ),
    ] {
        assert!(!times_ms(scenario, excuse).is_empty(), "{scenario}");
    }
}

#[test]
fn attached_source_moves_once_when_its_node_dies() {
    let pointed = times_ms("attached-source-loses-its-node", "point channel");
    assert!(
        matches!(pointed[..], [..12_000, 12_000..22_000]),
        "{pointed:?}"
    );
}

fn plan_with_failing_hook() -> Plan {
    let plan = include_str!("../../scenarios/failover/promote-hook-fails-under-a-new-leader.json");
    serde_json::from_str(plan).unwrap()
}

#[test]
fn promote_hook_runs_once_if_it_succeeds() {
    let plan = Plan {
        hook_trouble_ppm: 0,
        ..plan_with_failing_hook()
    };
    let story = run(plan, true).story;
    let is_success = |line: &&String| line.contains("hook promote") && line.ends_with("true");
    assert_eq!(story.iter().filter(is_success).count(), 1, "{story:#?}");
}

#[test]
fn new_leader_falls_back_at_once_and_keeps_semi_sync() {
    let story = run(plan_with_failing_hook(), true).story;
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
