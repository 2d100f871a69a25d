//! Generates the servers, the policy and the faults of one run from a seed.

use std::fmt;

use kingbus_core::api::failover::Step;
use kingbus_core::failover::HookOptions;
use kingbus_core::log::state::failover_state::Policy;

use self::What::{Destroy, Freeze, Kill, Partition, Switchover};
use super::model::{Slots, Version};
use crate::rng::Rng;

/// The cluster is configured and has observed every server by this time.
const FIRST_FAULT_MS: u64 = 4_000;

/// Parts of the statements after which a fault can strike.
const STATEMENTS: [&str; 9] = [
    "GET_LOCK",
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

/// Everything that a seed decides in advance.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub nodes: usize,
    /// The first is the source.
    pub servers: Vec<ServerPlan>,
    pub is_group: bool,
    /// `rpl_semi_sync_source_timeout`, if the source uses semi-sync.
    pub semi_sync_ms: Option<u64>,
    pub is_after_commit: bool,
    /// Whether kingbus's account has the recommended privileges as well as the required ones.
    pub has_recommended: bool,
    pub policy: Policy,
    pub hooks: HookOptions,
    /// The share of hook runs that fail or hang before the faults end.
    pub hook_trouble_ppm: u64,
    /// Whether the `after` hook never succeeds.
    pub is_after_hook_broken: bool,
    /// After this time an application gives up a write and reconnects.
    pub client_timeout_ms: u64,
    pub faults: Vec<Fault>,
    /// No fault starts after this time.
    pub faults_ms: u64,
}

/// A MySQL server at the start of a run.
#[derive(Clone, Copy, Debug)]
pub struct ServerPlan {
    pub version: Version,
    pub restart: Restart,
    pub quirk: Quirk,
}

/// What makes a server read-only when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    Writable,
    OptionFile,
    Persisted,
}

/// How a candidate differs from a healthy replica of kingbus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quirk {
    None,
    /// It replicates from the first source, and perhaps acknowledges its commits.
    Direct {
        is_semi_sync: bool,
    },
    /// It also has a channel that is not kingbus's.
    ForeignChannel,
    Stopped,
    NoChannel,
    Slow,
    /// Source-side semi-sync is enabled, which blocks its applier.
    SemiSyncEnabled,
    Filtered,
    Delayed,
    Unprivileged,
    NoPlugin,
    /// Its applier hangs without an error once the faults begin.
    Hanging,
    /// Every binlog dump from it fails.
    RefusesDumps,
}

impl Quirk {
    /// Whether the server can become the source without an operator.
    pub fn is_promotable(self) -> bool {
        !matches!(
            self,
            Quirk::Filtered
                | Quirk::Delayed
                | Quirk::Unprivileged
                | Quirk::NoPlugin
                | Quirk::Hanging
                | Quirk::RefusesDumps
        )
    }
}

/// A fault or a request.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub at_ms: u64,
    /// From `at_ms` on, the fault waits for this.
    pub trigger: Option<Trigger>,
    pub what: What,
    pub for_ms: u64,
}

/// A moment within an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    Step(Step),
    /// A task that changes a server starts.
    Task,
    Permit,
    /// A node is about to send a statement that contains this.
    Sending(&'static str),
    /// A server has executed such a statement.
    Executed(&'static str),
}

/// The server that a fault strikes.
#[derive(Clone, Copy, Debug)]
pub enum Which {
    /// The one that was last made writable.
    Primary,
    /// The one that the trigger concerns.
    Involved,
    Number(usize),
}

/// The nodes that a fault strikes.
#[derive(Clone, Copy, Debug)]
pub enum Nodes {
    Leader,
    Followers,
    All,
}

#[derive(Clone, Copy, Debug)]
pub enum What {
    /// Without a host, connections time out instead of being refused.
    Kill {
        server: Which,
        loses_host: bool,
    },
    /// The primary never comes back.
    Destroy,
    Freeze(Which),
    Partition(Nodes, Which),
    /// kingbus's connections are closed, and new ones are refused with error 1040.
    FillSlots(Which, Slots),
    /// The same with error 1045.
    ChangePassword(Which),
    Revoke(Which),
    /// kingbus's connections to the server are reset, and their replies are lost.
    ResetConnections(Which),
    LongWrite,
    IdleTransaction,
    ErrantWrite(usize),
    /// The applier fails at its next transaction.
    Conflict(usize),
    IsolateLeader,
    Crash(Nodes),
    Pause(Nodes),
    /// Leadership moves again and again.
    TransferLeadership,
    Switchover {
        to: Option<usize>,
        attaches: bool,
    },
}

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
                trigger: Some(Trigger::Sending("GLOBAL super_read_only = ON")),
                what: Partition(Nodes::Leader, Which::Involved),
                for_ms: 9_000,
            });
        }
        plan.faults.sort_by_key(|fault| fault.at_ms);
        plan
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
                3 => *rng.pick(&[Trigger::Task, Trigger::Permit]),
                4 => Trigger::Sending(rng.pick::<&str>(&STATEMENTS)),
                _ => Trigger::Executed(rng.pick::<&str>(&STATEMENTS)),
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
            let (server, trigger) = (Which::Involved, Trigger::Executed("GLOBAL read_only = OFF"));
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

/// Lists the settings, the servers and the faults, one per line.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (servers, faults) = (Vec::new(), Vec::new());
        write!(
            f,
            "{:?}",
            Plan {
                servers,
                faults,
                ..*self
            }
        )?;
        for (number, server) in (1..).zip(&self.servers) {
            write!(f, "\ndb{number}: {server:?}")?;
        }
        self.faults
            .iter()
            .try_for_each(|fault| write!(f, "\n{fault:?}"))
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
