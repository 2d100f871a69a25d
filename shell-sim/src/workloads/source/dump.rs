//! Carries a source's events to a node, and the node's acknowledgements back.

use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::io::{Input, SourceInput, StoredFile};
use kingbus_source::{Failure, HistoryMismatch};

use super::connection::{Connections, fail_after};
use super::ingest::{check_acknowledgement, current, give_chunk, source_latency_us};
use super::servers::source_misbehaves;
use super::wire::{drain_session, step_session};
use crate::engine::trace::Note;
use crate::engine::{Channel, Env};
use crate::models::bugs::ModelBug;
use crate::models::source::mariadb::reached_by;
use crate::oracles::{
    PURGED, Verdict, check_dump_request, check_loss, check_missing_link, check_override,
    no_silent_merge, the_source_is_understood,
};
use crate::schedule::Misbehavior;

/// The maximum number of events per read.
const EVENTS_MAX: u64 = 24;

/// The share of reads from a garbling source that are affected.
const GARBLED_PPM: u64 = 100_000;

pub(super) fn dump_source(
    env: &mut Env<'_>,
    node: usize,
    epoch: Epoch,
    (executed, doubtful): (GtidSet, GtidSet),
    stored: Option<StoredFile>,
) -> Verdict {
    env.probes.hit("dump_requested");
    let is_busy = source_misbehaves(env, Misbehavior::RefuseDumps);
    let member = &mut env.nodes[node];

    let Some(link) = current(&mut member.link, epoch) else {
        return Ok(());
    };
    let history = link.history;
    let has_wire = link.wire.is_some();
    let source = env.sources.history(history);
    let mut excluded = executed.clone();
    if let Some(facts) = link.facts.as_ref().filter(|_| source.is_mariadb()) {
        // A node can only guess which GTIDs precede the purged position.
        excluded.subtract(&doubtful);
        excluded.union(&reached_by(&facts.purged, &executed));
    }
    no_silent_merge(link.number, link.facts.as_ref(), &excluded, &doubtful)?;
    check_dump_request(&excluded, source.purged(), &env.oracles.history)?;
    let busy = (is_busy && !has_wire).then_some("1041: Out of memory");
    let refusal = source.refuses(&executed).or(busy);
    link.refused = refusal.is_some();
    if has_wire {
        let executed = executed.clone();
        let doubtful = doubtful.clone();
        let stored = stored.clone();
        step_session(
            env,
            node,
            kingbus_source::Input::Dump {
                executed,
                doubtful,
                stored,
            },
        )?;
    }
    if let Some(error) = refusal {
        env.probes.hit("dump_refused_by_the_source");
        if has_wire {
            read_soon(env, node);
            return Ok(());
        }
        let us = source_latency_us(env, node);
        fail_after(env, node, epoch, us, error.into());
        return Ok(());
    }
    probe_switch(env, stored.as_ref(), history);
    let source = env.sources.history(history);
    let link = env.nodes[node].link.as_mut().expect("it was there");
    let (from, known) = link.dump(source, (executed, doubtful), stored);
    let waits = source.semi_sync.is_there();
    env.probes.hit_if(
        waits && known > source.semi_sync.acknowledged,
        "acknowledged_by_the_request",
    );
    env.note(Note::Dump {
        node: node as u64 + 1,
        epoch: epoch.0,
        from: from as u64,
    });
    acknowledge_soon(env, node, Some(known), true);
    read_soon(env, node);
    Ok(())
}

/// Lets all nodes read what is new in their source's binlog.
pub(super) fn wake_dumps(env: &mut Env<'_>) {
    env.nodes.indexes().for_each(|node| read_soon(env, node));
}

/// Schedules a read from the source, unless one is pending.
pub(super) fn read_soon(env: &mut Env<'_>, node: usize) {
    let Some(link) = env.nodes[node]
        .link
        .as_mut()
        .filter(|link| !link.is_reading)
    else {
        return;
    };
    link.is_reading = true;
    let epoch = link.epoch;
    let us = source_latency_us(env, node);
    env.deliver(
        env.process(node),
        Channel::FromSource,
        us,
        move |connections, env| read_events(connections, env, node, epoch),
    );
}

fn read_events(
    connections: &mut Connections,
    env: &mut Env<'_>,
    node: usize,
    epoch: Epoch,
) -> Verdict {
    maybe_garble(env, node);
    let member = &mut env.nodes[node];

    let Some(link) = current(&mut member.link, epoch).filter(|link| !link.broken) else {
        return Ok(());
    };
    link.is_reading = false;
    let events = member.rng.range(1, EVENTS_MAX);
    let source = env.sources.history(link.history);
    let pumped = match link.pump(source, events) {
        Ok(pumped) => pumped,
        Err(failure) => return stream_failed(env, node, failure),
    };
    let begins = link.has_dump() && !std::mem::replace(&mut link.begun, true);
    env.probes.hit_if(pumped.full, "source_not_read");
    env.probes
        .hit_if(pumped.needs_header, "dump_started_by_index");
    let skipped = pumped.known_before.is_some();
    env.probes.hit_if(skipped, "acknowledged_by_passing_over");
    let inside = link.in_parts || link.inside() && member.rng.chance(100_000);
    acknowledge_soon(env, node, pumped.known_before, true);
    if pumped.more {
        read_soon(env, node);
    }
    if inside {
        connections.cut_if_armed(env, node);
    }
    if begins {
        // A source sends its file name immediately, whatever follows.
        let begun = SourceInput::Begun { epoch };
        env.tell(node, Input::Source(begun));
    }
    env.defer(move |env| give_chunks(env, node, epoch));
    Ok(())
}

/// Decides whether the next read of a node's dump is garbled.
fn maybe_garble(env: &mut Env<'_>, node: usize) {
    if !source_misbehaves(env, Misbehavior::Garble) {
        return;
    }
    let member = &mut env.nodes[node];
    if let Some(link) = member
        .link
        .as_mut()
        .filter(|_| member.rng.chance(GARBLED_PPM))
    {
        link.garble(member.rng.draw());
    }
}

/// Checks an error that a node detected in its source's stream.
pub(super) fn stream_failed(env: &mut Env<'_>, node: usize, failure: Failure) -> Verdict {
    let link = env.nodes[node].link.as_ref().expect("it was read");
    let source = env.sources.history(link.history);
    let history = &env.oracles.history;
    match &failure.mismatch {
        Some(HistoryMismatch::Lost(_)) => {
            check_loss(source.uuid(), env.sources, history)?;
            let is_complete = |facts: &SourceFacts| facts.executed.contains_set(history.executed());
            if link.facts.as_ref().is_some_and(is_complete) && !source.is_mariadb() {
                check_override(history)?;
            }
            env.probes.hit("lost_tail_noticed_in_the_file");
        }
        // The command that skips them is checked.
        Some(HistoryMismatch::NeverSent(_)) => env.probes.hit("gtids_never_sent"),
        Some(HistoryMismatch::Unlinked(file)) => {
            check_missing_link(*file, source, history)?;
            env.probes.hit("file_without_link");
        }
        None if link.is_garbled => env.probes.hit("garbled_event_noticed"),
        Some(HistoryMismatch::LastIsGone) | None if failure.text.contains(PURGED) => {
            env.probes.hit("missing_noticed_in_the_file");
        }
        Some(HistoryMismatch::LastIsGone) | None => {
            return Err(the_source_is_understood(failure.text));
        }
    }
    fail_after(env, node, link.epoch, 0, failure);
    Ok(())
}

/// Gives a node one chunk after another, for as long as it keeps the connection.
pub(crate) fn give_chunks(env: &mut Env<'_>, node: usize, epoch: Epoch) -> Verdict {
    while let Some(link) = current(&mut env.nodes[node].link, epoch)
        && let Some((seq, body)) = link.chunk()
    {
        if env.plant == Some(ModelBug::EarlyAcknowledgement) {
            let before = link.acknowledge(seq);
            acknowledge(env, node, before)?;
        }
        give_chunk(env, node, seq, body)?;
        env.run_deferred()?;
    }
    drain_session(env, node)
}

/// Checks and sends a node's acknowledgement of all transactions before `before`.
pub(super) fn acknowledge(env: &mut Env<'_>, node: usize, before: Option<usize>) -> Verdict {
    if let Some((before, link)) = before.zip(env.nodes[node].link.as_ref()) {
        check_acknowledgement(env, link.history, before)?;
    }
    acknowledge_soon(env, node, before, false);
    Ok(())
}

/// Schedules an acknowledgement of all transactions before `before`. `by_itself` means that the
/// source infers it from skipping transactions in the dump request.
fn acknowledge_soon(env: &mut Env<'_>, node: usize, before: Option<usize>, by_itself: bool) {
    if let Some((before, link)) = before.zip(env.nodes[node].link.as_ref()) {
        let history = link.history;
        let over = link.wire.as_ref().map(|_| (node, link.epoch));
        let us = source_latency_us(env, node);
        env.send(
            node,
            Channel::ToSource,
            us,
            move |_: &mut Connections, env| {
                if over.is_some_and(|link| is_broken(env, link)) {
                    env.probes.hit("acknowledgement_never_arrived");
                    return Ok(());
                }
                source_acknowledged(env, history, before, by_itself)
            },
        );
    }
}

/// Whether this source connection of a node is closed or broken.
fn is_broken(env: &Env<'_>, (node, epoch): (usize, Epoch)) -> bool {
    env.nodes[node]
        .link
        .as_ref()
        .is_none_or(|link| link.broken || link.epoch != epoch)
}

/// Handles an explicit or implicit acknowledgement that arrives at the source.
fn source_acknowledged(
    env: &mut Env<'_>,
    history: usize,
    before: usize,
    by_itself: bool,
) -> Verdict {
    let Some(source) = env.sources.present(history) else {
        return Ok(());
    };
    let known = source.semi_sync.acknowledged;
    if !source.up || !source.semi_sync.is_there() || before <= known {
        return Ok(());
    }
    let told = &source.transactions()[known..before];
    let to_itself = env.oracles.source_acknowledges(told, by_itself)?;
    let is_ahead = !env.oracles.has_applied_the_acknowledged();
    env.probes
        .hit_if(is_ahead, "acknowledged_before_it_was_applied");
    env.probes
        .hit_if(to_itself, "source_acknowledged_to_itself");
    let files = source.files().len();
    let again = source.acknowledge(before);
    if source.files().len() > files {
        wake_dumps(env);
    }
    env.probes.hit_if(again, "semi_sync_again");
    env.note(Note::Acknowledged {
        before: before as u64,
    });
    Ok(())
}

/// Hits the probes for a dump that starts after a file from another source.
fn probe_switch(env: &mut Env<'_>, stored: Option<&StoredFile>, history: usize) {
    let Some(stored) = stored.filter(|stored| !stored.of_source) else {
        return;
    };
    let files = env.sources.history(history).files();
    let behind = files.iter().any(|file| file.name <= stored.name);
    env.probes.hit("source_switched");
    env.probes
        .hit_if(behind, "source_switched_to_lower_file_numbers");
}
