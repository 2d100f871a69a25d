//! Generates a plan from a seed.

use kingbus_api::failover::Step;
use kingbus_failover::HookOptions;
use kingbus_failover::mysql::Lock;
use kingbus_log::state::failover_state::Policy;

use super::plan::What::{Destroy, Freeze, Kill, Partition, Switchover};
use super::plan::{Fault, Nodes, Plan, Quirk, Restart, ServerPlan, Trigger, What, Which};
use crate::models::server::{Slots, Version};
use crate::rng::Rng;

/// The cluster is configured and has observed every server by this time.
const FIRST_FAULT_MS: u64 = 4_000;

/// Parts of the statements after which a fault can strike.
const STATEMENTS: [&str; 9] = [
    "GET_LOCK('kingbus_failover",
    "GLOBAL super_read_only = ON",
    "GLOBAL read_only = OFF",
    "GLOBAL read_only = OFF",
    "PERSIST super_read_only",
    "STOP ",
    "CHANGE ",
    "_enabled = ",
    "offline_mode = ON",
];

const STEPS: [Step; 6] = [
    Step::Preparing,
    Step::Fencing,
    Step::Detached,
    Step::Connecting,
    Step::Promoting,
    Step::Finishing,
];

impl Plan {
    pub fn generate(seed: u64) -> Plan {
        let rng = &mut Rng::new(seed, "failover plan", 0);
        let is_group = rng.chance(80_000);
        let versions = &Version::ALL[usize::from(is_group)..];
        let (version, is_mixed) = (*rng.pick(versions), rng.chance(200_000));
        let quirk_ppm = if is_group {
            0
        } else {
            *rng.pick(&[0, 400_000, 800_000])
        };
        let servers = (0..if is_group { 3 } else { rng.range(3, 4) }).map(|number| {
            let version = if is_mixed {
                *rng.pick(versions)
            } else {
                version
            };
            let restart = match rng.below(4) {
                0 | 1 if number == 0 => Restart::Writable,
                2 if version > Version::V5_7 => Restart::Persisted,
                _ => Restart::OptionFile,
            };
            let quirk = if number > 0 && rng.chance(quirk_ppm) {
                quirk(rng)
            } else {
                Quirk::None
            };
            ServerPlan {
                version,
                restart,
                quirk,
            }
        });
        let mut servers: Vec<ServerPlan> = servers.collect();
        // The candidate that looks best never catches up, and only those that lag more can take over.
        let has_decoy = !is_group && rng.chance(40_000);
        for (number, server) in servers.iter_mut().enumerate().skip(1).filter(|_| has_decoy) {
            server.quirk = if number == 1 {
                Quirk::Hanging
            } else {
                Quirk::Stopped
            };
        }
        let is_automatic = is_group || rng.chance(900_000);
        let mut plan = Plan {
            seed,
            nodes: *rng.pick(&[1, 3, 3, 3, 3]),
            servers,
            is_group,
            semi_sync_ms: rng
                .pick(&[
                    None,
                    None,
                    Some(2_000),
                    Some(1 << 31),
                    Some(1 << 31),
                    Some(1 << 31),
                ])
                .filter(|_| !is_group),
            is_after_commit: rng.chance(150_000),
            has_recommended: rng.chance(850_000),
            policy: Policy {
                after_ms: Some(*rng.pick(&[1_000, 1_000, 3_000])).filter(|_| is_automatic),
                promotes: is_automatic,
                attaches: is_automatic && rng.chance(600_000),
            },
            hooks: HookOptions {
                promotes: !is_group && rng.chance(100_000),
                fences: !is_group && rng.chance(150_000),
            },
            hook_trouble_ppm: *rng.pick(&[0, 0, 300_000]),
            is_after_hook_broken: rng.chance(30_000),
            client_timeout_ms: *rng.pick(&[2_000, 600_000]),
            faults: Vec::new(),
            faults_ms: FIRST_FAULT_MS,
        };
        if seed % 10 == 7 {
            plan.add_cascade(rng);
        }
        for left in (0..rng.range(1, 3)).rev() {
            plan.add_episode(rng, left == 0);
        }
        // A fence is sent into a partition, and arrives after its switchover was abandoned.
        if Rng::new(seed, "late fence", 0).chance(60_000) {
            plan.faults.push(Fault {
                at_ms: FIRST_FAULT_MS,
                trigger: Some(Trigger::Sending("GLOBAL super_read_only = ON".to_owned())),
                what: Partition(Nodes::Leader, Which::Involved),
                for_ms: 9_000,
            });
        }
        if !is_group {
            plan.add_habits(&mut Rng::new(seed, "habits", 0));
        }
        if !is_group && Rng::new(seed, "full disk", 0).chance(30_000) {
            plan.faults.push(Fault {
                at_ms: plan.faults_ms,
                trigger: None,
                what: What::FillDisk,
                for_ms: 55_000,
            });
        }
        plan.faults.sort_by_key(|fault| fault.at_ms);
        plan
    }

    /// Adds the settings and sessions of servers that people really run.
    fn add_habits(&mut self, rng: &mut Rng) {
        let lock = |rng: &mut Rng| *rng.pick(&[Lock::Commits, Lock::Backup]);
        for server in self.servers[1..]
            .iter_mut()
            .filter(|one| one.quirk == Quirk::None)
        {
            let quirks = [
                Quirk::Locked(lock(rng)),
                Quirk::SameServerId,
                Quirk::TwoAcknowledgements,
                Quirk::StalePlugin,
                Quirk::VerifiesSource,
            ];
            if rng.chance(200_000) {
                server.quirk = *rng.pick(&quirks);
            }
        }
        let is_episode = |one: &&Fault| {
            matches!(
                one.what,
                Switchover { .. } | Partition(Nodes::All, _) | Freeze(_)
            )
        };
        let episodes = self
            .faults
            .iter()
            .filter(|one| one.trigger.is_none())
            .filter(is_episode);
        for at_ms in episodes.map(|one| one.at_ms).collect::<Vec<_>>() {
            let step = Some(Trigger::Step(*rng.pick(&STEPS)));
            let (trigger, what) = match rng.below(8) {
                // Without these privileges, kingbus can neither see nor stop it.
                0 | 1 if self.has_recommended => (None, What::Xa),
                2 | 3 => (None, What::IdleAdministrator(Which::Primary)),
                4 => (step, What::Backup(Which::Involved, lock(rng))),
                _ => continue,
            };
            self.faults.push(Fault {
                at_ms: at_ms - rng.below(600),
                trigger,
                what,
                for_ms: *rng.pick(&[800, 3_000, 9_000, 25_000]),
            });
        }
    }

    /// Adds a long impairment, during which the source and some nodes fail together, as in one zone.
    fn add_cascade(&mut self, rng: &mut Rng) {
        let (server, start_ms) = (Which::Primary, self.faults_ms);
        let impairments = [
            What::FillSlots(server, Slots::None),
            What::ChangePassword(server),
            prelude(rng, self.servers.len() as u64),
        ];
        let loses_host = rng.chance(500_000);
        let of_source = [Kill { server, loses_host }, Partition(Nodes::All, server)];
        let of_nodes = [
            What::Crash(Nodes::Leader),
            What::Pause(Nodes::Leader),
            What::IsolateLeader,
            What::Crash(Nodes::Followers),
        ];
        let (at_ms, for_ms) = (
            start_ms + rng.range(2_000, 12_000),
            rng.range(6_000, 18_000),
        );
        let faults = [
            (start_ms, *rng.pick(&impairments), at_ms - start_ms + 500),
            (at_ms, *rng.pick(&of_source), for_ms),
            (
                at_ms - 500 + rng.below(1_500),
                *rng.pick(&of_nodes),
                rng.range(1_000, for_ms),
            ),
        ];
        self.faults
            .extend(faults.map(|(at_ms, what, for_ms)| Fault {
                at_ms,
                trigger: None,
                what,
                for_ms,
            }));
        self.faults_ms = at_ms + for_ms + 2_000;
    }

    /// Adds a reason to replace the source, and faults that interfere.
    fn add_episode(&mut self, rng: &mut Rng, is_last: bool) {
        let (start_ms, servers) = (self.faults_ms + rng.below(1_000), self.servers.len() as u64);
        let mut add = |at_ms, trigger, what, for_ms| {
            self.faults.push(Fault {
                at_ms,
                trigger,
                what,
                for_ms,
            })
        };
        let mut at_ms = start_ms;
        if rng.chance(80_000) {
            let what = *rng.pick(&[
                What::FillSlots(Which::Primary, Slots::None),
                What::ChangePassword(Which::Primary),
            ]);
            add(at_ms, None, what, 9_000);
            at_ms += rng.range(4_000, 9_000);
        } else if rng.chance(350_000) {
            let (what, for_ms) = (prelude(rng, servers), *rng.pick(&[1_500, 7_000, 16_000]));
            add(at_ms, None, what, for_ms);
            at_ms += rng.below(for_ms);
        }
        let server = Which::Primary;
        let what = match rng.below(12) {
            0..=2 if is_last && self.servers[1].quirk == Quirk::Hanging => Destroy,
            0..=4 => Switchover {
                to: Some(rng.below(servers) as usize).filter(|_| rng.chance(500_000)),
                attaches: rng.chance(700_000),
            },
            5 | 6 if is_last => Destroy,
            5..=8 => Kill {
                server,
                loses_host: rng.chance(300_000),
            },
            9 => Freeze(server),
            _ => Partition(Nodes::All, server),
        };
        let for_ms = *rng.pick(&[500, 4_000, 9_000, 14_000, 18_000]);
        add(at_ms, None, what, for_ms);
        for _ in 0..*rng.pick(&[0, 1, 1, 2, 3, 4]) {
            let trigger = match rng.below(8) {
                0..=2 => Trigger::Step(*rng.pick(&STEPS)),
                3 => rng.pick(&[Trigger::Task, Trigger::Permit]).clone(),
                4 => Trigger::Sending(rng.pick(&STATEMENTS).to_string()),
                _ => Trigger::Executed(rng.pick(&STATEMENTS).to_string()),
            };
            add(
                at_ms,
                Some(trigger),
                interference(rng),
                *rng.pick(&[300, 2_500, 7_000, 13_000]),
            );
        }
        // The promotion succeeds, but its reply is lost and the server cannot be checked.
        if rng.chance(80_000) {
            let (server, trigger) = (
                Which::Involved,
                Trigger::Executed("GLOBAL read_only = OFF".to_owned()),
            );
            let what = *rng.pick(&[
                What::FillSlots(server, Slots::None),
                Partition(Nodes::All, server),
            ]);
            add(
                at_ms,
                Some(trigger),
                what,
                *rng.pick(&[2_500, 7_000, 13_000]),
            );
        }
        self.faults_ms = at_ms
            + if let Switchover { .. } = what {
                4_000
            } else {
                for_ms + 2_000
            };
    }
}

fn quirk(rng: &mut Rng) -> Quirk {
    let is_semi_sync = rng.chance(300_000);
    *rng.pick(&[
        Quirk::Direct { is_semi_sync },
        Quirk::Direct { is_semi_sync },
        Quirk::ForeignChannel,
        Quirk::Stopped,
        Quirk::NoChannel,
        Quirk::Slow,
        Quirk::SemiSyncEnabled,
        Quirk::Filtered,
        Quirk::Delayed,
        Quirk::Unprivileged,
        Quirk::NoPlugin,
        Quirk::Hanging,
        Quirk::RefusesDumps,
    ])
}

/// Returns a fault that is under way when the source fails or the switchover is requested.
fn prelude(rng: &mut Rng, servers: u64) -> What {
    let (number, slots) = (
        rng.below(servers) as usize,
        *rng.pick(&[Slots::None, Slots::Reserved]),
    );
    *rng.pick(&[
        What::FillSlots(Which::Primary, slots),
        What::ChangePassword(Which::Primary),
        What::LongWrite,
        What::LongWrite,
        What::IdleTransaction,
        What::ErrantWrite(number),
        What::Conflict(number),
        What::Crash(Nodes::All),
        What::Pause(Nodes::All),
        What::IsolateLeader,
        Partition(Nodes::Leader, Which::Primary),
        Kill {
            server: Which::Number(number),
            loses_host: false,
        },
    ])
}

/// Returns a fault for the middle of an operation.
fn interference(rng: &mut Rng) -> What {
    let server = *rng.pick(&[Which::Involved, Which::Involved, Which::Primary]);
    let (loses_host, nodes) = (
        rng.chance(300_000),
        *rng.pick(&[Nodes::Leader, Nodes::Followers, Nodes::All]),
    );
    *rng.pick(&[
        Kill { server, loses_host },
        Kill { server, loses_host },
        Freeze(server),
        Partition(nodes, server),
        Partition(Nodes::Leader, server),
        What::ResetConnections(server),
        What::ResetConnections(server),
        What::FillSlots(server, Slots::None),
        What::ChangePassword(server),
        What::Revoke(server),
        What::LongWrite,
        What::IsolateLeader,
        What::Crash(Nodes::Leader),
        What::Crash(nodes),
        What::Pause(Nodes::Leader),
        What::Pause(Nodes::Leader),
        What::TransferLeadership,
        What::TransferLeadership,
    ])
}
