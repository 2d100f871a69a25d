//! Generates GTID gaps on replicas: old transactions are missing while later ones are present.

use crate::rng::Rng;
use crate::schedule::{Fault, Settings, What};

/// The maximum number of gaps per schedule.
const HOLES_MAX: u64 = 4;

/// Generates gaps in a third of the schedules, late in the run so that many transactions follow
/// them.
pub(super) fn faults(seed: u64, settings: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "holes", 0);
    if !rng.chance(330_000) {
        return Vec::new();
    }
    let holes = rng.range(1, HOLES_MAX);
    let hole = |_| {
        Fault::new(
            rng.range(settings.faults_ms / 3, settings.faults_ms),
            0,
            What::ReplicaHole {
                replica: rng.range(1, settings.replicas.max(1)),
            },
        )
    };
    (0..holes).map(hole).collect()
}
