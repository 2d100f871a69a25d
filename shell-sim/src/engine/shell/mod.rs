//! Plays the shell's part for a node: feeds it inputs, and executes its effects.
//!
//! The functions here call workloads, so a workload has to [defer](Env::defer) them.

pub(crate) mod clock;
pub(crate) mod corruption;
pub(crate) mod disk;
mod peers;
pub(crate) mod process;
pub(crate) mod recorded;
pub(crate) mod recovery;
mod startup_corruption;

use kingbus_base::types::{Index, ReplicaId, Slice};
use kingbus_log::{RECORD_HEADER_LEN, RecordHeader, record_start};
use kingbus_node::io::{AdminEffect, Effect, Input, PeerInput, ReplicaEffect, Serving};

use super::env::Env;
use super::messages::refusal;
use super::node::{ProcessId, node_id};
use super::trace::Note;
use crate::engine::watch::status_polled;
use crate::models::operator::STATUS_TOKEN;
use crate::oracles::{
    Verdict, a_corrupt_node_does_not_participate, a_dump_ends_once, check_sent_entry,
    memory_is_bounded,
};

/// A node's queue bounds are checked once per this many inputs.
const BOUNDS_INPUTS: u64 = 16;

/// Feeds an input to a node, unless its process has ended, and executes the effects.
pub(crate) fn step(env: &mut Env<'_>, process: ProcessId, input: Input) -> Verdict {
    let node = process.node;
    if !matches!(input, Input::Tick) {
        clock::catch_up(env, process)?;
    }
    if !env.runs(process) {
        return Ok(());
    }
    observe(env, node, &input)?;
    let core = env.nodes[node].core.as_mut().expect("it runs");
    let commit_before = core.commit();
    let known = peers::announced_commit(&input).map(|announced| announced.max(commit_before));
    *env.acting = Some(node);
    core.step(input);
    *env.acting = None;
    env.probes.hit_if(
        known.is_some_and(|known| known < core.commit()),
        "follower_found_a_commit",
    );
    let commit = core.commit();
    env.oracles.knows_committed(node, commit);
    env.stream.inputs += 1;
    if env.stream.inputs.is_multiple_of(BOUNDS_INPUTS) {
        memory_is_bounded(node, &core.bounds())?;
    }
    drain(env, process)?;
    // Only the effects show which membership changes the node has applied in this step.
    if commit > commit_before && env.runs(process) {
        env.oracles.follower_commits(node, commit)?;
    }
    Ok(())
}

/// Returns the dump that an effect is for.
pub(crate) fn dump_of(effect: &ReplicaEffect) -> ReplicaId {
    let (ReplicaEffect::Send { replica, .. }
    | ReplicaEffect::Refuse { replica, .. }
    | ReplicaEffect::Eof { replica }
    | ReplicaEffect::Close { replica }) = effect;
    *replica
}

fn observe(env: &mut Env<'_>, node: usize, input: &Input) -> Verdict {
    env.probes.machine = env.machine_of(node);
    env.oracles.members.step(node);
    if let Some(recorded) = &mut env.recorded {
        recorded.input(node, input);
    }
    let process = &mut env.nodes[node].process;
    if let Some(ticker) = &mut process.ticker {
        ticker.observe(input);
    }
    if peers::confirms_leadership(input) {
        process.confirmed_us.get_or_insert(env.now_us);
    }
    if matches!(input, Input::Peer(PeerInput::Message(envelope)) if envelope.gone) {
        process.removed_us = env.now_us;
    }
    if let Input::Admin(request) = input {
        let applied = Index(env.oracles.state.next(node).0 - 1);
        process.requests.asked(request, process.ticks, applied);
    }
    if matches!(input, Input::Tick | Input::Peer(_)) {
        return Ok(());
    }
    env.notify_all(|workload, env| workload.on_input(env, node, input))
}

fn drain(env: &mut Env<'_>, process: ProcessId) -> Verdict {
    let node = process.node;
    while env.runs(process) {
        let core = env.nodes[node].core.as_mut().expect("it runs");
        *env.acting = Some(node);
        let next = core.poll();
        *env.acting = None;
        if let Some(recorded) = &mut env.recorded {
            recorded.polled(node, core, next.as_ref());
        }
        let Some(effect) = next else { break };
        // An event changes nothing outside the process, so it is not a distinct crash point.
        if !matches!(effect, Effect::Event(_))
            && let Some(fault) = process::count_effect(env, node)
        {
            env.probes.hit("crash_between_effects");
            return process::crash(env, node, &fault);
        }
        execute(env, process, effect)?;
    }
    Ok(())
}

fn execute(env: &mut Env<'_>, process: ProcessId, effect: Effect) -> Verdict {
    let node = process.node;
    if let Effect::Replica(effect) = &effect {
        check_dump_effect(env, node, effect)?;
    }
    if !matches!(effect, Effect::Peer(_)) {
        env.call_all(|workload, env| workload.on_effect(env, node, &effect))?;
    }
    let state = &mut env.nodes[node].process.shell;
    match effect {
        Effect::Peer(envelope) => peers::send(env, process, envelope)?,
        Effect::Disk(effect) => disk::execute(env, process, effect)?,
        Effect::Admin(effect) => admin_effect(env, node, effect)?,
        Effect::Serving(serving) => set_serving(env, node, serving)?,
        Effect::Members(members) => state.members = members,
        Effect::Accounts(accounts) => state.accounts.set(accounts),
        Effect::Source(_) | Effect::Replica(_) | Effect::Event(_) => {}
    }
    Ok(())
}

fn set_serving(env: &mut Env<'_>, node: usize, serving: Serving) -> Verdict {
    let member = &mut env.nodes[node];
    let yes = matches!(serving, Serving::Yes { .. });
    if let Serving::Yes {
        version,
        binlog_checksum,
        ..
    } = serving
    {
        a_corrupt_node_does_not_participate(node, member.corrupt, "serves")?;
        member.process.greeting = Some((version, binlog_checksum));
    }
    env.probes
        .hit_if(member.process.serves && !yes, "stopped_serving");
    member.process.serves = yes;
    env.note(Note::Serving {
        node: node_id(node).0,
        yes,
    });
    Ok(())
}

fn check_dump_effect(env: &mut Env<'_>, node: usize, effect: &ReplicaEffect) -> Verdict {
    let member = &mut env.nodes[node];
    let ReplicaEffect::Send { replica, body, .. } = effect else {
        member.process.ended_dumps.insert(dump_of(effect));
        return Ok(());
    };
    a_dump_ends_once(node, member.process.ended_dumps.contains(replica))?;
    a_corrupt_node_does_not_participate(node, member.corrupt, "sends to a replica")?;
    body.map_or(Ok(()), |slice| check_sent(env, node, slice))
}

fn check_sent(env: &Env<'_>, node: usize, Slice { span, .. }: Slice) -> Verdict {
    let segments = &env.nodes[node].disk.segments;
    if segments.is_deleted(span.segment) {
        return Ok(());
    }
    let head = segments.read_as_written(
        span.segment,
        record_start(span).1,
        RECORD_HEADER_LEN as usize,
    );
    RecordHeader::parse(&head).map_or(Ok(()), |header| {
        check_sent_entry(node, header.index, env.oracles.state.next(node))
    })
}

fn admin_effect(env: &mut Env<'_>, node: usize, effect: AdminEffect) -> Verdict {
    let process = &mut env.nodes[node].process;
    let token = match effect {
        AdminEffect::Status {
            token: STATUS_TOKEN,
            status,
        } => return status_polled(env, node, &status),
        AdminEffect::Renumber { node: id } => return process::renumber(env, node, id),
        AdminEffect::RequestRepairCopies { .. } | AdminEffect::VerifyArchive { .. } => {
            return Ok(());
        }
        AdminEffect::Status { token, .. } | AdminEffect::Catalog { token, .. } => token,
        AdminEffect::Done { token }
        | AdminEffect::Refused { token, .. }
        | AdminEffect::Files { token, .. }
        | AdminEffect::Found { token, .. }
        | AdminEffect::Served { token, .. }
        | AdminEffect::Schemas { token, .. } => {
            process
                .requests
                .answered(node, token, refusal(&effect), env.oracles)?;
            token
        }
    };
    let handler = process.reply_handlers.remove(&token);
    handler.expect("every request has a handler")(env, effect)
}
