//! Generates a schedule from a seed. Uses swarm testing: the probability of each feature is itself
//! random, and often 0, so that seeds differ in kind and not only in detail.

pub(crate) mod archiver;
mod clocks;
mod disk;
mod leadership_transfer;
mod links;
mod members;
mod misbehavior;
mod outage;
mod overlaps;
pub(crate) mod profiles;
mod purge;
mod replicas;
mod source_partitions;
mod steady;
mod upgrades;
mod upstream;
mod wipe;

use super::{Fault, Hardware, IndexLoss, Moment, Schedule, Settings, Sides, Target, What};
use crate::rng::Rng;

/// Changes a generated schedule.
pub type Profile = fn(&mut Schedule, &mut Rng);

/// The maximum number of basic faults per schedule.
const FAULTS_MAX: u64 = 24;

const SOURCE_CUT: What = What::SourceCut {
    moment: Moment::Now,
};

impl Schedule {
    /// Generates the schedule for a seed, which is either focused or [mixed](Schedule::mixed). With
    /// `nodes`, it is always mixed.
    pub fn generate(seed: u64, nodes: Option<u64>) -> Schedule {
        let focused = nodes.is_none().then(|| Schedule::focused(seed));
        let mut schedule = focused
            .flatten()
            .unwrap_or_else(|| Schedule::mixed(seed, nodes));
        if nodes.is_none() {
            for (number, workload) in (0..).zip(crate::workloads::ALL) {
                if let Some(extend) = workload.extend {
                    extend(&mut schedule, &mut Rng::new(seed, "extension", number));
                }
            }
            overlaps::extend(&mut schedule, &mut Rng::new(seed, "overlaps", 0));
        }
        schedule.faults.sort_by_key(|fault| fault.at_ms);
        schedule
    }

    /// Generates a schedule that mixes all kinds of faults. The seed chooses the number of nodes unless
    /// `nodes` is given, in which case all of them start as voters.
    pub fn mixed(seed: u64, nodes: Option<u64>) -> Schedule {
        let mut settings = settings(&mut Rng::new(seed, "settings", 0));
        lighten(seed, &mut settings);
        purge::settings(seed, &mut settings);
        let nodes = nodes.unwrap_or_else(|| members::nodes(seed, &mut settings));
        let mut faults = basic_faults(seed, nodes, &settings);
        faults.extend(members::faults(seed, nodes, &settings));
        faults.extend(members::recoveries(seed, nodes, &settings));
        faults.extend(members::recovery_amid_an_election(seed, nodes, &settings));
        disk::settings(seed, &mut settings);
        faults.extend(disk::faults(seed, nodes, &settings));
        faults.extend(disk::fault_matrix(seed, nodes, &mut settings));
        faults.extend(disk::stale_records(seed, nodes, &mut settings));
        links::settings(seed, &mut settings);
        faults.extend(links::faults(seed, nodes, &settings));
        faults.extend(clocks::faults(seed, nodes, &settings));
        faults.extend(wipe::faults(seed, nodes, &settings));
        disk::only_stuck(seed, &mut settings, &mut faults);
        faults.extend(purge::faults(seed, nodes, &settings));
        faults.extend(leadership_transfer::faults(seed, &settings));
        faults.extend(replicas::faults(seed, &settings));
        faults.extend(source_partitions::faults(seed, nodes, &settings));
        misbehavior::settings(seed, &mut settings);
        faults.extend(misbehavior::faults(seed, nodes, &settings));
        let is_wipe = |fault: &Fault| matches!(fault.what, What::Hardware(Hardware::Wipe { .. }));
        if !faults.iter().any(is_wipe) {
            // A wiped node does not participate, so its old binary would keep the others from
            // raising the cluster version.
            faults.extend(upgrades::faults(seed, nodes, &mut settings));
        }
        faults.sort_by_key(|fault| fault.at_ms);
        let mut schedule = Schedule {
            title: String::new(),
            expect: Vec::new(),
            never: Vec::new(),
            seed,
            nodes,
            settings,
            faults,
        };
        schedule.generate_upstream();
        schedule
            .faults
            .extend(misbehavior::lockouts(seed, &mut schedule.settings));
        schedule.faults.sort_by_key(|fault| fault.at_ms);
        schedule.generate_outage();
        schedule.generate_steady();

        schedule.generate_rejoin();
        archiver::settings(seed, &mut schedule.settings);
        schedule
    }
}

/// Replaces the leader, and lets a disaster strike at a step of that.
pub(crate) fn amid_an_election(rng: &mut Rng, at_ms: u64, disaster: What) -> [Fault; 2] {
    let step = *rng.pick(&["vote_granted", "leader_elected"]);
    [
        profiles::leader_change(rng, at_ms),
        Fault::new(at_ms, 0, disaster).when(step),
    ]
}

/// Returns 0 half of the time, otherwise a rate up to `most`. Small and large magnitudes are both
/// likely.
fn rate(rng: &mut Rng, most: u64) -> u64 {
    if rng.chance(500_000) {
        return 0;
    }
    let scale = rng.range(1, 10);
    most * rng.range(1, 10).pow(2) / (100 * scale)
}

fn settings(rng: &mut Rng) -> Settings {
    let usual = Settings::default();
    let history = rng.range(0, 40);
    Settings {
        faults_ms: rng.range(4_000, 14_000),
        segment_bytes: *rng.pick(&[16 << 10, 64 << 10, 256 << 10, 1 << 20]),
        checkpoint_bytes: *rng.pick(&[2 << 10, 16 << 10, 256 << 10, 16 << 20]),
        recent_rows_max: *rng.pick(&[1, 16, 256, 4096]),
        delay_us_min: rng.range(20, 500),
        delay_us_max: *rng.pick(&[500, 2_000, 10_000, 40_000]),
        slow_ppm: rate(rng, 20_000),
        loss_ppm: rate(rng, 100_000),
        duplicate_ppm: rate(rng, 100_000),
        reorder_ppm: rate(rng, 300_000),
        link_bytes_max: *rng.pick(&[64 << 10, 1 << 20, 16 << 20]),
        sync_us_min: rng.range(50, 500),
        sync_us_max: *rng.pick(&[500, 3_000, 20_000, 60_000]),
        read_us_max: *rng.pick(&[50, 1_000, 1_000, 20_000, 20_000, 600_000]),
        read_rows_max: *rng.pick(&[1, 3, 20, 256]),
        drift_ppm: *rng.pick(&[0, 1_000, 100_000]),
        survive_ppm: *rng.pick(&[0, 200_000, 500_000, 800_000, 1_000_000]),
        index_flush_ppm: *rng.pick(&[2_000, 50_000, 500_000]),
        history,
        begin_after: if rng.chance(300_000) {
            rng.below(history + 1)
        } else {
            0
        },
        begin_now: u64::from(rng.chance(100_000)),
        replicas: rng.range(1, 3),
        commit_us: *rng.pick(&[4_000, 10_000, 20_000, 60_000, 200_000]),
        clients: if rng.chance(150_000) {
            0
        } else {
            rng.range(1, 32)
        },
        transaction_bytes_max: *rng.pick(&[300, 2_000, 30_000]),
        huge_ppm: if rng.chance(200_000) {
            rng.range(500, 8_000)
        } else {
            0
        },
        ddl_ppm: rate(rng, 400_000),
        tagged_ppm: rate(rng, 400_000),
        rotate_ppm: rate(rng, 100_000),
        client_us_max: *rng.pick(&[200, 1_000, 20_000]),
        heartbeat_ms: *rng.pick(&[0, 500, 1_000]),
        silence_ms_max: rng.range(2_000, 5_000),
        replica_holes: if rng.chance(400_000) {
            rng.below(history + 1)
        } else {
            0
        },
        drain_us_max: *rng.pick(&[100, 1_000, 30_000]),
        consumer: u64::from(rng.chance(150_000)),
        rests: u64::from(rng.chance(50_000)),
        wire: u64::from(rng.chance(150_000)),
        dba: u64::from(rng.chance(150_000)),
        overtake_ppm: 300_000 * u64::from(rng.chance(60_000)),
        gap_ppm: 30_000 * u64::from(rng.chance(60_000)),
        admin: u64::from(rng.chance(200_000)),
        ..usual
    }
}

/// Reduces a heavy load in seven out of eight schedules. A heavy load runs ten times as long as a
/// normal one, mostly copying bytes.
fn lighten(seed: u64, settings: &mut Settings) {
    if Rng::new(seed, "heavy", 0).chance(125_000) {
        return;
    }
    settings.commit_us = settings.commit_us.max(10_000);
    if settings.commit_us < 60_000 {
        settings.transaction_bytes_max = settings.transaction_bytes_max.min(5_000);
    }
}

/// The relative probability of each kind of fault in a schedule.
struct Weights(Vec<u64>);

const KINDS: usize = 17;

impl Weights {
    fn draw(rng: &mut Rng) -> Weights {
        let mut weight = |_| {
            if rng.chance(400_000) {
                0
            } else {
                rng.range(1, 10)
            }
        };
        Weights((0..KINDS).map(&mut weight).collect())
    }

    fn pick(&self, rng: &mut Rng) -> usize {
        pick(rng, &self.0)
    }
}

pub(crate) fn basic_faults(seed: u64, nodes: u64, settings: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "weights", 0);
    let weights = Weights::draw(rng);
    let most = rng.range(0, FAULTS_MAX);
    let length_ms = *rng.pick(&[300, 1_500, 4_000]);
    (0..most)
        .flat_map(|number| {
            let rng = &mut Rng::new(seed, "fault", number);
            let at_ms = rng.range(200, settings.faults_ms);
            let kind = weights.pick(rng);
            let for_ms = rng.range(1, length_ms);
            fault(rng, kind, at_ms, for_ms, nodes, settings)
        })
        .collect()
}

fn fault(
    rng: &mut Rng,
    kind: usize,
    at_ms: u64,
    lasts: u64,
    nodes: u64,
    world: &Settings,
) -> Vec<Fault> {
    let target = target(rng, nodes);
    let moment = match rng.below(4) {
        0 => Moment::Now,
        1 | 2 => Moment::Syncing,
        _ => Moment::Effects(rng.range(1, 12)),
    };
    let index = *rng.pick(&[
        IndexLoss::AllKept,
        IndexLoss::Kept,
        IndexLoss::Suffix,
        IndexLoss::Lost,
    ]);
    let inside = *rng.pick(&[Moment::Inside, Moment::Now]);
    let replica = rng.range(1, world.replicas.max(1));
    let (for_ms, what) = match kind {
        0 | 1 => (
            lasts,
            What::Crash {
                target,
                moment,
                index,
            },
        ),
        2 => (lasts, What::CrashAll { index }),
        3 => (lasts, What::Pause { target }),
        4 | 5 => {
            let sides = *rng.pick(&[Sides::Both, Sides::In, Sides::Out]);
            (lasts, What::Isolate { target, sides })
        }
        6 => {
            let from = Target::Node(rng.range(1, nodes));
            (lasts, What::Cut { from, to: target })
        }
        7 => (
            lasts,
            What::SlowDisk {
                target,
                by_ms: rng.range(5, 400),
            },
        ),
        8 => (lasts, What::FullDisk { target }),
        9 => (lasts, What::SourceCrash),
        10 => (0, What::SourceCut { moment: inside }),
        11 => match rng.below(3) {
            0 => (0, What::Rotate),
            1 => (0, What::SetSource),
            _ => (
                0,
                What::Transaction {
                    bytes: rng.range(10_000, 60_000),
                },
            ),
        },
        12 => (
            0,
            What::ReplicaCut {
                replica,
                moment: inside,
            },
        ),
        13 => (0, What::ReplicaFresh { replica }),
        14 => return fault_mid_transaction(rng, at_ms, lasts, target, index),
        15 => return repeated_crashes(rng, at_ms, nodes, index),
        _ => (
            lasts,
            What::ReplicaSlow {
                replica,
                by_ms: rng.range(5, 100),
            },
        ),
    };
    vec![Fault::new(at_ms, for_ms, what)]
}

/// Crashes a node with a slow disk while it writes, and again soon after each restart, so that
/// leftovers after a torn tail meet newer writes.
fn repeated_crashes(rng: &mut Rng, at_ms: u64, nodes: u64, index: IndexLoss) -> Vec<Fault> {
    let target = Target::Node(rng.range(1, nodes));
    let moment = Moment::Syncing;
    let mut faults = vec![Fault::new(
        at_ms,
        4_000,
        What::SlowDisk {
            target,
            by_ms: rng.range(1, 80),
        },
    )];
    let mut at_ms = at_ms + rng.range(0, 200);
    for _ in 0..rng.range(2, 6) {
        let for_ms = rng.range(1, 100);
        faults.push(Fault::new(
            at_ms,
            for_ms,
            What::Crash {
                target,
                moment,
                index,
            },
        ));
        at_ms += for_ms + rng.range(1, 300);
    }
    faults
}

/// Generates a multi-chunk transaction and a fault that occurs while it is partially stored.
fn fault_mid_transaction(
    rng: &mut Rng,
    at_ms: u64,
    lasts: u64,
    target: Target,
    index: IndexLoss,
) -> Vec<Fault> {
    let moment = Moment::Inside;
    let (for_ms, what) = match rng.below(3) {
        0 => (
            lasts,
            What::Crash {
                target,
                moment,
                index,
            },
        ),
        1 => (0, What::SourceCut { moment }),
        _ => (
            lasts,
            What::Isolate {
                target: Target::Leader,
                sides: Sides::Both,
            },
        ),
    };
    let huge = What::Transaction {
        bytes: rng.range(1_100_000, 2_400_000),
    };
    vec![Fault::new(at_ms, for_ms, what), Fault::new(at_ms, 0, huge)]
}

/// Picks an index by weight.
fn pick(rng: &mut Rng, weights: &[u64]) -> usize {
    let mut at = rng.below(weights.iter().sum::<u64>().max(1));
    for (kind, weight) in weights.iter().enumerate() {
        if at < *weight {
            return kind;
        }
        at -= weight;
    }
    0
}

/// Picks a random target.
pub(crate) fn target(rng: &mut Rng, nodes: u64) -> Target {
    match rng.below(3) {
        0 => Target::Leader,
        1 => Target::Follower,
        _ => Target::Node(rng.range(1, nodes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_makes_the_same_schedule() {
        assert_eq!(Schedule::generate(11, None), Schedule::generate(11, None));
        assert_ne!(Schedule::generate(11, None), Schedule::generate(12, None));
    }

    #[test]
    fn every_setting_varies_between_seeds() {
        let all: Vec<_> = (0..1_500)
            .map(|seed| Schedule::generate(seed, None).settings.list())
            .collect();
        for (at, setting) in all[0].iter().enumerate() {
            assert!(all.iter().any(|list| list[at] != *setting), "{setting:?}");
        }
    }
}
