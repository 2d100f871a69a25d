//! Plays the operator's hooks, which succeed, fail or hang. A hook outlives the node that started it.

use kingbus_failover::{HOOK_TIMEOUT_MS, Hook, HookEvent, TaskResult};

use super::checks::Checks;
use super::faults::{Faults, begin_outage, end_outage};
use super::tasks::{TaskId, finish};
use super::{BROKEN_AFTER_HOOK, HOOK_FAULT_PPM, reach, semi_sync_variables};
use crate::engine::trace::Note;
use crate::engine::{Channel, Env, Workload};
use crate::models::fleet::{FOREIGN_CHANNEL, Outage, ServerId};
use crate::oracles::Verdict;
use crate::rng::Rng;

/// A server that was powered off starts again after this time.
const POWER_CYCLE_US: u64 = 6_000_000;

pub(super) struct Hooks {
    rng: Rng,
}

impl Workload for Hooks {}

pub(super) fn start(env: &mut Env<'_>, id: TaskId, hook: Hook) {
    let deadline_us = env.now_us + HOOK_TIMEOUT_MS * 1_000;
    let run = move |hooks: &mut Hooks, env: &mut Env<'_>| hooks.run(env, id, hook, deadline_us);
    env.send(id.0.node, Channel::ToService, 1, run);
}

impl Hooks {
    pub(crate) fn new(seed: u64) -> Hooks {
        let rng = Rng::new(seed, "hooks", 0);
        Hooks { rng }
    }

    fn run(&mut self, env: &mut Env<'_>, id: TaskId, hook: Hook, deadline_us: u64) -> Verdict {
        let fault_ppm = HOOK_FAULT_PPM.get(env.settings);
        let is_faulty = !env.timeline.is_healed() && self.rng.chance(fault_ppm);
        let is_broken = hook.event == HookEvent::After && BROKEN_AFTER_HOOK.get(env.settings) > 0;
        let (ms, works) = match self.rng.below(8) {
            _ if !is_faulty => (self.rng.range(5, 100), !is_broken),
            0 => (HOOK_TIMEOUT_MS, false),
            1 | 2 => (self.rng.range(1_000, 8_000), !is_broken),
            _ => (50, false),
        };
        if is_faulty {
            env.after(0, move |checks: &mut Checks, env| checks.disturb(env, ms));
        }
        env.after(ms * 1_000, move |checks: &mut Checks, env| {
            let mut result = Err("exit status 1".to_owned());
            if works && env.now_us < deadline_us && act(env, id.0.node, &hook) {
                result = Ok(());
            }
            let text = format!("hook {} to {}: {result:?}", hook.event.as_str(), hook.to);
            env.note(Note::Text(text));
            checks.hook_ended(env, &hook, result.is_ok())?;
            finish(env, id, Channel::FromService, TaskResult::HookRan(result));
            Ok(())
        });
        Ok(())
    }
}

/// Does what the manual asks of a hook, and returns whether that has succeeded.
fn act(env: &mut Env<'_>, node: usize, hook: &Hook) -> bool {
    match (hook.event, &hook.from) {
        (HookEvent::Fence, Some(from)) => {
            let server = ServerId::at(&from.host);
            reach(env, "fence_hook_ran", server);
            power_cycle(env, server);
            true
        }
        (HookEvent::Promote, _) => promote(env, node, ServerId::at(&hook.to.host)),
        _ => true,
    }
}

/// Kills a server, and starts it read-only a little later.
pub(super) fn power_cycle(env: &mut Env<'_>, server: ServerId) {
    begin_outage(env, server, Outage::Killed);
    env.servers[server].mysql.make_start_read_only();
    env.servers[server].was_power_cycled = true;
    env.after(POWER_CYCLE_US, move |_: &mut Faults, env| {
        end_outage(env, server, Outage::Killed)
    });
}

fn promote(env: &mut Env<'_>, node: usize, server: ServerId) -> bool {
    if !env.servers[server].answers(env.machine_of(node)) {
        return false;
    }
    reach(env, "promote_hook_ran", server);
    make_primary(env, server);
    env.servers[server].mysql.is_writable()
}

/// Removes a server's own channels, enables semi-sync and makes it writable.
pub(super) fn make_primary(env: &mut Env<'_>, server: ServerId) {
    let host = &mut env.servers[server];
    let (replica, scope) = if host.can_persist() {
        ("REPLICA", "PERSIST")
    } else {
        ("SLAVE", "GLOBAL")
    };
    let names = host.mysql.channels.iter().map(|own| own.name.clone());
    for name in Vec::from_iter(names.filter(|name| name != FOREIGN_CHANNEL)) {
        host.administer(&format!("STOP {replica} FOR CHANNEL '{name}'"));
        host.administer(&format!("RESET {replica} ALL FOR CHANNEL '{name}'"));
    }
    let role = ["super_read_only", "read_only"].map(|name| (name, "OFF".to_owned()));
    for (name, value) in semi_sync_variables(env.settings).into_iter().chain(role) {
        let name = host.mysql.spelled(name);
        host.administer(&format!("SET {scope} {name} = {value}"));
    }
}
