//! Injects the faults of processes, clocks, disks and the network between nodes.

use kingbus_base::types::{StreamId, TICK_MS};
use kingbus_base::version::Version;
use kingbus_node::io::{DiskInput, Input};

use super::env::Env;
use super::machine::{Channel, Machine};
use super::probe::cell;
use super::shell::clock::advance_clock;
use super::shell::corruption::restart_corrupt;
use super::shell::disk::{begin_sync, unstick};
use super::watch::report_free_space;
use crate::engine::shell;
use crate::engine::shell::process;
use crate::oracles::Verdict;
use crate::rng::Rng;
use crate::schedule::{Fault, Hardware, Misbehavior, Moment, Target, What};

pub(super) fn strike(env: &mut Env<'_>, fault: &Fault) -> Verdict {
    match fault.what {
        What::Crash {
            target,
            moment: Moment::Now,
            ..
        } => process::crash(env, env.resolve(target), fault)?,
        What::Crash { target, moment, .. } => {
            let node = env.resolve(target);
            env.nodes[node].armed.push((moment, fault.clone()));
        }
        What::CrashAll { .. } => {
            for node in env.nodes.indexes() {
                process::crash(env, node, fault)?;
            }
        }
        What::Program { target, version } => {
            replace_binary(env, env.resolve(target), Version(version as u8), fault)?
        }
        What::Pause { target } => pause(env, env.resolve(target), fault),
        What::Hold { channel, target } => hold(env, machine(env, target), channel, fault),
        What::Isolate { target, sides } => {
            let node = env.resolve(target);
            let replicates = env.is_leader(node) && env.nodes[node].link.is_some();
            env.probes
                .hit_if(replicates, "leader_cut_off_with_its_source");
            cut(
                env,
                sides.links(env.machine_of(node), env.machines.len()),
                fault,
            );
        }
        What::Cut { from, to } if machine(env, from) != machine(env, to) => {
            cut(env, vec![(machine(env, from), machine(env, to))], fault)
        }
        What::SlowDisk { target, by_ms } => {
            let node = env.resolve(target);
            env.nodes[node].disk.slow_us = by_ms * 1_000;
            env.oracles.steady.slow = Some(node);
            env.end_with(fault, move |env| {
                env.nodes[node].disk.slow_us = 0;
                Ok(())
            });
        }
        What::FullDisk { target } => {
            let node = env.resolve(target);
            env.probes.hit_if(env.is_leader(node), "leader_disk_full");
            set_full(env, node, true)?;
            env.end_with(fault, move |env| set_full(env, node, false));
        }
        What::Misbehavior(Misbehavior::LowDisk { target, segments }) => {
            let node = env.resolve(target);
            let low_disk = (segments, env.now_us);
            env.nodes[node].low_disk = Some(low_disk);
            env.end_with(fault, move |env| {
                env.nodes[node]
                    .low_disk
                    .take_if(|current| *current == low_disk);
                report_free_space(env, node)
            });
        }
        What::Hardware(hardware) => strike_hardware(env, hardware, fault)?,
        _ => {}
    }
    Ok(())
}

/// Whether a fault reaches all streams on a machine.
pub(super) fn is_shared(what: &What) -> bool {
    match what {
        What::Hardware(hardware) => matches!(
            hardware,
            Hardware::Disconnect { .. } | Hardware::ClockJump { .. } | Hardware::ClockStop { .. }
        ),
        What::Crash { .. }
        | What::CrashAll { .. }
        | What::Pause { .. }
        | What::Hold { .. }
        | What::Isolate { .. }
        | What::Cut { .. }
        | What::SourceWall { .. } => true,
        _ => false,
    }
}

fn strike_hardware(env: &mut Env<'_>, hardware: Hardware, fault: &Fault) -> Verdict {
    let mut rng = Rng::new(env.seed, "hardware", fault.at_ms);
    let node = env.resolve(hardware.target());
    let is_leader = env.is_leader(node);
    let disk = &mut env.nodes[node].disk;
    match hardware {
        Hardware::Corrupt { harm, count, .. } => {
            if disk.segments.corrupt(&mut rng, harm, count) {
                env.probes.hit("disk_corrupted");
                env.probes
                    .hit_if(!env.nodes[node].is_running(), "disk_corrupted_while_down");
            }
        }
        Hardware::LoseWrite { elsewhere, .. } => disk.segments.lose_next(rng, elsewhere),
        Hardware::Rot {
            structure, harm, ..
        } => {
            if disk.rot(&mut rng, structure, harm) {
                env.probes.hit(cell(structure, harm));
            }
        }
        Hardware::Wipe { .. } => process::wipe(env, node, fault)?,
        Hardware::BadReads { how, .. } => {
            disk.bad_reads = Some(how);
            env.end_with(fault, move |env| {
                env.nodes[node].disk.bad_reads = None;
                Ok(())
            });
        }
        Hardware::StuckDisk { .. } => {
            disk.stuck += 1;
            env.probes.hit_if(is_leader, "leader_disk_stuck");
            env.end_with(fault, move |env| {
                unstick(env, node);
                Ok(())
            });
        }
        Hardware::Disconnect { to, moment, .. } => disconnect(
            env,
            (env.machine_of(node), machine(env, to)),
            moment,
            fault.for_ms * 1_000,
        ),
        Hardware::ClockJump { by_ms, .. } => {
            env.for_neighbors(node, move |env, node| jump(env, node, by_ms));
            jump(env, node, by_ms)?;
        }
        Hardware::ClockStop { .. } => {
            let machine = env.machine_of(node);
            env.probes.hit_if(is_leader, "leader_clock_stopped");
            env.machines[machine].stopped += 1;
            env.end_with(fault, move |env| {
                env.machines[machine].stopped -= 1;
                Ok(())
            });
        }
    }
    Ok(())
}

/// Ends the faults that have no duration. Corruption remains for the node to repair, unless it has
/// given up on the disk.
pub(super) fn heal(env: &mut Env<'_>, node: usize) -> Verdict {
    let member = &mut env.nodes[node];
    member.armed.clear();
    member.disk.healed = true;
    member.disk.segments.cancel_lost_write();
    if member.supported_version != Version::LAST {
        member.supported_version = Version::LAST;
        process::stop(env, node)?;
    }
    restart_corrupt(env, env.process(node))?;
    if env.stream.id == StreamId::DEFAULT {
        process::start(env, node)?;
    }
    Ok(())
}

fn machine(env: &Env<'_>, target: Target) -> usize {
    env.machine_of(env.resolve(target))
}

fn pause(env: &mut Env<'_>, node: usize, fault: &Fault) {
    let machine = env.machine_of(node);
    env.probes.hit_if(env.is_leader(node), "leader_paused");
    env.machines[machine].paused += 1;
    env.end_with(fault, move |env| {
        let Machine { paused, parked, .. } = &mut env.machines[machine];
        *paused -= 1;
        if *paused > 0 {
            return Ok(());
        }
        env.probes
            .hit_if(!parked.is_empty(), "woken_with_a_backlog");
        env.queue.restore(parked);
        env.for_neighbors(node, resume);
        resume(env, env.node_on(machine))
    });
}

fn resume(env: &mut Env<'_>, node: usize) -> Verdict {
    env.nodes[node].process.heard_us = env.now_us;
    shell::step(env, env.process(node), Input::Resumed)?;
    shell::clock::report_wall_clock(env, node)
}

fn hold(env: &mut Env<'_>, machine: usize, channel: Channel, fault: &Fault) {
    env.machines[machine].held.push(channel);
    env.end_with(fault, move |env| {
        let Machine { held, parked, .. } = &mut env.machines[machine];
        held.remove(
            held.iter()
                .position(|other| *other == channel)
                .expect("it was added"),
        );
        env.probes
            .hit_if(!parked.is_empty(), "held_messages_released");
        env.queue.restore(parked);
        Ok(())
    });
}

fn cut(env: &mut Env<'_>, links: Vec<(usize, usize)>, fault: &Fault) {
    links.iter().for_each(|ends| env.network.cut(*ends));
    env.end_with(fault, move |env| {
        links.iter().for_each(|ends| env.network.repair(*ends));
        Ok(())
    });
}

fn disconnect(env: &mut Env<'_>, ends: (usize, usize), moment: Moment, unnoticed_us: u64) {
    env.timeline
        .mark_link_unreliable(ends, env.now_us + unnoticed_us);
    if ends.0 != ends.1 && moment == Moment::Inside {
        env.network.kill_mid_frame(ends, unnoticed_us);
    } else if ends.0 != ends.1 {
        env.probes.hit("connection_died");
        env.network.kill(env.now_us, ends, unnoticed_us);
    }
}

fn set_full(env: &mut Env<'_>, node: usize, is_full: bool) -> Verdict {
    let member = &mut env.nodes[node];
    if !member.is_running() || member.disk.full == is_full {
        return Ok(());
    }
    member.disk.full = is_full;
    begin_sync(env, node);
    report_free_space(env, node)?;
    shell::step(
        env,
        env.process(node),
        Input::Disk(DiskInput::Full(is_full)),
    )
}

/// Advances a node's monotonic clock at once.
fn jump(env: &mut Env<'_>, node: usize, by_ms: u64) -> Verdict {
    if !env.is_awake(node) {
        return Ok(());
    }
    env.nodes[node].impaired.unresponsive_us = env.now_us;
    env.nodes[node].impaired.out_of_contact_us = env.now_us;
    env.nodes[node].impaired.unhealthy_us = env.now_us;
    env.probes.hit(if env.is_leader(node) {
        "leader_clock_jumped"
    } else {
        "follower_clock_jumped"
    });
    let process = env.process(node);
    (0..by_ms / TICK_MS).try_for_each(|_| advance_clock(env, process))
}

fn replace_binary(env: &mut Env<'_>, node: usize, version: Version, fault: &Fault) -> Verdict {
    let old = env.nodes[node].supported_version;
    let may_roll_back = env.oracles.history.version() == version && !env.stream.may_be_finalized;
    if version <= old && !may_roll_back {
        return Ok(());
    }
    env.probes.hit_if(version > old, "program_exchanged");
    env.probes.hit_if(version < old, "program_went_back");
    env.nodes[node].supported_version = version;
    process::crash(env, node, fault)
}
