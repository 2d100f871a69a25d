//! Generates disk faults: corruption of durable data, bad reads, and a hung `fdatasync`.

use super::super::{
    BadReads, CorruptionKind, Fault, Hardware, IndexLoss, Moment, Settings, Structure, Target, What,
};
use crate::rng::Rng;

/// The maximum number of disk faults per schedule.
const FAULTS_MAX: u64 = 6;

/// The share of schedules with disk faults.
const SCHEDULES_PPM: u64 = 400_000;

/// The share of schedules that corrupt individual structures, and the maximum number of such
/// faults.
const FAULT_MATRIX_PPM: u64 = 150_000;
const ROTS_MAX: u64 = 16;

/// The share of schedules with a lower size threshold for block-aligned bodies.
const PADDED_PPM: u64 = 300_000;

/// The share of schedules in which a crash leaves stale records after a lost one, and the duration
/// of that scenario.
const STALE_RECORDS_PPM: u64 = 60_000;
const STALE_RECORDS_MS: u64 = 9_000;

/// The share of schedules in which the leader's disk hangs, and the duration of the hang.
const STUCK_PPM: u64 = 30_000;
const STUCK_MS: u64 = 11_000;

/// Chooses how much written data is cached in memory, which bodies are padded, and whether there is
/// an archive.
pub(super) fn settings(seed: u64, settings: &mut Settings) {
    let rng = &mut Rng::new(seed, "hot", 0);
    settings.hot_bytes = *rng.pick(&[0, 0, 4 << 10, 64 << 10, 32 << 20]);
    settings.keep_later_ppm = *rng.pick(&[0, 0, 0, 200_000, 800_000]);
    settings.archive = Rng::new(seed, "archived", 0).below(2);
    let rng = &mut Rng::new(seed, "blocks", 0);
    if rng.chance(PADDED_PPM) {
        settings.long_body_bytes = rng.range(200, 20_000);
    }
}

/// Occasionally hangs the leader's disk for a long time with no other fault, to isolate how the
/// other nodes react.
pub(super) fn only_stuck(seed: u64, settings: &mut Settings, faults: &mut Vec<Fault>) {
    let rng = &mut Rng::new(seed, "stuck", 0);
    if !rng.chance(STUCK_PPM) {
        return;
    }
    let at_ms = rng.range(1_500, 4_000);
    faults.retain(|fault| fault.at_ms + fault.for_ms < at_ms);
    faults.push(Fault::new(
        at_ms,
        STUCK_MS,
        What::Hardware(Hardware::StuckDisk {
            target: Target::Leader,
        }),
    ));
    settings.faults_ms = at_ms + STUCK_MS;
}

/// Occasionally generates stale records after a torn tail. Two leaders crash in succession while
/// the source is down. A third node's disk is so slow that its records for both elections (votes
/// and first entries, all the same length) are still unsynced when it crashes. The first record is
/// lost and the later ones survive. The node then writes a different vote at that offset and
/// crashes before anything else is durable, so the records that follow on disk do not belong to its
/// log.
pub(super) fn stale_records(seed: u64, nodes: u64, settings: &mut Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "ghosts", 0);
    if nodes < 3 || !rng.chance(STALE_RECORDS_PPM) {
        return Vec::new();
    }
    settings.keep_later_ppm = 1_000_000;
    let node = Target::Node(rng.range(1, nodes));
    let at_ms = rng.range(1_500, 3_000);
    settings.faults_ms = settings.faults_ms.max(at_ms + STALE_RECORDS_MS);
    let one = |after_ms, for_ms, what| Fault::new(at_ms + after_ms, for_ms, what);
    let die = |target| What::Crash {
        target,
        moment: Moment::Now,
        index: IndexLoss::Suffix,
    };
    let by_ms = rng.range(1_500, 2_000);
    let slow = What::SlowDisk {
        target: node,
        by_ms,
    };
    let both_ms = by_ms + rng.range(1_200, 1_700);
    let again_ms = both_ms + by_ms + rng.range(1_300, 1_900);
    let mut soon = || rng.range(5, 50);
    vec![
        one(0, STALE_RECORDS_MS, What::SourceCrash),
        one(50, soon(), die(Target::Leader)),
        one(200, STALE_RECORDS_MS, slow),
        one(1_150, soon(), die(Target::Leader)),
        one(both_ms, soon(), die(node)),
        one(both_ms, soon(), die(Target::Leader)),
        one(again_ms, soon(), die(node)),
    ]
}

/// Occasionally corrupts random structures on random nodes.
pub(super) fn fault_matrix(seed: u64, nodes: u64, settings: &mut Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "atlas", 0);
    if !rng.chance(FAULT_MATRIX_PPM) {
        return Vec::new();
    }
    settings.scrub_s = *rng.pick(&[2, 3, 6]);
    let drawn = (0..rng.range(1, ROTS_MAX)).flat_map(|_| {
        let (target, structure, harm) = (
            Target::Node(rng.range(1, nodes)),
            *rng.pick(&Structure::ALL),
            *rng.pick(&CorruptionKind::ALL),
        );
        let what = What::Hardware(Hardware::Rot {
            target,
            structure,
            harm,
        });
        let fault = Fault::new(rng.range(600, settings.faults_ms), 0, what);
        match rng.chance(200_000) {
            true => then_crash(rng, fault, target),
            false => vec![fault],
        }
    });
    drawn.collect()
}

/// Generates the disk faults for a seed.
pub(super) fn faults(seed: u64, nodes: u64, world: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "disks", 0);
    if !rng.chance(SCHEDULES_PPM) {
        return Vec::new();
    }
    let weights: Vec<u64> = (0..KINDS)
        .map(|_| {
            if rng.chance(500_000) {
                0
            } else {
                rng.range(1, 10)
            }
        })
        .collect();
    // Concentrate corruption on one node. Otherwise the loss budget would drop too many of the
    // faults.
    let sick = Target::Node(rng.range(1, nodes));
    let count = rng.range(1, FAULTS_MAX);
    let drawn = (0..count).flat_map(|number| {
        let rng = &mut Rng::new(seed, "disk-fault", number);
        fault(rng, &weights, sick, nodes, world)
    });
    drawn.collect()
}

const KINDS: usize = 5;

fn fault(rng: &mut Rng, weights: &[u64], sick: Target, nodes: u64, world: &Settings) -> Vec<Fault> {
    let at_ms = rng.range(600, world.faults_ms);
    let any = super::target(rng, nodes);
    let corrupt = if rng.chance(800_000) { sick } else { any };
    let lasts_ms = rng.range(100, 4_000);
    let count = *rng.pick(&[1, 1, 1, 3, 8, 40]);
    let one = |for_ms, what| Fault::new(at_ms, for_ms, What::Hardware(what));
    match super::pick(rng, weights) {
        0 => {
            let harm = *rng.pick(&CorruptionKind::ALL);
            let corrupt = Hardware::Corrupt {
                target: corrupt,
                harm,
                count,
            };
            vec![one(0, corrupt)]
        }
        1 => {
            let elsewhere = rng.chance(400_000);
            let lose = Hardware::LoseWrite {
                target: corrupt,
                elsewhere,
            };
            then_crash(rng, one(0, lose), corrupt)
        }
        2 | 3 => {
            let how = *rng.pick(&BadReads::ALL);
            let bad = Hardware::BadReads { target: any, how };
            then_crash(rng, one(lasts_ms, bad), any)
        }
        _ => {
            let lasts_ms = rng.range(500, 9_000);
            vec![one(lasts_ms, Hardware::StuckDisk { target: any })]
        }
    }
}

/// Returns `fault`, in half of the cases followed by a crash that makes the node read its log.
fn then_crash(rng: &mut Rng, fault: Fault, target: Target) -> Vec<Fault> {
    let index = *rng.pick(&[IndexLoss::Kept, IndexLoss::Suffix, IndexLoss::Lost]);
    let crash = Fault::new(
        fault.at_ms + rng.range(1, 2_000),
        rng.range(1, 500),
        What::Crash {
            target,
            moment: Moment::Now,
            index,
        },
    );
    match rng.chance(500_000) {
        true => vec![fault, crash],
        false => vec![fault],
    }
}
