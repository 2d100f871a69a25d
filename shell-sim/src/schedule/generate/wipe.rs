//! Nodes that lose their disks and come again with empty ones.

use super::super::{Fault, Hardware, IndexLoss, Moment, Schedule, Settings, Sides, Target, What};
use crate::rng::Rng;

/// Schedules with such a node.
const SCHEDULES_PPM: u64 = 200_000;

/// Those of them in which it meets nodes that lag; those of these that missed the very beginning.
const STORIES_PPM: u64 = 500_000;
const BEGINNINGS_PPM: u64 = 400_000;

/// Those in which it comes back; those of these in which it loses its disk once more.
const REJOINS_PPM: u64 = 400_000;
const AGAIN_PPM: u64 = 400_000;

pub(super) fn faults(seed: u64, nodes: u64, world: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "wipe", 0);
    if nodes == 1 || !rng.chance(SCHEDULES_PPM) {
        return Vec::new();
    }
    let voters = nodes.saturating_sub(world.spares + world.learners);
    if voters >= 3 && rng.chance(STORIES_PPM) {
        return meets_lagging(rng, voters);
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
    /// Lets nodes with an emptied disk come back. Some lose the new disk, too, while they do or soon after.
    pub(super) fn generate_rejoin(&mut self) {
        let rng = &mut Rng::new(self.seed, "rejoin", 0);
        if self.wipes() == 0 || !rng.chance(REJOINS_PPM) {
            return;
        }
        self.settings.rejoins = 1;
        // A node is missed after some seconds, and its way back is to meet faults.
        let later_ms = rng.range(4_000, 12_000);
        let is_wipe = |fault: &&Fault| matches!(fault.what, What::Hardware(Hardware::Wipe { .. }));
        let first = self
            .faults
            .iter()
            .find(is_wipe)
            .expect("there is one")
            .clone();
        let at_ms = first.at_ms + first.for_ms + later_ms;
        self.settings.faults_ms = self.settings.faults_ms.max(at_ms + 1);
        let own = first.what.damages().expect("it loses a disk");
        let what = What::Crash {
            target: *rng.pick(&[own, own, Target::Leader]),
            moment: Moment::Now,
            index: IndexLoss::Suffix,
        };
        let for_ms = rng.range(1, 1_500);
        self.faults.push(match own {
            Target::Node(_) if rng.chance(AGAIN_PPM) => wipe(at_ms, for_ms, own),
            Target::Node(_) | Target::Leader | Target::Follower => Fault {
                at_ms,
                for_ms,
                what,
            },
        });
        self.faults.sort_by_key(|fault| fault.at_ms);
    }
}

fn wipe(at_ms: u64, for_ms: u64, target: Target) -> Fault {
    let what = What::Hardware(Hardware::Wipe { target });
    Fault {
        at_ms,
        for_ms,
        what,
    }
}

/// Some nodes hear nothing. One of those that go on without them loses its disk, the others of them die. Then
/// those that lag and the one that knows nothing are alone, and would be a majority.
fn meets_lagging(rng: &mut Rng, voters: u64) -> Vec<Fault> {
    let begins = rng.chance(BEGINNINGS_PPM);
    let (from_ms, to_ms) = if begins { (850, 1_350) } else { (900, 3_000) };
    let deaf_ms = rng.range(from_ms, to_ms);
    let lasts_ms = rng.range(2_000, 4_000);
    let lost_ms = deaf_ms + lasts_ms - rng.range(1, 700);
    let first = rng.below(voters);
    let node = |number| Target::Node((first + number) % voters + 1);
    let fault = |at_ms, for_ms, what| Fault {
        at_ms,
        for_ms,
        what,
    };
    let lagging = voters / 2;
    let mut faults = Vec::new();
    for target in (0..lagging).map(node) {
        let sides = if begins { Sides::In } else { Sides::Both };
        faults.push(fault(deaf_ms, lasts_ms, What::Isolate { target, sides }));
        if begins {
            // A vote of theirs is long on its way, so that they miss what it brings.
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
