//! Generates leadership transfers, often followed by stopping the old leader.

use crate::rng::Rng;
use crate::schedule::{Fault, IndexLoss, Moment, Settings, Target, What};

/// The maximum number of transfers per schedule.
const TRANSFERS_MAX: u64 = 4;

/// The maximum delay between a transfer request and stopping the node, in milliseconds.
const STOPPED_MS_MAX: u64 = 50;

/// Generates leadership transfers in a third of the schedules.
pub(super) fn faults(seed: u64, settings: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "hand-over", 0);
    let mut faults = Vec::new();
    if !rng.chance(330_000) {
        return faults;
    }
    let stops = rng.range(0, 1_000_000);
    for _ in 0..rng.range(1, TRANSFERS_MAX) {
        let at_ms = rng.range(700, settings.faults_ms);
        faults.push(Fault::new(at_ms, 0, What::TransferLeadership));
        if rng.chance(stops) {
            faults.push(Fault::new(
                at_ms + rng.range(0, STOPPED_MS_MAX),
                rng.range(10, 2_000),
                What::Crash {
                    target: Target::Leader,
                    moment: Moment::Now,
                    index: IndexLoss::Kept,
                },
            ));
        }
    }
    faults
}
