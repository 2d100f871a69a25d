//! Generates rolling upgrades and rollbacks.

use kingbus_base::version::Version;

use crate::rng::Rng;
use crate::schedule::{Fault, Settings, Target, What};
use crate::workloads::upgrade::UpgradeFault;

/// The share of schedules in which some nodes start with the previous binary.
const SCHEDULES_PPM: u64 = 250_000;

/// The share of those nodes that are upgraded during the fault phase.
const UPGRADED_PPM: u64 = 850_000;

/// The share of all nodes that are rolled back at some time.
const ROLLED_BACK_PPM: u64 = 300_000;

pub(super) fn faults(seed: u64, nodes: u64, settings: &mut Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "programs", 0);
    if !rng.chance(SCHEDULES_PPM) {
        return Vec::new();
    }
    settings.older = rng.range(1, nodes);
    let mut faults = Vec::new();
    let mut replace = |rng: &mut Rng, target, version: Version| {
        let (at_ms, for_ms) = (rng.range(300, settings.faults_ms), rng.range(5, 1_500));
        let version = version.0.into();
        faults.push(Fault::new(at_ms, for_ms, What::Program { target, version }));
    };
    for target in (1..=settings.older).map(Target::Node) {
        if rng.chance(UPGRADED_PPM) {
            replace(rng, target, Version::LAST);
        }
    }
    for target in (1..=nodes).map(Target::Node) {
        if rng.chance(ROLLED_BACK_PPM) {
            replace(rng, target, Version::MINIMUM);
        }
    }
    for _ in 0..rng.range(0, 2) {
        let at_ms = rng.range(settings.faults_ms / 2, settings.faults_ms);
        let target = Target::Node(rng.range(1, nodes));
        let what = What::of_workload(UpgradeFault::Finalize(target));
        faults.push(Fault::new(at_ms, 0, what));
    }
    faults
}
