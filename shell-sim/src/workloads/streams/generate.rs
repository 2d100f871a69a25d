//! Generates schedules in which streams are created, moved and deleted.
//!
//! In most, machines crash at the steps of those changes. In the others only one stream has faults, and the
//! remaining ones must not notice.

use super::faults::{Name, StreamFault};
use super::{OPEN_FAULT_PPM, STREAMS, WORKLOAD, ZONES};
use crate::engine::probe::Rate;
use crate::rng::Rng;
use crate::schedule::generate::{basic_faults, target};
use crate::schedule::{
    BadReads, Change, Fault, Hardware, IndexLoss, MemberChanges, Moment, Schedule, Settings, Sides,
    Target, What,
};
use crate::workloads::failover::FAILOVER_STREAM;

/// The first stream usually exists by this time.
const CREATED_MS: u64 = 4_000;
const NAMES: [Name; 3] = [Name::A, Name::B, Name::C];

pub(super) fn profile(schedule: &mut Schedule, rng: &mut Rng) {
    let nodes = rng.range(3, 5);
    schedule.nodes = nodes;
    let settings = &mut schedule.settings;
    let tests_isolation = rng.chance(200_000);
    if tests_isolation {
        *settings = Settings::default();
    } else if rng.chance(200_000) {
        crate::schedule::generate::archiver::enable(rng, settings);
    }
    STREAMS.set(settings, 1);
    ZONES.set(settings, rng.below(4));
    settings.rejoins = 1;
    settings.stops_nodes = 0;
    settings.faults_ms = 14_000;
    settings.heal_ms_max = 180_000;
    settings.commit_us = 400_000;
    settings.replicas = 1;
    settings.segment_bytes = 16 << 10;
    settings.rotate_ppm = 200_000;
    let names = &NAMES[..rng.range(1 + u64::from(tests_isolation), 3) as usize];
    for (at_ms, name) in (2_500..).step_by(300).zip(names) {
        let create = StreamFault::Create {
            name: *name,
            copies: 3,
            first: rng.range(1, nodes),
        };
        schedule
            .faults
            .push(Fault::new(at_ms, 0, What::of_workload(create)));
    }
    let struck = if tests_isolation { &names[..1] } else { names };
    schedule.repeat(rng, 800, |rng, at_ms| {
        let name = *rng.pick(struck);
        let stream = rng.range(0, struck.len() as u64);
        let fault = Fault::new(
            at_ms + 1_000,
            rng.range(20, 5_000),
            change_or_fault(rng, name, nodes),
        );
        vec![Fault {
            stream: Some(stream),
            ..fault
        }]
    });
    if !tests_isolation {
        add_machine_faults(schedule, rng);
    }
}

/// Turns a failover schedule into one for a named stream, which moves at the steps of the failover.
pub(crate) fn run_in_a_moving_stream(schedule: &mut Schedule, rng: &mut Rng) {
    schedule.nodes = 4;
    STREAMS.set(&mut schedule.settings, 1);
    FAILOVER_STREAM.set(&mut schedule.settings, 1);
    schedule.settings.commit_us = 2_000_000;
    schedule.settings.faults_ms += CREATED_MS;
    for fault in &mut schedule.faults {
        fault.at_ms += CREATED_MS;
        fault.stream = Some(1);
    }
    let name = Name::A;
    let create = StreamFault::Create {
        name,
        copies: 3,
        first: 1,
    };
    schedule
        .faults
        .push(Fault::new(2_500, 0, What::of_workload(create)));
    schedule.repeat(rng, 8_000, |rng, at_ms| {
        let what = What::of_workload(StreamFault::Move {
            name,
            copies: 3,
            first: rng.range(1, 4),
        });
        let when = *rng.pick(&[
            None,
            Some("step_preparing"),
            Some("step_detached"),
            Some("step_connecting"),
        ]);
        vec![Fault {
            when,
            ..Fault::new(at_ms + CREATED_MS, 0, what)
        }]
    });
}

fn change_or_fault(rng: &mut Rng, name: Name, nodes: u64) -> What {
    let copies = *rng.pick(&[1, 3, 3, 3, 3, 3, 5]);
    let first = rng.range(0, nodes);
    let target = target(rng, nodes);
    What::of_workload(match rng.weighted(&[12, 16, 3, 1, 1, 2, 6, 3, 2, 2, 6]) {
        0 => StreamFault::Create {
            name,
            copies,
            first,
        },
        1 => StreamFault::Move {
            name,
            copies,
            first,
        },
        2 => StreamFault::Delete(name),
        3 => StreamFault::Quota(name),
        4 => StreamFault::Drain(Target::Node(1)),
        5 => StreamFault::Partition,
        6 => StreamFault::LoseCopy(target),
        7 => StreamFault::CorruptCopy(target),
        8 => return What::Hardware(Hardware::StuckDisk { target }),
        9 => {
            return What::Hardware(Hardware::BadReads {
                target,
                how: BadReads::Failing,
            });
        }
        _ => return What::Purge { keep: rng.below(2) },
    })
}

fn add_machine_faults(schedule: &mut Schedule, rng: &mut Rng) {
    OPEN_FAULT_PPM.set(&mut schedule.settings, *rng.pick(&[0, 0, 0, 200_000]));
    let own = WORKLOAD
        .probes
        .iter()
        .filter(|(_, rate)| *rate == Rate::Step)
        .map(|(name, _)| *name);
    let steps = Vec::from_iter(own.chain([
        "joint_entered",
        "leader_elected",
        "member_added",
        "member_removed",
    ]));
    for _ in 0..rng.range(0, 8) {
        let crash = What::Crash {
            target: Target::Involved,
            moment: Moment::Now,
            index: *rng.pick(&[IndexLoss::AllKept, IndexLoss::Suffix]),
        };
        let fault = Fault::new(
            rng.range(2_000, 12_000),
            *rng.pick(&[20, 20, 200, 800, 5_000]),
            crash,
        );
        schedule.faults.push(fault.when(rng.pick::<&str>(&steps)));
    }
    // A copy that was added later is rebuilt in another way than a founder's.
    if rng.chance(300_000) {
        let (name, first) = (Name::A, rng.range(1, schedule.nodes));
        let moved = StreamFault::Move {
            name,
            copies: 3,
            first,
        };
        schedule
            .faults
            .push(Fault::new(CREATED_MS, 0, What::of_workload(moved)));
        for at_ms in [9_000, 11_000, 13_000] {
            let lost = What::of_workload(StreamFault::LoseCopy(Target::Node(first)));
            schedule.faults.push(Fault {
                stream: Some(1),
                ..Fault::new(at_ms, 200, lost)
            });
        }
    }
    let number = rng.range(1, schedule.nodes);
    let target = Target::Node(number);
    let at_ms = rng.range(5_000, 9_000);
    match rng.below(8) {
        0 | 1 => schedule.faults.push(Fault::new(
            at_ms,
            500,
            What::Hardware(Hardware::Wipe { target }),
        )),
        2 | 3 => {
            let changes = MemberChanges(vec![(Change::Remove, target)]);
            if rng.chance(400_000) {
                // The node has the only copy of a stream that is moving away.
                for (at_ms, copies) in [(at_ms - 2_000, 1), (at_ms + 1_500, 3)] {
                    let first = if copies == 1 { number } else { number + 1 };
                    let moved = StreamFault::Move {
                        name: Name::A,
                        copies,
                        first,
                    };
                    schedule
                        .faults
                        .push(Fault::new(at_ms, 0, What::of_workload(moved)));
                }
            }
            schedule.faults.push(Fault::new(
                at_ms,
                rng.range(1, 12_000),
                What::Isolate {
                    target,
                    sides: Sides::Both,
                },
            ));
            schedule
                .faults
                .push(Fault::new(at_ms + 4_500, 0, What::Members { changes }));
        }
        _ => {}
    }
    for fault in basic_faults(rng.draw(), schedule.nodes, &schedule.settings)
        .into_iter()
        .take(rng.below(4) as usize)
    {
        schedule.faults.push(Fault {
            stream: Some(rng.range(1, 2)),
            ..fault
        });
    }
}
