//! Runs fixed seeds of the failover simulation.

use std::sync::Mutex;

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
fn seeds_that_once_failed_pass() {
    for (seed, situation) in [
        (966, "the source restarts during a switchover"),
        (
            100_446,
            "the source returns and takes writes while the fence hook runs",
        ),
        (
            101_649,
            "a promoted server with a foreign channel restarts read-only",
        ),
        (
            101_836,
            "a group's new primary vanishes before it is observed",
        ),
        (
            200_428,
            "the source accepts the password again during a long backoff",
        ),
        (
            200_562,
            "a former source that cannot be fenced is the only writable server",
        ),
        (
            202_328,
            "the old source returns with its semi-sync fence before the promotion",
        ),
        (
            203_095,
            "the target's channel points at a former source with errant GTIDs",
        ),
        (
            203_480,
            "a switchover is requested beside a former source that is not fenced",
        ),
        (
            210_618,
            "the old source returns with acknowledged writes before the promotion",
        ),
        (
            213_933,
            "an operator unfences the old source during a failed promotion",
        ),
        (
            214_343,
            "a suspended leader resumes with an unfence in hand",
        ),
        (
            214_402,
            "a source that only the promote hook may change restarts read-only",
        ),
        (
            179,
            "the old source returns after its successor was writable for a moment",
        ),
        (
            302_104,
            "the old source returns after another server was writable for a moment",
        ),
        (
            312_012,
            "a commit that precedes the fence is acknowledged after it",
        ),
        (
            500_292,
            "the target's applier waits for a semi-sync acknowledgement before the rotation",
        ),
        (
            502_678,
            "the cluster stores a transaction of a server that is not the primary",
        ),
    ] {
        let failure = run(seed, false).failure.map(|failure| failure.text);
        assert_eq!(failure, None, "seed {seed}: {situation}");
    }
}

#[test]
fn a_seed_always_tells_the_same_story() {
    let (first, second) = (run(1, true), run(1, true));
    assert!(first.story.len() > 1);
    assert_eq!((first.story, first.counts), (second.story, second.counts));
}
