//! Checks the promise of docs/guides/copies.md on real servers: a webhook's copy of a table equals
//! `SELECT`, or the sink reports the table as stale until it is repaired.

mod cases;
mod destination;
mod trial;
mod writes;

use kingbus_harness::mysqld::Version;

use self::trial::Trial;
use super::seeds;
use super::workload::Workload;

const ROUNDS_PER_SEED: u64 = 2;

#[test]
fn copy_is_right_or_stale() {
    play(Version::V8_4);
}

#[test]
fn mariadb_10_11_copy_is_right_or_stale() {
    play(Version::Maria10_11);
}

#[test]
fn mariadb_11_8_copy_is_right_or_stale() {
    play(Version::Maria11_8);
}

/// Even seeds are repaired on request, and odd ones automatically. The last one has a failover.
fn play(version: Version) {
    let seeds = seeds(4..6);
    let mut trial = Trial::start(version);
    for seed in seeds.clone() {
        trial.set_automatic_repair(seed % 2 == 1);
        let mut workload = Workload::start(trial.source(), seed, false);
        let mut is_intact = trial.change_random_tables(&mut workload);
        for round in 0..ROUNDS_PER_SEED {
            eprintln!("--- seed {seed}, round {round}");
            if seed + 1 == seeds.end && round == 1 {
                trial.fail_over_during_snapshot();
                workload.reconnect(trial.source());
            }
            is_intact = is_intact && trial.play_round(&mut workload);
        }
        workload.finish();
    }
    trial.finish(seeds.count());
}
