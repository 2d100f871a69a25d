//! Generates disk wipes: nodes that lose their disks and restart with empty ones.

use super::super::{Fault, Hardware, IndexLoss, Moment, Schedule, Settings, Sides, Target, What};
use crate::rng::Rng;

/// The share of schedules with a wiped node.
const SCHEDULES_PPM: u64 = 200_000;

/// The share of those in which other nodes also lag, and the share of these in which they missed
/// the cluster's bootstrap.
const LAGGING_PPM: u64 = 500_000;
const BEGINNINGS_PPM: u64 = 400_000;

/// The share in which the node rejoins, and the share of these in which it is wiped again.
const REJOINS_PPM: u64 = 400_000;
const AGAIN_PPM: u64 = 400_000;

pub(super) fn faults(seed: u64, nodes: u64, world: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "wipe", 0);
    if nodes == 1 || !rng.chance(SCHEDULES_PPM) {
        return Vec::new();
    }
    let voters = nodes.saturating_sub(world.spares + world.learners);
    if voters >= 3 && rng.chance(LAGGING_PPM) {
        return wipe_with_lagging_nodes(rng, voters);
    }
    let node = Target::Node(rng.range(1, nodes));
    let target = *rng.pick(&[node, node, Target::Leader, Target::Follower]);
    vec![wipe(
        rng.range(1_500, world.faults_ms),
        rng.range(1, 4_000),
        target,
    )]
}

impl Schedule {
    /// Lets wiped nodes rejoin. Some lose the new disk too, during the rejoin or soon after.
    pub(super) fn generate_rejoin(&mut self) {
        let rng = &mut Rng::new(self.seed, "rejoin", 0);
        let first = self.faults.iter().find_map(|fault| match fault.what {
            What::Hardware(Hardware::Wipe { target }) => Some((fault.at_ms + fault.for_ms, target)),
            _ => None,
        });
        let Some((restart_ms, own)) = first.filter(|_| rng.chance(REJOINS_PPM)) else {
            return;
        };
        self.settings.rejoins = 1;
        // A node is declared unreachable after a few seconds. Time the next fault to hit its
        // rejoin.
        let later_ms = rng.range(4_000, 12_000);
        let at_ms = restart_ms + later_ms;
        self.settings.faults_ms = self.settings.faults_ms.max(at_ms + 1);

        let what = What::Crash {
            target: *rng.pick(&[own, own, Target::Leader]),
            moment: Moment::Now,
            index: IndexLoss::Suffix,
        };
        let for_ms = rng.range(1, 1_500);
        self.faults.push(match own {
            Target::Node(_) if rng.chance(AGAIN_PPM) => wipe(at_ms, for_ms, own),
            _ => Fault::new(at_ms, for_ms, what),
        });
        self.faults.sort_by_key(|fault| fault.at_ms);
    }
}

fn wipe(at_ms: u64, for_ms: u64, target: Target) -> Fault {
    let what = What::Hardware(Hardware::Wipe { target });
    Fault::new(at_ms, for_ms, what)
}

/// Partitions some nodes so that they lag. One of the remaining nodes is wiped and the rest crash.
/// Only the lagging nodes and the empty one are left, and together they would form a quorum.
fn wipe_with_lagging_nodes(rng: &mut Rng, voters: u64) -> Vec<Fault> {
    let begins = rng.chance(BEGINNINGS_PPM);
    let (from_ms, to_ms) = if begins { (850, 1_350) } else { (900, 3_000) };
    let deaf_ms = rng.range(from_ms, to_ms);
    let lasts_ms = rng.range(2_000, 4_000);
    let lost_ms = deaf_ms + lasts_ms - rng.range(1, 700);
    let first = rng.below(voters);
    let node = |number| Target::Node((first + number) % voters + 1);
    let fault = Fault::new;
    let lagging = voters / 2;
    let mut faults = Vec::new();
    for target in (0..lagging).map(node) {
        let sides = if begins { Sides::In } else { Sides::Both };
        faults.push(fault(deaf_ms, lasts_ms, What::Isolate { target, sides }));
        if begins {
            // Delay their votes so that they miss the result of the election.
            let by_ms = rng.range(250, 350);
            faults.push(fault(1, 2_000, What::SlowDisk { target, by_ms }));
        }
    }
    faults.push(wipe(lost_ms, rng.range(1, 1_500), node(lagging)));
    for target in (lagging + 1..voters).map(node) {
        let crash = What::Crash {
            target,
            moment: Moment::Now,
            index: IndexLoss::Kept,
        };
        let at_ms = lost_ms + rng.range(0, 50);
        faults.push(fault(at_ms, rng.range(2_000, 5_000), crash));
    }
    faults
}
