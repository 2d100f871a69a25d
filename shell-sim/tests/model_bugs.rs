//! Tests that each bug injected into the models is caught, and by the right oracle.

use kingbus_sim::engine::trace::Print;
use kingbus_sim::models::bugs::ModelBug;
use kingbus_sim::runner::run::{FailureKind, run};
use kingbus_sim::schedule::Schedule;

const SEEDS_MAX: u64 = 60;

/// A scenario that exposes a bug that few seeds do.
const KILLED_THEN_POWER: &str = include_str!("../../scenarios/killed-process-then-power.txt");

fn caught_by(plant: ModelBug) -> &'static [&'static str] {
    match plant {
        ModelBug::WrittenBeforeDurable => &[
            "committed_is_durable_on_a_quorum",
            "no_acknowledged_transaction_is_lost",
        ],
        ModelBug::AlteredBytes => &[
            "log_matching",
            "state_machine_safety",
            "frames_read_back",
            "a_crash_is_not_corruption",
        ],
        ModelBug::SkippedTransaction => &["no_gap_no_repeat"],
        ModelBug::EarlyAcknowledgement => &["no_acknowledged_transaction_is_lost"],
        ModelBug::ForgottenDisk => &["recovery_keeps_what_was_durable"],
        ModelBug::OpenedUnsynced => &[
            "recovery_keeps_what_was_durable",
            "a_crash_is_not_corruption",
        ],
    }
}

#[test]
fn every_injected_bug_is_caught() {
    for plant in ModelBug::ALL {
        let seeds = (0..SEEDS_MAX).map(|seed| Schedule::generate(seed, Some(3)));
        let scenario = Schedule::parse(KILLED_THEN_POWER).expect("a scenario");
        let found = seeds.chain([scenario]).find_map(|schedule| {
            let seed = schedule.seed;
            let failure = run(&schedule, Some(plant), Print::Nothing).failure?;
            (failure.kind == FailureKind::Correctness).then_some((seed, failure.text))
        });
        let (seed, text) = found.unwrap_or_else(|| panic!("{plant:?} is not caught"));
        let oracle = text.split(':').next().unwrap_or_default();
        assert!(
            caught_by(plant).contains(&oracle),
            "{plant:?}, seed {seed}, is caught by another oracle: {text}"
        );
    }
}
