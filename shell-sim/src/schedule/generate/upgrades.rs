//! Generates rolling upgrades.

use crate::rng::Rng;
use crate::schedule::{Fault, Settings, Target, What};

/// The share of schedules in which some nodes start with the previous binary.
const SCHEDULES_PPM: u64 = 250_000;

/// The share of those nodes that are upgraded during the fault phase.
const UPGRADED_PPM: u64 = 850_000;

pub(super) fn faults(seed: u64, nodes: u64, settings: &mut Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "programs", 0);
    if !rng.chance(SCHEDULES_PPM) {
        return Vec::new();
    }
    settings.older = rng.range(1, nodes);
    let mut faults = Vec::new();
    for target in (1..=settings.older).map(Target::Node) {
        let fault = Fault::new(
            rng.range(300, settings.faults_ms),
            rng.range(5, 1_500),
            What::Program { target, version: 2 },
        );
        if rng.chance(UPGRADED_PPM) {
            faults.push(fault);
        }
    }
    faults
}
