//! Loses machines for good, and plays the operator who runs `kingbus recover` once for all streams.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use kingbus_base::types::StreamId;
use kingbus_host::CopyId;
use kingbus_host::recovery::{self, DataDirectory, LogSummary, Outcome, RecoveryPlan, Survivors};
use kingbus_log::members::configured;
use kingbus_log::state::streams::Stream;

use super::faults::{Name, StreamFault};
use super::hosts::Hosts;
use super::operator::StreamOperator;
use super::{FAILOVER_STREAM, LOST_REGISTRY, STREAMS};
use crate::engine::shell::process;
use crate::engine::{Env, PerNode, SimulatedNode, node_id, node_index};
use crate::oracles::streams::recovery_keeps_the_streams::check_plan;
use crate::oracles::{Oracles, Verdict};
use crate::rng::Rng;
use crate::schedule::generate::amid_an_election;
use crate::schedule::{Fault, Schedule, Sides, Target, What};
use crate::workloads::members::recover::{force, forget_wipe, read_stopped};

/// What the operator has read so far, by surviving machine.
type Inspection = Rc<RefCell<BTreeMap<usize, DataDirectory>>>;

/// Adds a disaster to some schedules, often with a survivor whose copies lag.
pub(super) fn extend(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &schedule.settings;
    let is_special = FAILOVER_STREAM.get(settings) + LOST_REGISTRY.get(settings) > 0;
    if STREAMS.get(settings) == 0 || is_special || !rng.chance(500_000) {
        return;
    }
    let nodes = schedule.nodes;
    let at_ms = rng.range(7_000, 12_000);
    let first = rng.range(1, nodes);
    let count = rng.range(nodes / 2, nodes / 2 + 1);
    if rng.chance(600_000) {
        let spread = StreamFault::Move {
            name: Name::A,
            copies: 5,
            first,
        };
        let lag = What::Isolate {
            target: Target::Node((first + count - 1) % nodes + 1),
            sides: Sides::Both,
        };
        schedule
            .faults
            .push(Fault::new(4_500, 0, What::of_workload(spread)));
        schedule.faults.push(Fault::new(at_ms - 1_500, 2_500, lag));
    }
    // A survivor that is removed before it has rejoined rightly raises an alert until it is stopped.
    schedule
        .faults
        .retain(|fault| fault.at_ms < at_ms || !matches!(fault.what, What::Members { .. }));
    // The first attempt at a moment when no acknowledged transaction would be lost takes effect.
    for attempt in 0..4 {
        let disaster = What::of_workload(StreamFault::LoseMachines { count, first });
        schedule
            .faults
            .push(Fault::new(at_ms + 330 * attempt, 0, disaster));
    }
    if rng.chance(600_000) {
        let disaster = What::of_workload(StreamFault::LoseMachines { count, first });
        schedule
            .faults
            .retain(|fault| !matches!(fault.what, What::Members { .. }));
        schedule
            .faults
            .extend(amid_an_election(rng, at_ms - 2_000, disaster));
    }
}

/// Strikes only if every stream has a complete copy on the other machines.
pub(super) fn lose_machines(env: &mut Env<'_>, count: u64, first: u64) -> Verdict {
    let machines = env.machines.len();
    let lost = (first..first + count).map(|number| (number as usize + machines - 1) % machines);
    let lost = Vec::from_iter(lost);
    if !is_recoverable(env, &lost) {
        return Ok(());
    }
    env.probes.hit("machines_lost");
    env.timeline.has_shared_fault = true;
    for node in 0..machines {
        process::stop(env, node)?;
    }
    forget_wipe(env)?;
    let inspection = Inspection::default();
    let hosts = env.workload::<Hosts>().expect("it is enabled");
    let names = env
        .other_streams()
        .map(|stream| (stream.facts.id, hosts.name(stream.facts.id)));
    for (id, name) in Vec::from_iter(names) {
        let lost = lost.clone();
        let inspection = inspection.clone();
        env.in_stream(id, move |env| inspect(env, &lost, &name, &inspection));
    }
    env.in_stream(StreamId::DEFAULT, move |env| {
        inspect(env, &lost, "", &inspection)?;
        recover(env, inspection.take())
    });
    Ok(())
}

/// Executes a host's `Action::Recover`.
pub(super) fn recover_copy(env: &mut Env<'_>, node: usize, stream: &Stream) -> Verdict {
    let log = read_stopped(env, node)?;
    if let Some(new) = recovery::recover_copy(stream, &log).expect("the chosen copy has a log") {
        force(env, node, &new)?;
        env.probes.hit("stream_recovered");
    }
    Ok(())
}

fn is_recoverable(env: &Env<'_>, lost: &[usize]) -> bool {
    let is_sound = |(node, member): (usize, &SimulatedNode)| {
        member.is_absent
            || lost.contains(&env.machine_of(node))
            || !member.wiped && !member.corrupt && !member.disk.segments.is_harmed()
    };
    let survives = |nodes: &PerNode<SimulatedNode>, oracles: &Oracles| {
        let is_complete = |(node, member): (usize, &SimulatedNode)| {
            !member.is_absent && !lost.contains(&env.machine_of(node)) && oracles.can_survive(node)
        };
        nodes.iter().all(is_sound) && nodes.iter().any(is_complete)
    };
    let machines = env.machines.len();
    let operator = env.workload::<StreamOperator>().expect("it is enabled");
    env.oracles
        .members
        .last()
        .voters()
        .eq((0..machines).map(node_id))
        && lost.len() >= machines / 2
        && !env.stream.is_changing_members
        && operator.has_founded_all()
        && survives(env.nodes, env.oracles)
        && env
            .other_streams()
            .all(|stream| stream.facts.is_deleted || survives(&stream.nodes, &stream.oracles))
}

/// Takes one stream's lost copies away, and reads the others.
fn inspect(env: &mut Env<'_>, lost: &[usize], name: &str, inspection: &Inspection) -> Verdict {
    for node in env.nodes.indexes() {
        let machine = env.machine_of(node);
        env.nodes[node].is_absent |= lost.contains(&machine);
        if env.nodes[node].is_absent || env.stream.is_deleted {
            continue;
        }
        let log = LogSummary::of(&read_stopped(env, node)?);
        let mut directories = inspection.borrow_mut();
        let directory = directories.entry(machine).or_default();
        if let Some(hosts) = env.workload::<Hosts>() {
            directory.member = node_id(node);
            directory.saved = hosts.saved(machine);
            directory.default = log;
        } else {
            let copy = CopyId {
                stream: env.stream.id,
                member: node_id(node),
                name: name.to_owned(),
            };
            directory.copies.insert(copy, Some(log));
        }
    }
    Ok(())
}

fn recover(env: &mut Env<'_>, mut directories: BTreeMap<usize, DataDirectory>) -> Verdict {
    let machines = Vec::from_iter(directories.keys().copied());
    let logs = directories
        .iter()
        .map(|(node, found)| (*node, &found.default));
    let (node, _) = LogSummary::most_complete(logs).expect("the logs have one history");
    let own = directories.remove(&node).expect("it was inspected");
    let plan = plan(env, own, directories.into_values().collect());
    force(
        env,
        node,
        plan.cluster.as_ref().expect("too few voters are left"),
    )?;
    env.in_stream(StreamId::DEFAULT, move |env| {
        // By now it is known which streams the forced entries have deleted.
        for stream in env
            .other_streams()
            .filter(|stream| !stream.facts.is_deleted)
        {
            check_plan(&plan, stream)?;
        }
        env.call(|hosts: &mut Hosts, _| {
            hosts.expect_recovery(&plan);
            Ok(())
        })?;
        machines
            .into_iter()
            .try_for_each(|node| process::start(env, node))
    });
    Ok(())
}

/// Half of the operators name the survivors, and fetch their directories only if they have to.
fn plan(env: &mut Env<'_>, own: DataDirectory, others: Vec<DataDirectory>) -> RecoveryPlan {
    // `--survivors` is documented to assume that no survivor has lost a copy.
    let have_copies = env.other_streams().all(|stream| {
        let mut members = stream.oracles.members.last().iter();
        stream.facts.is_deleted || members.all(|member| !stream.nodes[node_index(member.id)].wiped)
    });
    let tries_names = have_copies && env.nodes[node_index(own.member)].rng.chance(500_000);
    let named = others
        .iter()
        .map(|other| configured(other.member))
        .collect();
    let mut survivors = Survivors {
        own,
        others: Vec::new(),
        named,
    };
    let plan = survivors.plan().expect("the survivors are members");
    if tries_names
        && plan
            .streams
            .iter()
            .all(|stream| stream.outcome != Outcome::Undecided)
    {
        env.probes.hit("recovered_without_directories");
        return plan;
    }
    survivors.others = others;
    survivors.plan().expect("the survivors are members")
}
