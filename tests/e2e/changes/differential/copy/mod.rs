//! Checks the promise of docs/guides/copies.md on real servers: a webhook's copy of a table equals
//! `SELECT`, or the sink reports the table as stale until it is repaired.

mod cases;
mod destination;
mod trial;
mod writes;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use kingbus_harness::mysqld::Version;

use self::trial::Trial;
use super::workload::{SourceCrashed, Workload};
use super::{CRASHES_MAX, seeds};

const ROUNDS_PER_SEED: u64 = 2;

#[test]
fn copy_is_right_or_stale() {
    play(Version::V8_4);
}

#[test]
fn slow_mariadb_10_11_copy_is_right_or_stale() {
    play(Version::Maria10_11);
}

#[test]
fn slow_mariadb_11_8_copy_is_right_or_stale() {
    play(Version::Maria11_8);
}

/// Even seeds are repaired on request, and odd ones automatically. The last one has a failover.
fn play(version: Version) {
    let seeds = seeds(4..6);
    let mut trial = Trial::start(version);
    let mut crashes = 0;
    for seed in seeds.clone() {
        let is_last = seed + 1 == seeds.end;
        match catch_unwind(AssertUnwindSafe(|| play_seed(&mut trial, seed, is_last))) {
            Ok(()) => {}
            Err(cause) if cause.is::<SourceCrashed>() => {
                crashes += 1;
                assert!(crashes <= CRASHES_MAX, "the source keeps crashing");
                trial = trial.restart(version);
            }
            Err(cause) => resume_unwind(cause),
        }
    }
    trial.finish(seeds.count());
}

fn play_seed(trial: &mut Trial, seed: u64, is_last: bool) {
    trial.set_automatic_repair(seed % 2 == 1);
    let mut workload = Workload::start(trial.source(), seed, false);
    let mut is_intact = trial.change_random_tables(&mut workload);
    for round in 0..ROUNDS_PER_SEED {
        eprintln!("--- seed {seed}, round {round}");
        if is_last && round == 1 {
            trial.fail_over_during_snapshot();
            workload.reconnect(trial.source());
        }
        is_intact = is_intact && trial.play_round(&mut workload);
    }
    workload.finish();
}
