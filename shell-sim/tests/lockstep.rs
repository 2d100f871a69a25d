//! Runs the simulations of many streams and of a MariaDB source.

use std::collections::BTreeSet;

use kingbus_sim::lockstep::Outcome;
use kingbus_sim::mariadb;

/// Of at most 200 runs.
const EXCUSED_MAX: u32 = 12;

/// Runs seeds that must pass, and lists their faults.
fn faults_of(run: fn(u64) -> Outcome, seeds: impl Iterator<Item = u64>) -> String {
    assert_eq!(run(1).story, run(1).story);
    let (mut faults, mut excused) = (BTreeSet::new(), 0);
    for seed in seeds {
        let outcome = run(seed);
        assert!(
            outcome.failure.is_none(),
            "seed {seed}: {:?}",
            outcome.failure
        );
        excused += u32::from(outcome.is_excused);
        faults.extend(outcome.faults);
    }
    assert!(excused <= EXCUSED_MAX, "{excused} runs are excused");
    Vec::from_iter(faults).join(", ")
}

#[test]
fn mariadb_survives_every_fault() {
    assert_eq!(
        faults_of(mariadb::run, 0..200),
        "diverged replica, diverged source, failover, node crash, partition, purged position, \
         replica from the source, restored replica, source connection, source crash"
    );
}
