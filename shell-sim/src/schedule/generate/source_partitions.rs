//! Generates partitions between the source and some of the nodes.

use super::{Fault, Target, What};
use crate::rng::Rng;
use crate::schedule::Settings;

/// Occasionally cuts off the leader or another node from the source for a while.
pub(super) fn faults(seed: u64, nodes: u64, settings: &Settings) -> Vec<Fault> {
    let mut rng = Rng::new(seed, "walls", 0);
    if !rng.chance(150_000) {
        return Vec::new();
    }
    let mut wall = |_| {
        Fault::new(
            rng.range(500, settings.faults_ms),
            rng.range(500, 8_000),
            What::SourceWall {
                target: match rng.chance(700_000) {
                    true => Target::Leader,
                    false => Target::Node(rng.range(1, nodes)),
                },
            },
        )
    };
    (0..2).map(&mut wall).collect()
}
