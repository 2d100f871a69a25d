//! Polls the nodes of a stream at a fixed interval, and gives them what their shells measure.

use kingbus_api::states::{DiskState, NodeRole};
use kingbus_api::status::Status;
use kingbus_base::types::StreamId;
use kingbus_base::version::Version;
use kingbus_node::io::{AdminInput, DiskInput, Input};

use super::env::Env;
use super::node::Reported;
use super::shell::corruption::check_disk_state;
use super::trace::Note;
use crate::engine::shell;
use crate::models::operator::STATUS_TOKEN;
use crate::oracles::{Verdict, Violation};

pub const WATCH_US: u64 = 250_000;

pub(super) fn schedule_poll(env: &mut Env<'_>) {
    env.schedule_task(WATCH_US, None, |env| {
        schedule_poll(env);
        env.stream.is_poll_due = true;
        Ok(())
    });
}

/// Polls every node. After healing, returns the first thing that has not converged.
pub(super) fn poll(env: &mut Env<'_>) -> Result<Option<String>, Violation> {
    for node in env.nodes.indexes() {
        let silent_us = env.nodes[node].impaired.silent_us.unwrap_or(env.now_us);
        env.nodes[node].impaired.silent_us = (!env.is_awake(node)).then_some(silent_us);
    }
    mark_impaired(env);
    report_wall_clocks(env)?;
    env.call_all(|workload, env| workload.before_poll(env))?;
    for node in env.nodes.indexes() {
        if !env.is_awake(node) {
            continue;
        }
        env.call_all(|workload, env| workload.before_status(env, node))?;
        if env.nodes[node].low_disk.is_some() {
            report_free_space(env, node)?;
        }
        let request = AdminInput::Status {
            token: STATUS_TOKEN,
        };
        shell::step(env, env.process(node), Input::Admin(request))?;
    }
    env.call_all(|workload, env| workload.after_poll(env))?;
    let mut pending = None;
    if env.timeline.is_healed() && !env.stream.is_deleted {
        env.notify_all(|workload, env| pending = pending.take().or_else(|| workload.pending(env)))?;
    }
    Ok(pending.map(|text| match env.stream.id {
        StreamId::DEFAULT => text,
        id => format!("stream {id}: {text}"),
    }))
}

pub(super) fn may_end(env: &mut Env<'_>) -> Result<bool, Violation> {
    let mut may_end = true;
    env.notify_all(|workload, env| may_end &= workload.may_end(env))?;
    Ok(may_end)
}

/// Handles a node's answer to the poll.
pub(super) fn status_polled(env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
    let member = &mut env.nodes[node];
    env.oracles.status(node, member.life, status)?;
    // Other leaders are known by their messages.
    if status.role == NodeRole::Leader && env.oracles.members.is_alone(node) {
        env.oracles.leads(node, status.term)?;
    }
    if status.executed.count() > member.reported.executed.count() {
        env.timeline.advanced_us = env.now_us;
    }
    let is_raised = member.reported.cluster_version == Version::MINIMUM.0
        && status.cluster_version == Version::LAST.0;
    member.reported = Reported {
        executed: status.executed.clone(),
        applied: status.applied,
        last: status.last,
        cluster_version: status.cluster_version,
        leads: status.role == NodeRole::Leader,
        has_given_up: member.wiped && status.disk.state == DiskState::Corrupt,
        ..member.reported
    };
    env.probes.hit_if(is_raised, "version_raised");
    env.probes
        .hit_if(member.reported.has_given_up, "emptied_node_noticed");
    check_disk_state(env, node, status)?;
    env.call_all(|workload, env| workload.on_status(env, node, status))?;
    env.note(Note::Status {
        node: status.node,
        leader: status.role == NodeRole::Leader,
        term: status.term,
        commit: status.commit,
        applied: status.applied,
    });
    Ok(())
}

/// Records which nodes, and whether the network, are impaired at this moment.
pub(super) fn mark_impaired(env: &mut Env<'_>) {
    for node in env.nodes.indexes() {
        if !env.is_responsive(node) {
            env.nodes[node].impaired.unresponsive_us = env.now_us;
        }
        if !env.is_responsive_or_paused(node) {
            env.nodes[node].impaired.out_of_contact_us = env.now_us;
        }
        if env.machine(node).paused > 0 {
            for other in 0..env.machines.len() {
                env.timeline
                    .mark_interrupted((env.machine_of(node), other), env.now_us);
            }
        }
        if !env.is_healthy(node) {
            env.nodes[node].impaired.unhealthy_us = env.now_us;
        }
        let member = &mut env.nodes[node];
        if member.disk.full || member.low_disk.is_some() {
            member.impaired.short_of_space_us = Some(env.now_us);
        }
    }
    if env.is_fully_connected() {
        return;
    }
    for from in env.nodes.indexes() {
        for to in env.nodes.indexes() {
            if env.is_cut(from, to) {
                let ends = (env.machine_of(from), env.machine_of(to));
                env.timeline.mark_interrupted(ends, env.now_us);
                env.timeline.unreliable_us = env.timeline.unreliable_us.max(env.now_us);
            }
        }
    }
}

pub(super) fn report_free_space(env: &mut Env<'_>, node: usize) -> Verdict {
    let free = match env.nodes[node].low_disk {
        _ if env.nodes[node].disk.full => 0,
        Some((segments, _)) => segments * env.settings.segment_bytes,
        None => u64::MAX,
    };
    shell::step(env, env.process(node), Input::Disk(DiskInput::Free(free)))
}

fn report_wall_clocks(env: &mut Env<'_>) -> Verdict {
    if env.settings.retain_s + env.settings.admin == 0 || !env.servers.hosts.is_empty() {
        return Ok(());
    }
    env.sources.set_clocks(env.unix_s() as u32);
    for node in env.nodes.indexes() {
        if env.is_awake(node) {
            shell::step(env, env.process(node), Input::Clock(env.wall_clock_s(node)))?;
        }
    }
    Ok(())
}
