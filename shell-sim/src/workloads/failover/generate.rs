//! Generates schedules in which the source is replaced up to three times, while other faults interfere.
//!
//! A list of choices is separated by commas, and `+` joins what happens together. `N` stands for a random
//! server, and `M` for a random node.

use super::*;
use crate::oracles::failover::NOTICE_MS;
use crate::rng::Rng;
use crate::schedule::{Fault, Hardware, Schedule, Settings, Syntax, What};
use crate::workloads::mariadb::DOMAINS;

/// The cluster is configured and has observed every server by this time.
const FIRST_FAULT_MS: u64 = 4_000;

const VERSIONS: &str = "5.7, 8.0, 8.4, 9.7";
const QUIRKS: &str = "direct, direct, direct + slow, acknowledges, acknowledges + slow, verifies-source, \
    foreign-channel, stopped, no-channel, slow, semi-sync-enabled, two-acknowledgements, stale-plugin, \
    filtered, delayed, unprivileged, no-plugin, refuses-dumps, same-server-id, hanging, read-locked, \
    backup-locked, direct + delayed, direct + unprivileged, direct + unprivileged";

const SWITCHOVERS: &str = "mysql primary switchover attach 1, mysql db N switchover attach 1, \
    mysql db N switchover attach 0";
const OUTAGES: &str = "mysql primary kill, mysql primary kill, mysql primary power-off, \
    mysql primary freeze, mysql primary partition from nodes, mysql primary partition from all";

/// These keep the cluster from storing what the source commits.
const IMPAIRMENTS: &str = "mysql primary fill-slots, mysql primary change-password, \
    mysql primary stall-dump, mysql primary stall-dump + mysql primary reset-connections";

/// These are under way when the source fails or the switchover is requested.
const PRELUDES: &str = "mysql primary fill-unreserved-slots, mysql primary long-write, \
    mysql primary long-write, mysql primary idle-transaction, mysql db N errant-write, mysql db N conflict, \
    mysql db N kill, mysql primary partition from leader, crash-all index all-kept, isolate leader both, \
    pause node 1 + pause node 2 + pause node 3";
const SESSIONS: &str =
    "mysql primary xa, mysql primary idle-administrator, mysql primary administrator-write";

const NODE_FAULTS: &str = "crash leader now index all-kept, crash leader syncing index suffix, \
    crash follower now index kept + crash node M now index kept, crash-all index all-kept, pause leader, \
    pause leader, isolate leader both, hand-over, hand-over";
const HOLDS: &str = "hold to-source involved, hold from-source involved, hold to-service involved, \
    hold from-service involved, hold peer involved, hold sync involved, hold to-reader node M";
const MISHAPS: &str = "kill, kill, power-off, freeze, partition from leader, partition from followers, \
    partition from nodes, reset-connections, reset-connections, fill-slots, change-password, revoke, \
    long-write, stall-dump, read-lock, backup-lock";

const ROLE_CHANGES: &str = "mysql db N dba promotes + mysql db 3 dba promotes, \
    mysql db N dba promotes + mysql db 2 dba promotes, mysql db N dba sets-writable, \
    mysql primary dba sets-read-only, mysql primary dba sets-read-only + mysql primary switchover attach 1";

/// The settings that are taken over from a mixed schedule.
const MIXED_SETTINGS: &str = "learners spares segment_bytes checkpoint_bytes recent_rows_max loss_ppm \
    duplicate_ppm reorder_ppm survive_ppm hot_bytes scrub_s archive archiver_ms archive_fault_ppm \
    requires_archive retain_bytes retain_slack_bytes retain_s consumer dba varied_dumps";

struct Generator<'a> {
    schedule: &'a mut Schedule,
    rng: &'a mut Rng,
    now_ms: u64,
    is_mixed: bool,
}

pub(super) fn profile(schedule: &mut Schedule, rng: &mut Rng) {
    schedule.nodes = *rng.pick(&[1, 3, 3, 3, 3]);
    schedule.settings = settings(rng);
    let episodes = rng.range(1, 3);
    let mut generator = Generator {
        is_mixed: rng.chance(400_000),
        schedule,
        rng,
        now_ms: 0,
    };
    generator.add_servers();
    generator.now_ms = FIRST_FAULT_MS;
    if generator.schedule.settings.ack_timeout_ms > 0
        && !generator.is_mixed
        && generator.rng.chance(500_000)
    {
        generator.add(None, "mysql db 1 shortens-timeout", &[0]);
        generator.now_ms += NOTICE_MS;
    }
    for episode in 1..=episodes {
        generator.add_episode(episode == episodes);
    }
    // A former source may forget its fence.
    if generator.rng.chance(200_000) {
        generator.add(None, "mysql db 1 kill", &[500]);
    }
    if generator.rng.chance(30_000) {
        generator.add(None, "mysql primary fill-disk", &[55_000]);
    }
    if generator.is_mixed {
        mix(schedule, rng);
    } else if rng.chance(130_000) {
        crate::workloads::streams::run_in_a_moving_stream(schedule, rng);
    }
    add_people(schedule);
    add_lockouts(schedule);
    add_maintenance(schedule);
    stretch_a_fault(schedule);
    add_dba(schedule);
    let rng = &mut Rng::new(schedule.seed, "policy", 0);
    let settings = &mut schedule.settings;
    // With a hook there is always a fence, so a failover must not need the consent to data loss.
    let requires_fence = rng.chance(300_000) || FENCE_HOOK.get(settings) > 0;
    REQUIRES_FENCE.set(settings, u64::from(requires_fence));
    let is_plain_mysql = GROUP.get(settings) == 0 && DOMAINS.get(settings) == 0;
    EVENTS.set(settings, u64::from(rng.chance(300_000) && is_plain_mysql));
}

/// Adds work on a candidate, and a recovery.
fn add_maintenance(schedule: &mut Schedule) {
    let rng = &mut Rng::new(schedule.seed, "maintenance", 0);
    let end_ms = schedule.settings.faults_ms;
    let mut generator = Generator {
        now_ms: rng.range(FIRST_FAULT_MS, end_ms),
        schedule,
        rng,
        is_mixed: false,
    };
    if generator.rng.chance(100_000) {
        generator.add(None, "mysql db N maintenance", &[2_500, 13_000]);
    }
    if generator.rng.chance(50_000) {
        generator.add(None, "recover node M", &[0]);
    }
    if generator.rng.chance(150_000) {
        generator.now_ms = FIRST_FAULT_MS;
        let steps = "step_preparing, step_fencing, step_detached, step_connecting, change_started";
        let step = choose(generator.rng, steps);
        let list =
            "mysql involved maintenance, mysql involved maintenance, mysql primary maintenance";
        generator.add(Some(step), list, &[300, 7_000]);
    }
    if generator.rng.chance(80_000) {
        generator.now_ms = generator.schedule.settings.faults_ms + NOTICE_MS;
        let list = "mysql db 2 drop-table, mysql db 2 drop-table + mysql db 3 drop-table";
        let for_ms = generator.add(None, list, &[8_000, 8_000, 55_000]);
        generator.now_ms += for_ms.saturating_sub(14_000).max(500);
        if generator.rng.chance(500_000) {
            generator.now_ms += generator.add(None, NODE_FAULTS, &[300, 2_500]);
        }
        let list =
            "mysql db 2 switchover attach 1, mysql primary switchover attach 1, mysql primary kill";
        generator.add(None, list, &[9_000]);
    }
}

/// Lets a fault outlast the timers of 30 s or those of a minute.
fn stretch_a_fault(schedule: &mut Schedule) {
    let rng = &mut Rng::new(schedule.seed, "long fault", 0);
    let mut lasting = Vec::from_iter(schedule.faults.iter_mut().filter(|fault| fault.for_ms > 0));
    if lasting.is_empty() || !rng.chance(80_000) {
        return;
    }
    let fault = lasting.swap_remove(rng.below(lasting.len() as u64) as usize);
    fault.for_ms = *rng.pick(&[35_000, 75_000]);
    let settings = &mut schedule.settings;
    settings.faults_ms = settings.faults_ms.max(fault.at_ms + fault.for_ms + 2_000);
}

/// Adds changes that kingbus is not told of. Roles change last, when the servers are steady.
fn add_dba(schedule: &mut Schedule) {
    let rng = &mut Rng::new(schedule.seed, "dba", 0);
    let end_ms = schedule.settings.faults_ms;
    let now_ms = rng.range(FIRST_FAULT_MS, end_ms);
    let mut generator = Generator {
        schedule,
        rng,
        now_ms,
        is_mixed: false,
    };
    if generator.rng.chance(100_000) {
        generator.add(
            None,
            "mysql db N dba stops-replica, mysql db N dba resets-replica",
            &[2_500, 7_000],
        );
    }
    if generator.rng.chance(100_000) {
        generator.now_ms = FIRST_FAULT_MS;
        let step = choose(generator.rng, "step_preparing, step_fencing, step_detached");
        let list = "mysql involved dba stops-replica, mysql involved dba resets-replica";
        generator.add(Some(step), list, &[300, 7_000]);
    }
    if generator.rng.chance(200_000) {
        generator.now_ms = generator.schedule.settings.faults_ms + NOTICE_MS;
        generator.add(None, ROLE_CHANGES, &[4_000]);
        generator.now_ms += generator.rng.range(1, 3_000);
        generator.add(None, NODE_FAULTS, &[300, 2_500]);
    }
}

/// Adds spare connections, and what makes a leader need them.
fn add_lockouts(schedule: &mut Schedule) {
    let rng = &mut Rng::new(schedule.seed, "failover lockouts", 0);
    if semi_sync_variables(&schedule.settings).is_empty() || !rng.chance(400_000) {
        return;
    }
    let settings = &mut schedule.settings;
    settings.spare_connections = 1;
    let has_crowd = rng.chance(600_000);
    if has_crowd {
        ARRIVAL_MS.set(settings, 100);
        MAX_CONNECTIONS.set(settings, 2 * schedule.nodes + rng.range(8, 10));
    }
    let end_ms = settings.faults_ms;
    let mut generator = Generator {
        schedule,
        rng,
        now_ms: 0,
        is_mixed: false,
    };
    // With CONNECTION_ADMIN, kingbus usually gets the reserved connection.
    if has_crowd && generator.rng.chance(500_000) {
        generator.add(None, "mysql db 1 minimal-grants", &[0]);
    }
    generator.now_ms = generator
        .rng
        .range(FIRST_FAULT_MS, end_ms.min(2 * FIRST_FAULT_MS));
    let list = "crash leader now index all-kept, pause leader, isolate leader both";
    generator.add(None, list, &[2_500, 7_000]);
    if !has_crowd {
        generator.add(None, "mysql primary grant", &[0]);
    }
}

/// Adds clients that cancel, and an operator's mistakes.
fn add_people(schedule: &mut Schedule) {
    let rng = &mut Rng::new(schedule.seed, "people", 0);
    CANCELS.set(&mut schedule.settings, rng.below(2));
    let end_ms = schedule.settings.faults_ms;
    let mut generator = Generator {
        schedule,
        rng,
        now_ms: 0,
        is_mixed: false,
    };
    for (mistake, for_ms) in [("reload", 12_000), ("mistype", 0), ("set-as-source", 0)] {
        if generator.rng.chance(250_000) {
            generator.now_ms = generator.rng.range(FIRST_FAULT_MS, end_ms);
            generator.add(None, &format!("mysql db N {mistake}"), &[for_ms]);
        }
    }
}

fn settings(rng: &mut Rng) -> Settings {
    let mut settings = Settings {
        heal_ms_max: 180_000,
        replicas: rng.below(2),
        clients: *rng.pick(&[0, 8, 8]),
        ack_timeout_ms: *rng.pick(&[0, 0, 0, 2_000]),
        after_commit: rng.chance(150_000).into(),
        ..Settings::default()
    };
    SERVERS.set(&mut settings, rng.range(3, 4));
    let variations = [
        (FAILOVER_MS, 3_000, 300_000),
        (ATTACHES, 1, 600_000),
        (HOOK_FAULT_PPM, 300_000, 300_000),
        (BROKEN_AFTER_HOOK, 1, 30_000),
        (CLIENT_TIMEOUT_MS, 2_000, 500_000),
        (GROUP, 1, 80_000),
        // A group has none of the following.
        (FAILOVER_MS, 0, 100_000),
        (PROMOTE_HOOK, 1, 100_000),
        (FENCE_HOOK, 1, 150_000),
    ];
    for (setting, value, ppm) in variations {
        if GROUP.get(&settings) == 0 && rng.chance(ppm) {
            setting.set(&mut settings, value);
        }
    }
    settings
}

impl Generator<'_> {
    fn add_servers(&mut self) {
        let common = choose(self.rng, VERSIONS);
        let versions = *self.rng.pick(&[common, common, common, common, VERSIONS]);
        let quirk_ppm = *self.rng.pick(&[100_000, 500_000, 800_000]);
        let minimal_ppm = u64::from(self.rng.chance(150_000)) * 1_000_000;
        // The candidate that looks best never catches up, and only those that lag more can take over.
        let has_decoy = self.rng.chance(40_000);
        for number in 1..=SERVERS.get(&self.schedule.settings) {
            let own = match number {
                1 => ("starts-writable", 600_000),
                2 if has_decoy => ("hanging", 1_000_000),
                _ if has_decoy => ("stopped", 1_000_000),
                _ => (QUIRKS, quirk_ppm),
            };
            let mut lists = vec![(versions, 1_000_000), ("minimal-grants", minimal_ppm), own];
            lists.push(("persists-read-only, old-plugin", 500_000));
            lists.retain(|(_, ppm)| self.rng.chance(*ppm));
            for (list, _) in lists {
                for quirk in choose(self.rng, list).split('+') {
                    self.now_ms = if quirk == "hanging" { 3_000 } else { 0 };
                    self.add(None, &format!("mysql db {number} {quirk}"), &[0]);
                }
            }
        }
    }

    /// Adds a reason to replace the source, and faults that interfere.
    fn add_episode(&mut self, is_last: bool) {
        self.now_ms += self.rng.below(1_000);
        let is_impaired = self.rng.chance(180_000);
        if is_impaired || self.rng.chance(300_000) {
            let list = if is_impaired { IMPAIRMENTS } else { PRELUDES };
            let for_ms = self.add(None, list, &[1_500, 7_000, 13_000]);
            self.now_ms += self.rng.range(for_ms / 4, for_ms);
        }
        if is_impaired && self.rng.chance(400_000) {
            self.add(None, NODE_FAULTS, &[2_000, 8_000, 15_000]);
        } else if is_impaired && self.rng.chance(400_000) {
            // The source fails just after the cluster has reconnected.
            self.now_ms += self.add(Some("ingest_began"), OUTAGES, &[9_000]);
        }
        if self.rng.chance(400_000) {
            self.add(None, SESSIONS, &[800, 3_000, 9_000, 25_000]);
        }
        self.now_ms += self.rng.below(600);
        self.add_interference();
        // The last writes reach only the direct replicas, too late for kingbus to notice its lag.
        if self.rng.chance(250_000) {
            self.add(None, "mysql primary stall-dump", &[1_000]);
            self.now_ms += 400;
        }
        self.now_ms += 2_000
            + match self.rng.below(12) {
                0..=4 => self.add(None, SWITCHOVERS, &[2_000]),
                7 => self.add_early_return(),
                5 | 6 if is_last => self.add(None, "mysql primary destroy", &[4_000]),
                _ => self.add(None, OUTAGES, &[1_000, 4_000, 9_000, 14_000, 18_000]),
            };
    }

    /// The old source is back, but hard to fence, before its successor is writable.
    fn add_early_return(&mut self) -> u64 {
        let step = Some("step_connecting");
        let for_ms = self.add(None, "mysql primary partition from all", &[18_000]);
        self.schedule.faults.last_mut().expect("it was added").until = step;
        if self.rng.chance(300_000) {
            self.add(
                Some("step_detached"),
                "mysql primary administrator-write",
                &[0],
            );
        } else {
            self.add(step, "mysql primary fill-slots", &[13_000]);
            self.add(step, "mysql involved freeze", &[7_000]);
        }
        for_ms
    }

    fn add_interference(&mut self) {
        let durations_ms = [300, 2_500, 7_000, 13_000];
        for _ in 0..*self.rng.pick(&[0, 1, 1, 2, 3, 4]) {
            let kinds = "step_, step_, step_, change_, sending_, executed_, executed_";
            let prefix = choose(self.rng, kinds);
            let probes = Vec::from_iter(PROBES.iter().filter(|(name, _)| name.starts_with(prefix)));
            let (probe, _) = self.rng.pick(&probes);
            let server = choose(self.rng, "involved, involved, primary");
            let list = match self.rng.below(8) {
                0..=2 => NODE_FAULTS,
                3 | 4 if self.is_mixed => HOLDS,
                _ => &format!("mysql {server} {}", choose(self.rng, MISHAPS)),
            };
            self.add(Some(probe), list, &durations_ms);
        }
        // The promotion succeeds, but its reply is lost and the server cannot be checked.
        if self.rng.chance(80_000) {
            let list = "mysql involved fill-slots, mysql involved partition from nodes";
            self.add(Some("executed_unfence"), list, &durations_ms[1..]);
        }
        // A fence arrives after its switchover was abandoned, or overtakes the last transactions.
        if self.rng.chance(80_000) {
            let list = "mysql involved partition from leader, \
                mysql involved stall-dump + mysql involved long-write";
            self.add(Some("sending_fence"), list, &[300, 9_000]);
        }
    }

    /// Adds one choice from a list, and returns its duration.
    fn add(&mut self, when: Option<&'static str>, list: &str, durations_ms: &[u64]) -> u64 {
        let settings = &mut self.schedule.settings;
        let for_ms = *self.rng.pick(durations_ms);
        let choice = choose(self.rng, list)
            .replace('N', &self.rng.range(1, SERVERS.get(settings)).to_string())
            .replace('M', &self.rng.range(1, self.schedule.nodes).to_string());
        for text in choice.split('+') {
            let fault = Fault::new(self.now_ms, for_ms, parse(text));
            self.schedule.faults.push(Fault { when, ..fault });
        }
        settings.faults_ms = settings.faults_ms.max(self.now_ms + for_ms + 2_000);
        for_ms
    }
}

fn parse(text: &str) -> What {
    What::parse(&mut text.split_whitespace().peekable()).expect(text)
}

fn choose<'a>(rng: &mut Rng, list: &'a str) -> &'a str {
    rng.pick(&Vec::from_iter(list.split(','))).trim()
}

/// Adds purges, and the members, disks, network and archive of the seed's mixed schedule.
fn mix(schedule: &mut Schedule, rng: &mut Rng) {
    let mixed = Schedule::mixed(schedule.seed, None);
    schedule.nodes = mixed.nodes;
    for name in MIXED_SETTINGS.split_whitespace() {
        schedule.settings.set(name, mixed.settings.value(name));
    }
    if rng.chance(300_000) {
        crate::schedule::generate::archiver::enable(rng, &mut schedule.settings);
    }
    let delay_ms = rng.range(2_000, schedule.settings.faults_ms / 2);
    for mut fault in mixed.faults {
        fault.at_ms += delay_ms;
        match fault.what {
            What::Hardware(Hardware::Wipe { .. }) => {}
            What::Hardware(_) | What::Members { .. } | What::FullDisk { .. } => {
                schedule.faults.push(fault)
            }
            _ => {}
        }
    }
    schedule.repeat(rng, 3_000, |rng, at_ms| {
        let list = "mysql primary rotate, mysql primary rotate, purge keep 0, purge keep 1";
        vec![Fault::new(at_ms, 0, parse(choose(rng, list)))]
    });
}
