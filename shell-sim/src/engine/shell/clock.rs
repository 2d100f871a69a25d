//! Ticks a node from its machine's monotonic clock.

use kingbus_base::types::TICK_MS;
use kingbus_node::io::Input;

use super::{peers, step};
use crate::engine::{Channel, Env, Machine, ProcessId};
use crate::oracles::Verdict;

/// The interval between a node's health checks.
pub(crate) const HEALTH_CHECK_TICKS: u64 = 1_000 / TICK_MS;

/// The interval at which the shell reports the wall clock.
const WALL_CLOCK_TICKS: u64 = 10_000 / TICK_MS;

pub(super) fn tick_after(env: &mut Env<'_>, process: ProcessId, us: u64) {
    env.in_process(process, Channel::Local, us, move |env| {
        let Machine {
            tick_us, stopped, ..
        } = *env.machine(process.node);
        tick_after(env, process, tick_us);
        if stopped > 0 {
            // The node cannot know how long its clock was stopped.
            env.nodes[process.node].process.heard_us = env.now_us;
            return Ok(());
        }
        advance_clock(env, process)?;
        peers::report_links(env, process)
    });
}

/// Advances a process's clock by one tick.
pub(crate) fn advance_clock(env: &mut Env<'_>, process: ProcessId) -> Verdict {
    let state = &mut env.nodes[process.node].process;
    state.now_ms += TICK_MS;
    let Some(ticker) = &mut state.ticker else {
        return tick(env, process);
    };
    if ticker.plan() > state.now_ms {
        return Ok(());
    }
    (0..ticker.take(state.now_ms).count).try_for_each(|_| tick(env, process))
}

/// Failover detects a suspension by the wall clock, so its runs report that exactly when the shell does.
pub(crate) fn report_wall_clock(env: &mut Env<'_>, node: usize) -> Verdict {
    if env.servers.hosts.is_empty() {
        return Ok(());
    }
    step(env, env.process(node), Input::Clock(env.wall_clock_s(node)))
}

/// Delivers the ticks that were postponed, as must happen before any other input.
pub(crate) fn catch_up(env: &mut Env<'_>, process: ProcessId) -> Verdict {
    let runs = env.runs(process);
    let state = &mut env.nodes[process.node].process;
    let Some(ticker) = state.ticker.as_mut().filter(|_| runs) else {
        return Ok(());
    };
    let ticks = ticker.take(state.now_ms);

    ticker.plan();
    (0..ticks.count).try_for_each(|_| tick(env, process))
}

fn tick(env: &mut Env<'_>, process: ProcessId) -> Verdict {
    let node = process.node;
    let checks_health = (env.nodes[node].process.ticks + 1).is_multiple_of(HEALTH_CHECK_TICKS);
    if checks_health {
        env.notify_all(|workload, env| workload.around_health_check(env, node))?;
    }
    let state = &mut env.nodes[node].process;
    state.ticks += 1;
    state.paced.tick(env.settings.learner_kib_s << 10);
    step(env, process, Input::Tick)?;
    if env.nodes[node].process.ticks % WALL_CLOCK_TICKS == 1 {
        report_wall_clock(env, node)?;
    }
    env.nodes[node].process.confirmed_us = None;
    if checks_health {
        env.notify_all(|workload, env| workload.around_health_check(env, node))?;
    }
    Ok(())
}
