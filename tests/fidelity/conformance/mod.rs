//! Plays the same seeded sequences against the simulator's model of MySQL and against real servers, and
//! compares what the failover reconciler and the applications see. Where they differ, the model is wrong.
//!
//! `KINGBUS_CONFORMANCE_SEEDS=1..20` plays those seeds instead of the gate's sequence.

mod cancel;
mod commands;
mod held_back;
mod lockout;
mod model;
mod player;
mod real;
mod reload;
mod sequence;
mod view;

use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kingbus_harness::mysqld::Version;
use kingbus_harness::wait::{self, seconds};

use self::model::Model;
use self::player::Player;
use self::real::Real;
use self::sequence::{GATE_SEED, Step, sequence};
use self::view::{View, differences};

const SEEDS: &str = "KINGBUS_CONFORMANCE_SEEDS";

/// InnoDB refreshes `innodb_trx` only if nobody has read it for 100 ms.
const PAUSE: Duration = Duration::from_millis(120);

/// The gate's sequence must produce these values, so that the two sides cannot agree by doing nothing.
const COVERED: [(&str, &str); 10] = [
    ("error", "1205"),
    ("error", "1227"),
    ("error", "skipped"),
    ("lock holder", "Holder"),
    ("boot", "1"),
    ("lock", "Some(Commits)"),
    ("prepared", "Some(true)"),
    ("client App", "Failed(1290)"),
    ("client Writer", "Waiting"),
    ("rpl_semi_sync_source_wait_sessions", "1"),
];

#[test]
fn model_matches_mysql_5_7() {
    conforms(Version::V5_7);
}

#[test]
fn model_matches_mysql_8_0() {
    conforms(Version::V8_0);
}

#[test]
fn model_matches_mysql_8_4() {
    conforms(Version::V8_4);
}

#[test]
fn model_matches_mysql_9_6() {
    conforms(Version::V9_6);
}

#[test]
fn slow_model_matches_mysql_9_7() {
    conforms(Version::V9_7);
}

#[test]
fn slow_clean_shutdown_acknowledges_a_waiting_commit() {
    let versions = [Version::V5_7, Version::V8_0, Version::V8_4, Version::V9_7];
    for version in versions {
        let (model, real) = players(version);
        assert!(real.shutdown_acknowledges(), "MySQL {version}");
        assert!(model.shutdown_acknowledges(), "the model of {version}");
    }
}

fn conforms(version: Version) {
    for seed in seeds() {
        let views = play(version, seed);
        for (name, value) in COVERED.into_iter().filter(|_| seed == GATE_SEED) {
            let has = |view: &View| view.get(name).is_some_and(|is| is == value);
            assert!(views.iter().any(has), "no step led to {name} = {value}");
        }
    }
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var(SEEDS) else {
        return GATE_SEED..GATE_SEED + 1;
    };
    let range = text
        .split_once("..")
        .and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    range
        .filter(|range| !range.is_empty())
        .unwrap_or_else(|| panic!("{SEEDS} must be a range such as 1..20"))
}

fn players(version: Version) -> (Player<Model>, Player<Real>) {
    let real = Real::start(version);
    let store = real.store_account();
    let model = Player::new(
        Model::start(version, real.host_variables()),
        version,
        store.clone(),
    );
    let real = Player::new(real, version, store);
    (model, real)
}

/// Plays one sequence on new servers, and returns every view that they agreed on.
fn play(version: Version, seed: u64) -> Vec<View> {
    let (mut model, mut real) = players(version);
    let mut views = Vec::new();
    let mut check = |step: &str, model: View, real: View| {
        assert!(
            model == real,
            "MySQL {version}, seed {seed}, {step}:\n{}",
            differences(&model, &real)
        );
        views.push(model);
    };
    for (number, step) in sequence(seed).iter().enumerate() {
        let name = format!("step {number}, {step:?}");
        eprintln!("seed {seed}, {name}");
        let expected = model.take(step, seconds(2));
        // A visit that hangs in the model is not worth a long wait.
        let patience = if expected.contains_key("hangs at") {
            seconds(3)
        } else {
            wait::timeout()
        };
        check(&name, expected, real.take(step, patience));

        let (expected, start) = (model.observe(seconds(2)), Instant::now());
        // A stale `innodb_trx` would agree with a model in which the transaction is still open.
        if matches!(step, Step::Send(_, sql) if sql.contains("COMMIT")) {
            sleep(PAUSE);
        }
        // A real server does some things in the background, such as ending a killed session.
        let mut seen = real.observe(wait::timeout());
        while seen != expected && start.elapsed() < wait::timeout() {
            sleep(PAUSE);
            seen = real.observe(wait::timeout());
        }
        check(&format!("after {name}"), expected, seen);
    }
    views
}
