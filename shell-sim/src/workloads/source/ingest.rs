//! The steps and checks of ingest that are the same for every kind of source.

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_log::chunk::{Chunk, Part};
use kingbus_node::io::{Input, SourceInput};

use crate::engine::trace::Note;
use crate::engine::{Env, node_id};
use crate::models::source::Link;
use crate::oracles::{
    Verdict, check_refusal_persists, only_the_leader_replicates, the_source_is_understood,
};

/// The extra latency to the source from a node that is not near it.
const FAR_US: u64 = 25_000;

/// Draws the one-way latency between a node and a source.
pub(crate) fn source_latency_us(env: &mut Env<'_>, node: usize) -> u64 {
    let longest = env.settings.client_us_max.max(20);
    let near = env.settings.near;
    let is_far = near > 0 && near != node as u64 + 1;
    env.nodes[node].rng.range(20, longest) + FAR_US * u64::from(is_far)
}

/// Checks a node's decision to connect, and opens its link to the source with this number.
pub(crate) fn open_link(env: &mut Env<'_>, node: usize, epoch: Epoch, source: u64) -> Verdict {
    let process = &env.nodes[node].process;
    check_refusal_persists(node, process.has_refused_source)?;
    // No node can detect that it was paused immediately after the confirmation.
    let leads_us = process
        .confirmed_us
        .unwrap_or(env.now_us)
        .saturating_sub(env.stream.elected_us);
    // A sole voter becomes leader without sending any message.
    if !env.oracles.members.is_alone(node) {
        only_the_leader_replicates(node, env.oracles.elections.leader(), leads_us)?;
    }
    env.probes.hit("source_connecting");
    env.nodes[node].link = Some(Link::new(epoch, source));
    env.note(Note::Connect {
        node: node_id(node).0,
        epoch: epoch.0,
    });
    Ok(())
}

/// Closes a node's link if it has this epoch, and returns whether it did.
pub(crate) fn close_link(env: &mut Env<'_>, node: usize, epoch: Epoch) -> bool {
    let was_open = env.nodes[node]
        .link
        .take_if(|link| link.epoch == epoch)
        .is_some();
    if was_open {
        env.note(Note::Disconnect {
            node: node_id(node).0,
            epoch: epoch.0,
        });
    }
    was_open
}

/// Returns the connection if it has this epoch.
pub(crate) fn current(link: &mut Option<Link>, epoch: Epoch) -> Option<&mut Link> {
    link.as_mut().filter(|link| link.epoch == epoch)
}

/// Records where a store without binlog may start on this source, given what the operator asked for.
pub(crate) fn permit_start(env: &mut Env<'_>, facts: &SourceFacts) {
    let settings = env.settings;
    let history = &mut env.oracles.history;
    if settings.begin_now > 0 {
        if !history.can_keep_start(&facts.executed, &facts.purged) {
            history.may_begin_after(facts.executed.clone());
        }
    } else if settings.begin_after == 0 {
        history.may_begin_after(facts.purged.clone());
    }
}

pub(crate) fn give_chunk(env: &mut Env<'_>, node: usize, seq: u64, body: Bytes) -> Verdict {
    let link = env.nodes[node].link.as_mut().expect("it brought the chunk");
    let chunk = Chunk::parse(&body).map_err(|error| the_source_is_understood(error.to_string()))?;
    if let Some(wire) = &mut link.wire {
        wire.owed.proposed(seq, &chunk);
    }
    link.in_parts = matches!(chunk.part, Part::First | Part::Middle);
    env.probes
        .hit_if(chunk.end_position >> 32 > 0, "file_beyond_4_gib");
    env.oracles.history.given(&body, link.history);
    let epoch = link.epoch;
    let crc = crate::engine::trace::mark(&body);
    env.note(Note::Chunk {
        node: node as u64 + 1,
        epoch: epoch.0,
        seq,
        crc,
    });
    env.tell(node, Input::Source(SourceInput::Chunk { epoch, seq, body }));
    Ok(())
}

/// Checks a node's acknowledgement of the transactions before `before`, at the moment when it is sent.
pub(crate) fn check_acknowledgement(env: &mut Env<'_>, history: usize, before: usize) -> Verdict {
    let last = &env.sources.history(history).transactions()[before.saturating_sub(1)..before];
    env.oracles.source_acknowledges(last, false).map(drop)
}
