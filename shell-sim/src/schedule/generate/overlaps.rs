//! Makes actions overlap: faults wait for a probe, and messages are held until another actor's step.

use super::profiles::leader_change;
use super::{basic_faults, target};
use crate::engine::{Channel, probe};
use crate::rng::Rng;
use crate::schedule::{Fault, Schedule, Target, What};

const SCHEDULES_PPM: u64 = 500_000;
const OVERLAPS_MAX: u64 = 12;
const CHANNELS: [Channel; 12] = [
    Channel::Peer,
    Channel::Report,
    Channel::Sync,
    Channel::Read,
    Channel::ToSource,
    Channel::FromSource,
    Channel::Request,
    Channel::Reply,
    Channel::FromReader,
    Channel::ToReader,
    Channel::ToService,
    Channel::FromService,
];

pub(super) fn extend(schedule: &mut Schedule, rng: &mut Rng) {
    if schedule.settings.steady + schedule.settings.near > 0 || !rng.chance(SCHEDULES_PPM) {
        return;
    }
    let steps = Vec::from_iter(probe::steps());
    let all = Vec::from_iter(probe::known());
    let any_probe = |rng: &mut Rng| {
        if rng.chance(800_000) {
            *rng.pick(&steps)
        } else {
            *rng.pick(&all)
        }
    };
    let mut models = basic_faults(rng.draw(), schedule.nodes, &schedule.settings);
    models.truncate(3);
    models.extend(
        schedule
            .faults
            .iter()
            .filter(|fault| fault.at_ms > 0)
            .cloned(),
    );
    models.retain(|fault| !matches!(fault.what, What::Transaction { .. }));
    for _ in 0..rng.range(1, OVERLAPS_MAX) {
        let at_ms = rng.range(1_500, schedule.settings.faults_ms.max(3_000) * 2 / 3);
        let when = Some(any_probe(rng));
        if rng.chance(600_000) {
            let target = if rng.chance(700_000) {
                Target::Involved
            } else {
                target(rng, schedule.nodes)
            };
            let hold = Fault::new(
                at_ms,
                *rng.pick(&[100, 700, 2_500, 6_000]),
                What::Hold {
                    channel: *rng.pick(&CHANNELS),
                    target,
                },
            );
            schedule.faults.push(Fault {
                when,
                until: Some(any_probe(rng)),
                ..hold
            });
        }
        // Another actor takes its step meanwhile.
        let other = match rng.below(4) {
            0 => leader_change(rng, at_ms),
            1 | 2 if !models.is_empty() => rng.pick(&models).clone(),
            _ => continue,
        };
        schedule.faults.push(Fault {
            at_ms,
            when,
            ..other
        });
    }
}
