//! Starts, stops and crashes a machine's process. It starts with the default stream's node, and ends
//! with all nodes.

use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::REJOIN_STEP;
use kingbus_node::{Config, Node, Ticker};

use super::recovery::read_log;
use super::{clock, drain};
use crate::engine::machine::TICK_US;
use crate::engine::node::Process;
use crate::engine::trace::Note;
use crate::engine::{Env, SimulatedNode, node_id, node_index};
use crate::oracles::{Verdict, only_an_empty_node_is_renumbered};
use crate::schedule::{Fault, IndexLoss, Moment};

/// A crash within this time of a startup counts as soon after it.
const SOON_US: u64 = 100_000;

/// Starts a node, unless it runs, is absent, or rejects its disk.
pub(crate) fn start(env: &mut Env<'_>, node: usize) -> Verdict {
    if env.nodes[node].is_running() || env.nodes[node].is_absent {
        return Ok(());
    }
    let Some(recovered) = read_log(env, node)? else {
        return Ok(());
    };
    let config = config(env, node);
    if let Some(recorded) = &mut env.recorded {
        recorded.begin(node, &config, &recovered);
    }
    env.machines[env.machine_of(node)].is_up = true;
    let member = &mut env.nodes[node];
    member.process = Process {
        commit_written: recovered.commit,
        is_sealed: recovered.end.sealed,
        heard_us: env.now_us,
        ticker: (env.stream.id != StreamId::DEFAULT).then(|| Ticker::new(0, true)),
        ..Process::default()
    };
    member.core = Some(Box::new(Node::new(config, recovered)));
    let first_tick_us = member.rng.range(1, TICK_US);
    let process = env.process(node);
    clock::tick_after(env, process, first_tick_us);
    env.call_all(|workload, env| workload.on_start(env, node))?;
    drain(env, process)
}

pub(crate) fn config(env: &Env<'_>, node: usize) -> Config {
    let member = &env.nodes[node];
    let mut config = env
        .schedule
        .config_with(env.seed, env.settings, node, member.life);
    config.members = member.founders.clone();
    config.supported_version = member.supported_version;
    config.is_named_stream = env.stream.id != StreamId::DEFAULT;

    config
}

/// Stops a node's process as an operator does.
pub(crate) fn stop(env: &mut Env<'_>, node: usize) -> Verdict {
    if env.nodes[node].is_running() {
        end_process(env, node, IndexLoss::AllKept);
    }
    close(env, node)
}

/// Closes one node, while its process continues.
pub(crate) fn close(env: &mut Env<'_>, node: usize) -> Verdict {
    env.nodes[node].disk.stop();
    take_down(env, node)
}

/// Crashes a node's machine or process if it is running, and starts it when the fault is over.
pub(crate) fn crash(env: &mut Env<'_>, node: usize, fault: &Fault) -> Verdict {
    if !env.nodes[node].is_running() || env.timeline.is_healed() {
        return Ok(());
    }
    probe_crash(env, node);
    crash_node(env, node, fault.what.index_loss())?;
    stay_down(env, node, fault);
    Ok(())
}

/// Crashes the other streams on the machine of a node that has crashed, and schedules the restart.
pub(super) fn stay_down(env: &mut Env<'_>, node: usize, fault: &Fault) {
    end_process(env, node, fault.what.index_loss());
    let machine = env.machine_of(node);
    env.end_with(fault, move |env| {
        env.in_stream(StreamId::DEFAULT, move |env| {
            start(env, env.node_on(machine))
        });
        Ok(())
    });
}

/// Crashes a node, which restarts with an empty disk under the ID in its configuration file.
pub(crate) fn wipe(env: &mut Env<'_>, node: usize, fault: &Fault) -> Verdict {
    env.probes.hit("disk_emptied");
    env.probes
        .hit_if(env.is_leader(node), "leaders_disk_emptied");
    if env.nodes[node].is_running() {
        probe_crash(env, node);
    }
    stay_down(env, node, fault);
    erase(env, node)?;
    let configured = env.machine_of(node);
    env.nodes[configured].is_absent = false;
    Ok(())
}

/// Deletes a node's directory. The node is absent afterwards.
pub(crate) fn erase(env: &mut Env<'_>, node: usize) -> Verdict {
    let member = &mut env.nodes[node];
    member.disk.lose_all(env.seed, node_id(node).0);
    member.wiped = true;
    member.is_absent = true;
    env.oracles.wiped(node);
    env.note(Note::Corrupt {
        node: node_id(node).0,
        text: "its disk is empty".to_owned(),
    });
    take_down(env, node)
}

/// Restarts a wiped node with a new ID.
pub(super) fn renumber(env: &mut Env<'_>, node: usize, id: NodeId) -> Verdict {
    let next = node_index(id);
    let is_own = env.machine_of(next) == env.machine_of(node);
    only_an_empty_node_is_renumbered(node, id, env.nodes[node].wiped && is_own)?;
    env.probes.hit("node_renumbered");
    env.probes
        .hit_if(id.0 > 2 * REJOIN_STEP, "node_renumbered_again");
    erase(env, node)?;
    if env.nodes[next].life == 0 {
        env.nodes[next] = SimulatedNode::new(env.seed, next);
    }
    env.nodes[next].is_absent = false;
    start(env, next)
}

/// Disarms and returns the first crash that waits for this moment.
pub(super) fn take_armed(env: &mut Env<'_>, node: usize, moment: Moment) -> Option<Fault> {
    let armed = &mut env.nodes[node].armed;
    let at = armed.iter().position(|(awaited, _)| *awaited == moment)?;
    Some(armed.remove(at).1)
}

/// Counts an effect towards an armed crash, and returns that if it is due.
pub(super) fn count_effect(env: &mut Env<'_>, node: usize) -> Option<Fault> {
    for (moment, fault) in env.nodes[node].armed.iter_mut().rev() {
        match moment {
            Moment::Effects(0) => return Some(fault.clone()),
            Moment::Effects(left) => {
                *left -= 1;
                break;
            }
            _ => {}
        }
    }
    None
}

pub(super) fn crash_after(env: &mut Env<'_>, node: usize, us: u64, fault: Fault) {
    let process = env.process(node);
    env.schedule_task(us.max(1), None, move |env| {
        if env.runs(process) {
            crash(env, node, &fault)
        } else {
            Ok(())
        }
    });
}

fn end_process(env: &mut Env<'_>, node: usize, loss: IndexLoss) {
    let machine = &mut env.machines[env.machine_of(node)];
    machine.is_up = false;
    env.queue.restore(&mut machine.parked);
    env.for_neighbors(node, move |env, node| crash_node(env, node, loss));
}

fn crash_node(env: &mut Env<'_>, node: usize, loss: IndexLoss) -> Verdict {
    if env.nodes[node].is_absent {
        return Ok(());
    }
    let (writes, lost) = env.nodes[node].disk.crash(env.settings, loss);
    env.probes.hit_if(lost > 0, "unsynced_writes_lost");
    env.probes
        .hit_if(loss == IndexLoss::AllKept && writes > 0, "left_unsynced");
    env.probes.hit_if(loss == IndexLoss::Lost, "index_lost");
    env.note(Note::Crashed {
        node: node_id(node).0,
        writes,
        lost,
    });
    take_down(env, node)
}

fn take_down(env: &mut Env<'_>, node: usize) -> Verdict {
    env.timeline.disturbed_us = env.now_us;
    let member = &mut env.nodes[node];
    member.core = None;
    member.process = Process::default();
    member.link = None;
    member.corrupt = false;
    member.reported.has_given_up = false;
    member.reported.leads = false;
    member
        .armed
        .retain(|(moment, _)| *moment == Moment::Starting);
    env.notify_all(|workload, env| workload.on_stop(env, node))
}

/// Hits the probes for a node that is about to crash.
fn probe_crash(env: &mut Env<'_>, node: usize) {
    let member = &env.nodes[node];
    let owes = member.link.as_ref().is_some_and(|link| link.owes());
    let soon = member.started_us + SOON_US > env.now_us && member.life > 1;
    let running = env
        .nodes
        .values()
        .filter(|member| member.is_running())
        .count();
    let leads = env.is_leader(node);
    let is_paused = env.machine(node).paused > 0;
    let probes = &mut env.probes;
    probes.hit("crash");
    probes.hit_if(leads, "leader_crashed");
    probes.hit_if(owes, "leader_died_owing_acknowledgements");
    probes.hit_if(soon, "crash_soon_after_a_start");
    let unborn = member.disk.segments.has_no_durable_segment();
    probes.hit_if(unborn, "crash_before_the_first_segment_was_durable");
    probes.hit_if(member.disk.full, "crash_with_a_full_disk");
    probes.hit_if(is_paused, "crash_while_paused");
    probes.hit_if(running == 1, "nobody_runs");
    let quorum = env.schedule.nodes as usize / 2 + 1;
    probes.hit_if(running == quorum, "majority_lost");
}
