//! Generates focused schedules. Each profile repeats the operations of one area against a quiet
//! background, so that they meet each other and the timeouts that a mixed schedule cuts short.

use kingbus_base::buffers::CHUNK_BYTES_MAX;
use kingbus_binlog::event::{CHECKSUM_LEN, HEADER_LEN};
use kingbus_protocol::packet::PACKET_BYTES_MAX;
use kingbus_source::WHOLE_EVENT_BYTES_MAX;

use super::{SOURCE_CUT, archiver, disk, members, misbehavior, target, upstream};
use crate::engine::Channel;
use crate::rng::Rng;
use crate::schedule::{
    BadReads, CorruptionKind, Fault, Hardware, IndexLoss, Misbehavior, Moment, Profile, Schedule,
    Sides, Structure, Target, Upstream, What,
};

/// The profiles, each with its percentage of the seeds. The other seeds get mixed schedules.
const PROFILES: [(Profile, u64); 13] = [
    (retention, 7),
    (membership, 5),
    (source_history, 6),
    (hidden_rewrite, 2),
    (readers, 4),
    (elections, 3),
    (repair, 3),
    (long_outage, 1),
    (rivals, 2),
    (archive, 6),
    (boundaries, 2),
    (last_copy, 1),
    (snapshots, 2),
];

/// Outlasts the longest timeout, which is ten minutes.
const LONG_OUTAGE_MS: u64 = 620_000;

impl Schedule {
    /// Returns the focused schedule of a seed, if it has one.
    pub(super) fn focused(seed: u64) -> Option<Schedule> {
        let rng = &mut Rng::new(seed, "profile", 0);
        let others = crate::workloads::ALL
            .iter()
            .filter_map(|workload| workload.profile);
        let profiles = Vec::from_iter(PROFILES.into_iter().chain(others));
        let mut weights = Vec::from_iter(profiles.iter().map(|(_, percent)| *percent));
        weights.push(100 - weights.iter().sum::<u64>());
        let (profile, _) = profiles.get(rng.weighted(&weights))?;
        let mut schedule = base(seed, rng);
        profile(&mut schedule, rng);
        if rng.chance(400_000) {
            let background = super::basic_faults(seed, schedule.nodes, &schedule.settings);
            schedule.faults.extend(background.into_iter().take(3));
        }
        schedule.faults.sort_by_key(|fault| fault.at_ms);

        Some(schedule)
    }

    /// Adds the faults that `draw` returns for a point in time, about every `mean_ms`.
    pub fn repeat(
        &mut self,
        rng: &mut Rng,
        mean_ms: u64,
        draw: impl Fn(&mut Rng, u64) -> Vec<Fault>,
    ) {
        let mut at_ms = rng.range(1_500, 3_000);
        while at_ms < self.settings.faults_ms {
            self.faults.extend(draw(rng, at_ms));
            at_ms += rng.range(1, 2 * mean_ms);
        }
    }
}

/// Returns a schedule without faults, with a light load and usually with a reliable network.
fn base(seed: u64, rng: &mut Rng) -> Schedule {
    let mut settings = super::settings(&mut Rng::new(seed, "settings", 0));
    disk::settings(seed, &mut settings);
    misbehavior::settings(seed, &mut settings);
    upstream::settings(rng, &mut settings);
    settings.faults_ms = rng.range(10_000, 20_000);
    settings.commit_us = *rng.pick(&[30_000, 80_000, 250_000]);
    settings.transaction_bytes_max = settings.transaction_bytes_max.min(2_000);
    settings.huge_ppm = 0;
    if rng.chance(800_000) {
        (settings.loss_ppm, settings.slow_ppm) = (0, 0);
        settings.read_us_max = settings.read_us_max.min(20_000);
    }
    Schedule {
        seed,
        nodes: *rng.pick(&[3, 3, 3, 3, 1, 2, 5]),
        settings,
        ..Schedule::default()
    }
}

fn crash(target: Target, moment: Moment) -> What {
    let index = IndexLoss::Suffix;
    What::Crash {
        target,
        moment,
        index,
    }
}

fn purge(rng: &mut Rng, at_ms: u64) -> Fault {
    Fault::new(at_ms, 0, What::Purge { keep: rng.below(3) })
}

/// Ends the leader's term in one of the ways that it can end.
pub(crate) fn leader_change(rng: &mut Rng, at_ms: u64) -> Fault {
    let (target, sides) = (
        Target::Leader,
        *rng.pick(&[Sides::Both, Sides::In, Sides::Out]),
    );
    let what = match rng.below(6) {
        0 | 1 => What::TransferLeadership,
        2 => crash(target, Moment::Now),
        3 => crash(target, Moment::Syncing),
        4 => What::Pause { target },
        _ => What::Isolate { target, sides },
    };
    Fault::new(at_ms, rng.range(50, 2_500), what)
}

/// Every limit and every kind of pin, while the leader and the source change.
fn retention(schedule: &mut Schedule, rng: &mut Rng) {
    let (settings, nodes) = (&mut schedule.settings, schedule.nodes);
    settings.rotate_ppm = *rng.pick(&[100_000, 300_000]);
    settings.segment_bytes = 8 << 10;
    settings.silence_ms_max = 20_000;
    settings.admin = u64::from(rng.chance(600_000));
    settings.requires_archive = settings.admin * u64::from(rng.chance(300_000));
    settings.retain_slack_bytes = *rng.pick(&[0, 32 << 10, 1 << 40]);
    match rng.below(6) {
        0 | 1 => settings.retain_bytes = *rng.pick(&[4 << 10, 32 << 10]),
        2 | 3 => {
            settings.retain_s = rng.range(1, 8);
            settings.grace_s = *rng.pick(&[0, 2, 3_600]);
            settings.wrong_clock = rng.below(4);
        }
        4 => settings.retain_free_bytes = 1 << 20,
        _ => {}
    }
    if rng.chance(400_000) {
        // The replica stalls once it has used up its credit.
        let (at_ms, by_ms) = (rng.range(2_000, 6_000), 12_000);
        let (replica, bytes) = (rng.range(1, settings.replicas), 2_200_000);
        schedule.faults.extend([
            Fault::new(at_ms, by_ms, What::ReplicaSlow { replica, by_ms }),
            Fault::new(at_ms + 1, 0, What::Transaction { bytes }),
            Fault::new(at_ms + 2, 0, What::Transaction { bytes }),
        ]);
    }
    let purges = rng.range(0, 6);
    schedule.repeat(rng, 1_000, |rng, at_ms| {
        let stuck = What::Hardware(Hardware::StuckDisk {
            target: Target::Follower,
        });
        match rng.weighted(&[purges, 2, 1, 1, 1, 1, 1, 1, 3]) {
            0 => vec![purge(rng, at_ms)],
            1 => vec![leader_change(rng, at_ms)],
            2 => vec![Fault::new(at_ms, rng.range(2_000, 6_000), stuck)],
            3 => vec![misbehavior::low_disk(rng, at_ms, nodes)],
            4 => upstream::promoted(rng, at_ms, 0),
            5 => missed_purge(Target::Node(rng.range(1, nodes)), at_ms),
            // The follower cannot answer the new leader, which must still keep what it needs.
            7 => vec![
                Fault::new(at_ms, 6_000, stuck),
                Fault::new(at_ms + 2_000, 0, What::TransferLeadership),
                Fault::new(at_ms + 2_500, 0, What::Rotate),
                purge(rng, at_ms + 3_000),
            ],
            6 => vec![Fault::new(
                at_ms,
                1_500,
                What::Hardware(Hardware::BadReads {
                    target: Target::Leader,
                    how: BadReads::Misdirected,
                }),
            )],
            _ => vec![Fault::new(at_ms, 0, What::Rotate)],
        }
    });
}

/// A node is down during a purge, and crashes again while it installs the snapshot.
fn missed_purge(target: Target, at_ms: u64) -> Vec<Fault> {
    vec![
        Fault::new(at_ms, 5_000, crash(target, Moment::Now)),
        Fault::new(at_ms + 4_000, 0, What::Rotate),
        Fault::new(at_ms + 4_600, 0, What::Purge { keep: 0 }),
        Fault::new(at_ms + 5_001, 200, crash(target, Moment::Syncing)),
    ]
}

/// One membership change after another, while some nodes lag or have been down for a while.
fn membership(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &mut schedule.settings;
    settings.spares = rng.range(1, 2);
    settings.stops_nodes = u64::from(rng.chance(700_000));
    settings.learner_kib_s = *rng.pick(&[64, 100 << 10]);
    settings.recent_rows_max = 4_096;
    settings.segment_bytes = 16 << 10;
    schedule.nodes += settings.spares;
    let (settings, nodes) = (settings.clone(), schedule.nodes);
    schedule.repeat(rng, 1_500, |rng, at_ms| {
        let target = target(rng, nodes);
        let stuck = What::Hardware(Hardware::StuckDisk { target });
        match rng.weighted(&[8, 2, 1, 1, 1]) {
            0 => members::story(rng, at_ms, nodes, &settings),
            1 => vec![leader_change(rng, at_ms)],
            2 => vec![Fault::new(at_ms, 12_000, crash(target, Moment::Now))],
            3 => vec![Fault::new(at_ms, 4_000, stuck)],
            _ => vec![purge(rng, at_ms)],
        }
    });
}

/// A source that is replaced, rewritten and purged several times, and that misbehaves in between.
fn source_history(schedule: &mut Schedule, rng: &mut Rng) {
    schedule.settings.rotate_ppm = *rng.pick(&[0, 30_000, 200_000]);
    let replicas = schedule.settings.replicas;
    // Most kinds are left out, because the first one that loses transactions ends replication.
    let weights: Vec<u64> = (0..upstream::KINDS + 5)
        .map(|_| rng.range(1, 5) * u64::from(rng.chance(400_000)))
        .collect();
    schedule.repeat(rng, 1_800, |rng, at_ms| {
        let kind = rng.weighted(&weights);
        let (gtids, bytes) = (rng.range(1, 30), rng.range(1_100_000, 1_300_000));
        match kind.checked_sub(upstream::KINDS) {
            None => upstream::upstream_event(rng, kind, at_ms, replicas),
            Some(0) => misbehavior::of_the_source(rng, at_ms),
            Some(1) => upstream::rewrite(rng, at_ms),
            Some(2) => vec![Fault::new(
                at_ms,
                0,
                What::Upstream(Upstream::SetPurged { gtids }),
            )],
            Some(3) => vec![leader_change(rng, at_ms)],
            Some(_) => vec![
                Fault::new(at_ms, 0, What::Transaction { bytes }),
                Fault::new(at_ms + rng.range(1, 200), 300, What::SourceCrash),
            ],
        }
    });
}

/// While the nodes are down, the source loses binlog and writes other transactions in its place. Before
/// that, it garbles long events.
fn hidden_rewrite(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &mut schedule.settings;
    settings.clients = 0;
    settings.rotate_ppm = 0;
    settings.tagged_ppm = 0;
    settings.commit_us = 50_000;
    settings.uniform = rng.below(2);
    settings.event_bytes_max = 1 << 30;
    settings.faults_ms = 8_000;
    let loss = *rng.pick(&[
        Upstream::LoseFile,
        Upstream::LoseFile,
        Upstream::LoseTail { transactions: 1 },
        Upstream::Reset,
    ]);
    schedule.faults.extend([
        Fault::new(2_000, 1_500, What::Misbehavior(Misbehavior::Garble)),
        Fault::new(3_000, 0, What::Transaction { bytes: 1_200_000 }),
        Fault::new(
            4_500,
            1,
            rng.pick(&[What::Rotate, What::SourceCrash]).clone(),
        ),
        Fault::new(
            5_500,
            rng.range(1, 2_500),
            What::CrashAll {
                index: IndexLoss::Kept,
            },
        ),
        Fault::new(5_501, 1, What::Upstream(loss)),
    ]);
    if rng.chance(400_000) {
        schedule.settings.faults_ms = 12_000;
        schedule.faults.push(Fault::new(10_000, 0, What::SetSource));
    } else if rng.chance(500_000) {
        // Without commit timestamps, only the content of the last transaction differs.
        crate::workloads::mariadb::DOMAINS.set(&mut schedule.settings, 1);
    }
}

/// Every kind of reader, reconnecting all the time.
fn readers(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &mut schedule.settings;
    (settings.varied_dumps, settings.consumer, settings.dba) = (1, 1, 1);
    settings.replicas = 3;
    settings.rotate_ppm = *rng.pick(&[3_000, 100_000]);
    settings.commit_us = 20_000;
    settings.faults_ms = 10_000;
    schedule.repeat(rng, 150, |rng, at_ms| {
        let (replica, moment) = (rng.range(1, 3), *rng.pick(&[Moment::Now, Moment::Inside]));
        let what = match rng.weighted(&[60, 8, 4, 4, 4, 1, 2, 2, 1]) {
            0 => What::ReplicaCut { replica, moment },
            1 => What::ReplicaHole { replica },
            2 => What::ReplicaFresh { replica },
            3 => What::ReplicaLost { replica },
            4 => SOURCE_CUT,
            5 => What::Transaction { bytes: 1_200_000 },
            6 => return vec![purge(rng, at_ms)],
            7 => return vec![leader_change(rng, at_ms)],
            _ => return upstream::promoted(rng, at_ms, 0),
        };
        vec![Fault::new(at_ms, 0, what)]
    });
}

/// One election after another, on slow disks, under admin requests.
fn elections(schedule: &mut Schedule, rng: &mut Rng) {
    let nodes = schedule.nodes.max(3);
    let settings = &mut schedule.settings;
    settings.admin = rng.below(2);
    settings.serves_alone = u64::from(rng.chance(300_000));
    if rng.chance(150_000) {
        // The leader measures its distance to the source once a minute.
        (settings.near, settings.heal_ms_max) = (rng.range(1, nodes), 150_000);
        (settings.client_us_max, settings.slow_ppm, settings.loss_ppm) = (200, 0, 0);
    }
    schedule.nodes = nodes;
    schedule.repeat(rng, 800, |rng, at_ms| {
        let (target, by_ms) = (target(rng, nodes), rng.range(20, 400));
        vec![match rng.below(4) {
            0 => Fault::new(at_ms, 3_000, What::SlowDisk { target, by_ms }),
            _ => leader_change(rng, at_ms),
        }]
    });
}

/// Corruption on all nodes, while purges, restarts and old readers interfere with its repair.
fn repair(schedule: &mut Schedule, rng: &mut Rng) {
    let nodes = schedule.nodes;
    let settings = &mut schedule.settings;
    (settings.scrub_s, settings.hot_bytes) = (2, 0);
    (settings.segment_bytes, settings.rotate_ppm) = (16 << 10, 50_000);
    schedule.repeat(rng, 600, |rng, at_ms| {
        let target = Target::Node(rng.range(1, nodes));
        let what = match rng.weighted(&[6, 1, 1, 1]) {
            0 => What::Hardware(Hardware::Rot {
                target,
                structure: *rng.pick(&Structure::ALL),
                harm: *rng.pick(&CorruptionKind::ALL),
            }),
            1 => What::ReplicaFresh { replica: 1 },
            2 => return vec![purge(rng, at_ms)],
            _ => return vec![Fault::new(at_ms, 500, crash(target, Moment::Now))],
        };
        vec![Fault::new(at_ms, 0, what)]
    });
}

/// The same records are corrupt on all nodes but one, which is unavailable for many repair attempts.
fn last_copy(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &mut schedule.settings;
    // In a short log, random corruption hits the same records.
    (settings.scrub_s, settings.hot_bytes, settings.commit_us) = (2, 0, 2_000_000);
    settings.faults_ms = 50_000;
    schedule.nodes = schedule.nodes.max(3);
    let (holder, sides) = (rng.range(1, schedule.nodes), Sides::Both);
    let target = Target::Node(holder);
    let away = [
        crash(target, Moment::Now),
        What::Pause { target },
        What::Isolate { target, sides },
    ];
    let away = Fault::new(3_000, rng.range(10_000, 45_000), rng.pick(&away).clone());
    let reader = Fault::new(
        rng.range(4_000, 45_000),
        0,
        What::ReplicaFresh { replica: 1 },
    );
    schedule.faults.extend([away, reader]);
    // Occasionally, no copy is left at all.
    let spared = rng.chance(850_000).then_some(holder);
    for node in (1..=schedule.nodes).filter(|node| Some(*node) != spared) {
        for _ in 0..rng.range(2, 8) {
            let rot = Hardware::Rot {
                target: Target::Node(node),
                structure: Structure::EntryBody,
                harm: *rng.pick(&CorruptionKind::ALL),
            };
            schedule
                .faults
                .push(Fault::new(2_900, 0, What::Hardware(rot)));
        }
    }
}

/// A node misses a purge, and then crashes repeatedly while it installs the snapshot on a slow disk.
fn snapshots(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &mut schedule.settings;
    (settings.sync_us_min, settings.sync_us_max) = (20_000, 60_000);
    (settings.segment_bytes, settings.faults_ms) = (16 << 10, 10_000);
    schedule.nodes = schedule.nodes.max(3);
    let target = Target::Node(rng.range(1, schedule.nodes));
    schedule.faults.extend(missed_purge(target, 2_000));
    let mut at_ms = 7_200;
    while at_ms < schedule.settings.faults_ms {
        at_ms += rng.range(120, 320);
        let what = crash(target, Moment::Now);
        schedule.faults.push(Fault::new(at_ms, 20, what));
    }
}

/// Uploads, verifications, purges and dumps from the archive, while the object store loses objects.
fn archive(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &mut schedule.settings;
    archiver::enable(rng, settings);
    settings.gap_ppm = 0;
    settings.wrong_clock = rng.below(12);
    settings.requires_archive = rng.below(2);
    // Commit times are then out of order.
    settings.overtake_ppm = 300_000 * rng.below(2);
    settings.archive_fault_ppm = *rng.pick(&[0, 10_000, 30_000, 30_000]);
    (settings.segment_bytes, settings.rotate_ppm) = (16 << 10, 50_000);
    settings.retain_bytes = *rng.pick(&[0, 0, 64 << 10]);
    if rng.chance(200_000) {
        // Replication first starts during a round.
        settings.begin_now = 1;
        let hold = |channel| What::Hold {
            channel,
            target: Target::Involved,
        };
        schedule.faults.extend([
            Fault::new(0, 4_000, hold(Channel::FromSource)).when("leader_elected"),
            Fault::new(1_500, 5_000, hold(Channel::FromService)).when("archive_listed"),
        ]);
    }
    schedule.repeat(rng, 600, |rng, at_ms| {
        match rng.weighted(&[4, 1, 1, 1, 1, 12]) {
            0 => vec![purge(rng, at_ms)],
            1 => vec![leader_change(rng, at_ms)],
            2 => upstream::promoted(rng, at_ms, 0),
            3 => vec![Fault::new(
                at_ms,
                0,
                What::Upstream(Upstream::SetPurged { gtids: 3 }),
            )],
            4 => {
                let hold = What::Hold {
                    channel: *rng.pick(&[Channel::ToService, Channel::FromService]),
                    target: Target::Leader,
                };
                let step = *rng.pick(&[
                    "archive_listed",
                    "archive_part_added",
                    "archive_verification_asked",
                ]);
                let other = if rng.chance(500_000) {
                    leader_change(rng, at_ms)
                } else {
                    purge(rng, at_ms)
                };
                vec![
                    Fault::new(at_ms, rng.range(500, 12_000), hold).when(step),
                    other.when(step),
                ]
            }
            _ => vec![Fault::new(at_ms, 0, What::Rotate)],
        }
    });
}

/// Sizes that chance never produces: equal transactions, and events at the limits of buffers and packets.
fn boundaries(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &mut schedule.settings;
    (settings.wire, settings.uniform, settings.varied_dumps) = (1, 1, 1);
    (settings.faults_ms, settings.event_bytes_max) = (6_000, 1 << 30);
    settings.rotate_ppm = *rng.pick(&[200_000, 1_000_000]);
    let limits = [
        1 << 16,
        WHOLE_EVENT_BYTES_MAX,
        CHUNK_BYTES_MAX,
        PACKET_BYTES_MAX,
    ];
    let limit = limits[rng.weighted(&[2, 2, 2, 1])];
    // A packet has one byte before the event, or three with semi-sync.
    let mut lens = vec![limit - 3, limit - 1];
    match limit {
        PACKET_BYTES_MAX => (schedule.nodes, settings.consumer) = (1, 0),
        _ => lens.extend([limit, limit + 1]),
    }
    for len in lens {
        let bytes = (len - HEADER_LEN - CHECKSUM_LEN) as u64;
        schedule.faults.push(Fault::new(
            rng.range(2_000, 6_000),
            0,
            What::Transaction { bytes },
        ));
    }
    schedule.repeat(rng, 1_000, |rng, at_ms| {
        let (replica, moment) = (1, Moment::Now);
        let cuts = [SOURCE_CUT, What::ReplicaCut { replica, moment }];
        vec![Fault::new(at_ms, 0, rng.pick(&cuts).clone())]
    });
}

/// Other clusters with the same server UUID, while leaders come and go and leases expire.
fn rivals(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &mut schedule.settings;
    (settings.lease, settings.faults_ms, settings.commit_us) = (1, 40_000, 400_000);
    let target = Target::Leader;
    schedule.repeat(rng, 3_000, |rng, at_ms| {
        let is_stray = rng.chance(300_000);
        let rival = What::Misbehavior(Misbehavior::Rival { is_stray });
        let for_ms = rng.range(1_000, 12_000);
        match rng.weighted(&[6, 3, 1, 1, 1]) {
            0 => vec![Fault::new(at_ms, rng.range(1_000, 30_000), rival)],
            1 => vec![leader_change(rng, at_ms)],
            2 => vec![Fault::new(at_ms, for_ms, What::Pause { target })],
            3 => vec![Fault::new(at_ms, for_ms, What::SourceWall { target })],
            _ => misbehavior::of_the_source(rng, at_ms),
        }
    });
}

/// One fault that lasts for half a minute, or until every timeout and backoff has reached its limit.
fn long_outage(schedule: &mut Schedule, rng: &mut Rng) {
    schedule.nodes = 3;
    let for_ms = *rng.pick(&[30_000, 30_000, LONG_OUTAGE_MS]);
    let settings = &mut schedule.settings;
    (settings.faults_ms, settings.heal_ms_max) = (for_ms + 4_000, 400_000);
    (settings.commit_us, settings.admin, settings.dba) = (for_ms * 10, 0, 0);
    let (target, sides) = (target(rng, 3), Sides::Both);
    let stuck = What::Hardware(Hardware::StuckDisk { target });
    let faults = match rng.below(9) {
        0 => vec![crash(target, Moment::Now)],
        1 => vec![What::Isolate { target, sides }],
        2 => vec![
            crash(Target::Node(1), Moment::Now),
            crash(Target::Node(2), Moment::Now),
        ],
        3 => vec![What::SourceCrash],
        4 => vec![What::Misbehavior(Misbehavior::RefuseLogins), SOURCE_CUT],
        5 => vec![What::FullDisk { target }],
        _ => vec![stuck],
    };
    let lasting = |what| Fault::new(3_000, for_ms, what);
    schedule.faults.extend(faults.into_iter().map(lasting));
}
