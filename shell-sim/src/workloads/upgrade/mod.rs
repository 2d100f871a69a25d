//! Starts a cluster from an old log, crashes it while the version rises, and finalizes upgrades.

mod old_log;

use kingbus_api::status::Status;
use kingbus_base::types::StreamId;
use kingbus_base::version::Version;
use kingbus_log::state::catalog::Command;
use kingbus_node::io::{AdminInput, DiskEffect, Effect, Serving};

use super::Registration;
use crate::engine::probe::Rate;
use crate::engine::shell::process;
use crate::engine::{AppliedEntry, Env, Workload, refusal};
use crate::oracles::{Verdict, check_finalized, check_may_act, check_rise};
use crate::rng::Rng;
use crate::schedule::{
    Fault, FaultSyntax, IndexLoss, Moment, Schedule, Setting, Target, What, syntax,
};

/// The cluster version of the log that the founders start with, or 0 for empty disks.
const OLD_LOG: Setting = Setting {
    name: "old_log",
    default: 0,
    max: 5,
};

/// How many of the writes before the end of the rise are followed by a crash.
const RISE_CRASHES: Setting = Setting {
    name: "rise_crashes",
    default: 0,
    max: 100,
};

const CRASH_PPM: u64 = 300_000;
const RETRY_US: u64 = 500_000;

pub(crate) const WORKLOAD: Registration = Registration {
    settings: &[OLD_LOG, RISE_CRASHES],
    faults: Some(FaultSyntax::of::<UpgradeFault>()),
    probes: &[
        ("crashed_during_the_rise", Rate::Expected),
        ("finalize_refused", Rate::Expected),
        ("old_log_raised", Rate::Expected),
        ("upgrade_finalized", Rate::Expected),
    ],
    profile: Some((profile, 3)),
    ..Registration::new(start)
};

pub(crate) enum UpgradeFault {
    /// The operator asks this node to finalize the upgrade.
    Finalize(Target),
}

syntax! {
    UpgradeFault, "fault";
    "finalize" [target] => Finalize(target),
}

struct Upgrade {
    crashes_left: u64,
    /// The cluster version after the entries that have been checked.
    version: Version,
    rng: Rng,
}

fn start(env: &mut Env<'_>) {
    let is_default = env.stream.id == StreamId::DEFAULT;
    env.add_workload(Upgrade {
        crashes_left: RISE_CRASHES.get(env.settings) * u64::from(is_default),
        version: Version::default(),
        rng: Rng::new(env.seed, "upgrade", 0),
    });
    let version = Version(OLD_LOG.get(env.settings) as u8);
    if is_default && version.0 > 0 {
        env.defer(move |env| old_log::write(env, version));
    }
}

impl Workload for Upgrade {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        if let Some(UpgradeFault::Finalize(target)) = fault.what.downcast() {
            finalize(env, env.resolve(target));
        }
        Ok(())
    }

    fn heal(&mut self, env: &mut Env<'_>) -> Verdict {
        if env.stream.id == StreamId::DEFAULT {
            env.after(RETRY_US, Upgrade::finalize_until_done);
        }
        Ok(())
    }

    fn on_status(&mut self, _: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        check_may_act(node, Version(status.cluster_version), status.serving)
    }

    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        let version = env.oracles.history.version();
        if version >= Version::MINIMUM {
            return Ok(());
        }
        if matches!(effect, Effect::Disk(DiskEffect::Write { .. })) {
            self.maybe_crash(env, node);
        }
        let acts = matches!(
            effect,
            Effect::Source(_) | Effect::Serving(Serving::Yes { .. })
        );
        check_may_act(node, version, acts)
    }

    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        let Some(Command::SetClusterVersion(version)) = entry.command else {
            return Ok(());
        };
        if version <= self.version || version < Version::MINIMUM {
            return Ok(());
        }
        let is_new = !env.oracles.members.have_begun();
        env.probes
            .hit_if(!is_new && self.version < Version::MINIMUM, "old_log_raised");
        self.version = version;
        let allowed = if env.stream.id != StreamId::DEFAULT {
            let default = env.other_streams().next().expect("it comes first");
            default.oracles.history.version()
        } else if is_new || env.stream.may_be_finalized {
            Version::LAST
        } else {
            Version::MINIMUM
        };
        check_rise(version, allowed)
    }
}

impl Upgrade {
    fn finalize_until_done(&mut self, env: &mut Env<'_>) -> Verdict {
        if env.oracles.history.version() < Version::LAST {
            let machine = self.rng.below(env.machines.len() as u64) as usize;
            finalize(env, env.node_on(machine));
            env.after(RETRY_US, Upgrade::finalize_until_done);
        }
        Ok(())
    }

    /// Crashes the node that writes, or all nodes, before or just after the write is durable.
    fn maybe_crash(&mut self, env: &mut Env<'_>, node: usize) {
        if self.crashes_left == 0 || !self.rng.chance(CRASH_PPM) {
            return;
        }
        self.crashes_left -= 1;
        let what = What::Crash {
            target: Target::Node(node as u64 + 1),
            moment: Moment::Now,
            index: *self.rng.pick(&[IndexLoss::Kept, IndexLoss::Suffix]),
        };
        let fault = Fault::new(env.now_us / 1_000, self.rng.range(1, 500), what);
        let is_outage = self.rng.chance(250_000);
        let us = self.rng.below(2 * env.settings.sync_us_max);
        env.schedule_task(us, None, move |env| {
            env.probes.hit("crashed_during_the_rise");
            let mut victims = env.nodes.indexes().filter(|one| is_outage || *one == node);
            victims.try_for_each(|victim| process::crash(env, victim, &fault))
        });
    }
}

fn finalize(env: &mut Env<'_>, node: usize) {
    if !env.is_awake(node) {
        return;
    }
    env.stream.may_be_finalized = true;
    // A node with the previous binary has no such request.
    if env.nodes[node].supported_version < Version::LAST {
        return;
    }
    let request = |token| AdminInput::FinalizeUpgrade {
        token,
        is_dry_run: false,
    };
    env.query(node, 0, request, |_: &mut Upgrade, env, reply| {
        if refusal(&reply).is_some() {
            env.probes.hit("finalize_refused");
            return Ok(());
        }
        env.probes.hit("upgrade_finalized");
        check_finalized(env.oracles.history.version())
    });
}

fn profile(schedule: &mut Schedule, rng: &mut Rng) {
    schedule.nodes = *rng.pick(&[1, 3, 3, 5]);
    let settings = &mut schedule.settings;
    OLD_LOG.set(settings, rng.range(1, OLD_LOG.max));
    RISE_CRASHES.set(settings, rng.range(0, 6));
    settings.history += rng.range(0, 60);
    (settings.begin_now, settings.begin_after) = (0, 0);
    let nodes = schedule.nodes;
    schedule.repeat(rng, 3_000, |rng, at_ms| {
        let target = Target::Node(rng.range(1, nodes));
        let what = if rng.chance(200_000) {
            What::of_workload(UpgradeFault::Finalize(target))
        } else {
            What::Crash {
                target,
                moment: Moment::Now,
                index: IndexLoss::Lost,
            }
        };
        vec![Fault::new(at_ms, rng.range(1, 1_500), what)]
    });
}
