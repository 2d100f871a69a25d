//! Starts the faults of the schedule at their time or probe, and ends them after their duration or at a
//! probe.

use std::collections::BTreeMap;

use kingbus_base::types::StreamId;

use super::admission::is_admissible;
use super::env::Env;
use super::machine_faults;
use super::messages::Callback;
use super::queue::Task;
use super::trace::Note;
use super::watch::mark_impaired;
use super::workload::Workload;
use crate::oracles::Verdict;
use crate::schedule::Fault;

#[derive(Default)]
pub(super) struct Faults {
    /// The faults whose time has come, and that wait for their probe.
    waiting: Vec<Fault>,
    active: BTreeMap<u64, Active>,
    last_number: u64,
    /// The machine on which the latest awaited probe was hit.
    pub involved: usize,
}

struct Active {
    fault: Fault,
    stream: StreamId,
    end: Task,
}

impl Env<'_> {
    /// Calls `end` once: when a fault's duration is over, at its `until` probe, or when all faults heal.
    pub fn when_over<W: Workload>(&mut self, fault: &Fault, end: impl Callback<W>) {
        self.end_with(fault, |env| env.call(end));
    }

    pub fn has_active_faults(&self) -> bool {
        !self.faults.active.is_empty()
    }

    pub(super) fn end_with(
        &mut self,
        fault: &Fault,
        task: impl FnOnce(&mut Env<'_>) -> Verdict + 'static,
    ) {
        self.faults.last_number += 1;
        let number = self.faults.last_number;
        let active = Active {
            fault: fault.clone(),
            stream: self.stream.id,
            end: Box::new(task),
        };
        self.faults.active.insert(number, active);
        self.probes.awaited.extend(fault.until);
        self.schedule_task(fault.for_ms.max(1) * 1_000, None, move |env| {
            end(env, number)
        });
    }
}

/// A fault precedes every other event of the same time.
pub(super) fn schedule_all(env: &mut Env<'_>) {
    for fault in env.schedule.faults.iter().cloned() {
        env.schedule_task(fault.at_ms * 1_000, None, move |env| {
            if let Some(probe) = fault.when {
                env.probes.awaited.push(probe);
                env.faults.waiting.push(fault);
            } else {
                start(env, fault, StreamId::DEFAULT);
            }
            Ok(())
        });
    }
}

/// Ends and starts the faults that have waited for the probes of the current event.
pub(super) fn follow_probes(env: &mut Env<'_>) {
    while let Some((probe, machine)) = env.probes.reached.pop() {
        env.faults.involved = machine;
        let over = env
            .faults
            .active
            .iter()
            .filter(|(_, active)| active.fault.until == Some(probe));
        for (number, stream) in
            Vec::from_iter(over.map(|(number, active)| (*number, active.stream)))
        {
            env.probes.hit("fault_ended_at_a_probe");
            env.in_stream(stream, move |env| end(env, number));
        }
        for fault in Vec::from_iter(
            env.faults
                .waiting
                .extract_if(.., |fault| fault.when == Some(probe)),
        ) {
            env.probes.hit("fault_started_at_a_probe");
            start(env, fault, env.stream.id);
        }
    }
}

/// A fault strikes the stream that it names if that exists, and otherwise `usual`.
fn start(env: &mut Env<'_>, fault: Fault, usual: StreamId) {
    let streams = env
        .other_streams()
        .map(|other| &other.facts)
        .chain([&*env.stream]);
    let live = streams
        .filter(|stream| !stream.is_deleted)
        .map(|stream| stream.id);
    let live = Vec::from_iter(live);
    let stream = fault
        .stream
        .map(StreamId)
        .filter(|id| live.contains(id))
        .unwrap_or(usual);
    env.in_stream(stream, move |env| strike(env, &fault));
}

fn strike(env: &mut Env<'_>, fault: &Fault) -> Verdict {
    if env.timeline.is_healed() {
        return Ok(());
    }
    let mut is_admitted = is_admissible(env, &fault.what);
    env.notify_all(|workload, env| is_admitted &= workload.admits(env, &fault.what))?;
    if !is_admitted {
        env.probes.hit("fault_not_admitted");
        env.note(Note::Fault(format!("not admitted: {fault}")));
        return Ok(());
    }
    env.note(Note::Fault(fault.to_string()));
    env.timeline.struck_us = env.now_us;
    env.timeline.has_shared_fault |= machine_faults::is_shared(&fault.what);
    env.timeline.disturbed_us = env.now_us;
    machine_faults::strike(env, fault)?;
    env.call_all(|workload, env| workload.strike(env, fault))?;
    mark_impaired(env);
    env.for_neighbors(0, |env, _| {
        mark_impaired(env);
        Ok(())
    });
    Ok(())
}

fn end(env: &mut Env<'_>, number: u64) -> Verdict {
    let Some(active) = env.faults.active.remove(&number) else {
        return Ok(());
    };
    env.note(Note::Fault(format!("over: {}", active.fault.what)));
    env.timeline.disturbed_us = env.now_us;
    mark_impaired(env);
    (active.end)(env)
}

/// Ends all faults and starts everything. The streams must then converge in time.
pub(super) fn heal(env: &mut Env<'_>) -> Verdict {
    mark_impaired(env);
    env.timeline.healed_us = Some(env.now_us);
    env.note(Note::Healed);
    env.network.heal();
    if let Some(datagrams) = &mut env.datagrams {
        datagrams.transport.heal();
    }
    env.for_neighbors(0, |env, _| heal_stream(env));
    heal_stream(env)
}

fn heal_stream(env: &mut Env<'_>) -> Verdict {
    let own = env
        .faults
        .active
        .iter()
        .filter(|(_, active)| active.stream == env.stream.id);
    for number in Vec::from_iter(own.map(|(number, _)| *number)) {
        end(env, number)?;
    }
    for node in env.nodes.indexes() {
        machine_faults::heal(env, node)?;
    }
    env.call_all(|workload, env| workload.heal(env))
}
