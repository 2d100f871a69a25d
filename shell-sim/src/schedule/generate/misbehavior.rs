//! Generates misbehaving components, and the actors' less common habits.

use crate::rng::Rng;
use crate::schedule::{Fault, Misbehavior, Settings, What};

/// The share of mixed schedules in which a component misbehaves.
const SCHEDULES_PPM: u64 = 200_000;

pub(super) fn settings(seed: u64, settings: &mut Settings) {
    let rng = &mut Rng::new(seed, "habits", 0);
    settings.varied_dumps = u64::from(rng.chance(300_000));
    settings.stops_nodes = u64::from(rng.chance(300_000));
    settings.lost_reply_ppm = *rng.pick(&[0, 0, 0, 400_000]);
    settings.stale_us_max = *rng.pick(&[0, 0, 0, 50_000, 2_000_000]);
    settings.lease = u64::from(rng.chance(300_000));
}

pub(super) fn faults(seed: u64, nodes: u64, settings: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "misbehavior", 0);
    if !rng.chance(SCHEDULES_PPM) {
        return Vec::new();
    }
    let faults = (0..rng.range(1, 3)).flat_map(|_| {
        let at_ms = rng.range(500, settings.faults_ms);
        match rng.chance(700_000) {
            true => of_the_source(rng, at_ms),
            false => vec![low_disk(rng, at_ms, nodes)],
        }
    });
    faults.collect()
}

/// Lets waiting commits keep logins out for the second half of the faults, in some schedules with semi-sync.
pub(super) fn lockouts(seed: u64, settings: &mut Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "lockouts", 0);
    if settings.clients == 0 || !rng.chance(SCHEDULES_PPM) {
        return Vec::new();
    }
    settings.spare_connections = 1;
    let how = *rng.pick(&[
        Misbehavior::ConnectionLimit,
        Misbehavior::Grants,
        Misbehavior::SetGlobals,
    ]);
    let half_ms = settings.faults_ms / 2;
    vec![
        Fault::new(half_ms, half_ms, What::Misbehavior(how)),
        Fault::new(half_ms + 1, 0, super::SOURCE_CUT),
    ]
}

/// Lets the source misbehave. A refusal is followed by a broken connection, so that a node meets it.
pub(super) fn of_the_source(rng: &mut Rng, at_ms: u64) -> Vec<Fault> {
    let how = *rng.pick(&[
        Misbehavior::RefuseLogins,
        Misbehavior::RefuseDumps,
        Misbehavior::Garble,
        Misbehavior::Garble,
        Misbehavior::LiveReset,
    ]);
    let for_ms = rng.range(100, 3_000);
    let mut faults = vec![Fault::new(at_ms, for_ms, What::Misbehavior(how))];
    if matches!(how, Misbehavior::RefuseLogins | Misbehavior::RefuseDumps) {
        faults.push(Fault::new(at_ms + 1, 0, super::SOURCE_CUT));
    }
    faults
}

pub(super) fn low_disk(rng: &mut Rng, at_ms: u64, nodes: u64) -> Fault {
    let (target, segments) = (super::target(rng, nodes), *rng.pick(&[1, 3, 3, 10]));
    let what = What::Misbehavior(Misbehavior::LowDisk { target, segments });
    Fault::new(at_ms, rng.range(1_000, 12_000), what)
}
