//! Tests how often failover seeds promote a server, and when the scenarios do.

use std::process::Command;

use kingbus_sim::engine::probe::Probes;
use kingbus_sim::engine::trace::Print;
use kingbus_sim::runner::run::run;
use kingbus_sim::schedule::Schedule;
use kingbus_sim::workloads::failover::SERVERS;

const SEEDS: u64 = 60;

fn schedules() -> impl Iterator<Item = Schedule> {
    let all = (0..).map(|seed| Schedule::generate(seed, None));
    all.filter(|schedule| SERVERS.get(&schedule.settings) > 0)
}

/// Runs a scenario, and returns the times of the events that contain `text`.
fn times_ms(scenario: &str, text: &str) -> Vec<u64> {
    let root = env!("CARGO_MANIFEST_DIR");
    let file = format!("{root}/../scenarios/failover/{scenario}.txt");
    let mut simulator = Command::new(env!("CARGO_BIN_EXE_kingbus-sim"));
    let output = simulator.args(["explain", "--file", &file]).output();
    let story = String::from_utf8(output.unwrap().stdout).unwrap();
    let lines = story.lines().filter(|line| line.contains(text));
    Vec::from_iter(lines.filter_map(|line| line.split('.').next()?.trim().parse().ok()))
}

#[test]
fn seeds_promote_often_and_are_seldom_excused() {
    let mut seeds = Probes::default();
    for schedule in schedules().take(SEEDS as usize) {
        let outcome = run(&schedule, None, Print::Nothing);
        assert!(outcome.failure.is_none(), "seed {}", schedule.seed);
        seeds.add_run(&outcome.probes);
    }
    assert!(seeds.count("server_promoted") >= SEEDS / 3);
    assert!(seeds.count("server_promoted_again") >= SEEDS / 20);
    assert!(seeds.count("excused_no_usable_server") <= SEEDS / 10);
    assert!(seeds.count("excused_asynchronous_lag") <= SEEDS / 7);
    assert!(seeds.count("excused_no_fence") <= SEEDS / 7);
}

#[test]
fn a_seed_is_reproducible() {
    let schedule = schedules().next().unwrap();
    let hash = || run(&schedule, None, Print::Nothing).hash;
    assert_eq!(hash(), hash());
}

/// The oracles also accept a failover that waits for the source or for the operator.
#[test]
fn failover_happens_as_soon_as_it_is_safe() {
    for (scenario, expected_s) in [
        ("acknowledged-write-is-only-in-a-relay-log", 20..25),
        ("fenced-source-dies-during-a-login-pause", 58..65),
        ("source-hangs-in-the-first-second", 7..25),
        ("fenced-source-fills-its-disk", 36..60),
        // The operator forces this one.
        ("fenced-source-is-unreadable-under-two-leaders", 97..110),
    ] {
        let promoted = times_ms(scenario, " is the primary");
        let is_timely = matches!(promoted[..], [ms] if expected_s.contains(&(ms / 1_000)));
        assert!(is_timely, "{scenario}: {promoted:?}");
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

#[test]
fn promote_hook_runs_once_if_it_succeeds() {
    let runs = times_ms("stream-breaks-before-the-promote-hook", "hook promote");
    assert_eq!(runs.len(), 1);
}

#[test]
fn new_leader_falls_back_at_once_and_keeps_semi_sync() {
    let times_ms = |text| times_ms("promote-hook-fails-under-a-new-leader", text);
    let failed_ms = times_ms("The promotion of db3:3306 failed")[0];
    let restored_ms = times_ms("db1:3306 (operation 1): promoting")[0];
    assert!(restored_ms < failed_ms + 1_000);
    let disabled = times_ms("db1:3306: disable semi-sync");
    assert!(disabled.iter().all(|ms| *ms > restored_ms));
}

#[test]
fn unfinished_promotion_is_reported_after_an_earlier_failure() {
    assert!(
        !times_ms(
            "new-source-fills-its-disk",
            "its settings could not be completed"
        )
        .is_empty()
    );
}
