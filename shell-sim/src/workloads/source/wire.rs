//! Drives a node's source connection in runs that simulate it byte by byte.

use kingbus_node::io::{Input, SourceInput};
use kingbus_source::Output;

use super::connection::fail_after;
use super::dump::{acknowledge, read_soon, stream_failed};
use super::ingest::give_chunk;
use crate::engine::{Channel, Env, WATCH_US, shell};
use crate::oracles::{Verdict, the_source_is_understood};

/// Feeds an input to a node's source session, if it has one.
pub(super) fn step_session(
    env: &mut Env<'_>,
    node: usize,
    input: kingbus_source::Input,
) -> Verdict {
    let Some(link) = &mut env.nodes[node].link else {
        return Ok(());
    };
    let Some(wire) = &mut link.wire else {
        return Ok(());
    };
    let committed = match input {
        kingbus_source::Input::Committed { seq } => Some(seq),
        _ => None,
    };
    wire.tell(input, env.sources.history(link.history))
        .map_err(the_source_is_understood)?;
    let has_failed = matches!(wire.outputs.back(), Some(Output::Failed(_)));
    if let Some(seq) = committed.filter(|_| !has_failed) {
        wire.owed.committed(seq)?;
    }
    let acknowledged = wire.acknowledged.take();
    acknowledge(env, node, acknowledged)
}

/// Advances the session's clock, which triggers heartbeats and the idle timeout.
pub(super) fn watch_session(env: &mut Env<'_>, node: usize) -> Verdict {
    let is_held = env.machine(node).blocks(Channel::FromSource);
    let Some(link) = &mut env.nodes[node].link else {
        return Ok(());
    };
    let Some(wire) = &mut link.wire else {
        return Ok(());
    };
    wire.tick(WATCH_US / 1_000, env.sources.history(link.history))
        .map_err(the_source_is_understood)?;
    link.is_held |= is_held;
    read_soon(env, node);
    if !is_held {
        env.defer(move |env| drain_session(env, node));
    }
    Ok(())
}

/// Delivers a session's outputs to its node.
pub(super) fn drain_session(env: &mut Env<'_>, node: usize) -> Verdict {
    let process = env.process(node);
    while let Some(link) = &mut env.nodes[node].link
        && let Some(wire) = &mut link.wire
    {
        if let Some(before) = wire.acknowledged.take() {
            acknowledge(env, node, Some(before))?;
            continue;
        }
        let epoch = link.epoch;
        match wire.outputs.pop_front() {
            None => {
                link.is_held = false;
                break;
            }
            Some(Output::Begun) => {
                link.begun = true;
                shell::step(env, process, Input::Source(SourceInput::Begun { epoch }))?;
            }
            Some(Output::Waits(waits)) => shell::step(
                env,
                process,
                Input::Source(SourceInput::Waits { epoch, waits }),
            )?,
            Some(Output::Chunk { seq, body }) => give_chunk(env, node, seq, body)?,
            Some(Output::Failed(failure)) if link.broken || link.refused || link.is_held => {
                env.probes.hit_if(link.broken, "silent_source_noticed");
                fail_after(env, node, epoch, 0, failure);
            }
            Some(Output::Failed(failure)) => stream_failed(env, node, failure)?,
            Some(other) => {
                return Err(the_source_is_understood(format!("{other:?} in a dump")));
            }
        }
        env.run_deferred()?;
    }
    Ok(())
}
