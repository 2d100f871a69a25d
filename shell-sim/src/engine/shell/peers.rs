//! Sends and delivers messages between nodes as frames on the simulated network.

use bytes::Bytes;
use kingbus_base::types::{Index, NodeId};
use kingbus_log::members::Role;
use kingbus_node::config::PROMOTION_LAG_ENTRIES_MAX;
use kingbus_node::envelope::{ENVELOPE_ONLY, Envelope, entry_span};
use kingbus_node::io::{Input, PeerInput};
use kingbus_node::links::IDLE_MS_MAX;
use kingbus_node::links::{Channel as LinkChannel, LINK_TICKS, Meter};
use raft::eraftpb::{Message, MessageType};

use super::corruption::read_body;
use super::step;
use crate::engine::frames::{alter, frame_bytes, kind_name};
use crate::engine::trace::Note;
use crate::engine::{Channel, Env, ProcessId, node_id, node_index};
use crate::models::bugs::ModelBug;
use crate::models::network::{Delivery, Network};
use crate::oracles::{
    Paced, Verdict, a_corrupt_node_does_not_participate, frames_read_back,
    nobody_is_sent_what_it_cannot_read, vote_is_durable,
};

/// A sender notices a broken connection within this time.
const UNNOTICED_US_MAX: u64 = IDLE_MS_MAX * 1_000;
/// A message in the tail of the latencies that takes longer than this disturbs the cluster.
const LATE_US: u64 = 200_000;

pub(super) fn send(env: &mut Env<'_>, process: ProcessId, envelope: Envelope) -> Verdict {
    check_message(env, process.node, &envelope)?;
    let message = &envelope.message;
    let mut note = Note::Sent {
        from: node_id(process.node).0,
        to: envelope.to.0,
        kind: kind_name(message.msg_type),
        term: message.term,
        index: message.index,
        entries: message.entries.len() as u64,
        commit: message.commit,
        lost: false,
    };
    let unreachable = PeerInput::Unreachable(envelope.to);
    if let Delivery::Lost { noticed } = transmit(env, process.node, envelope) {
        if let Note::Sent { lost, .. } = &mut note {
            *lost = true;
        }
        env.probes.hit("message_lost");
        if noticed {
            env.probes.hit("loss_noticed");
            env.input(process, Channel::Local, 1_000, Input::Peer(unreachable));
        }
    }
    env.note(note);
    Ok(())
}

fn transmit(env: &mut Env<'_>, from: usize, envelope: Envelope) -> Delivery {
    let to = node_index(envelope.to);
    let ends = (env.machine_of(from), env.machine_of(to));
    let send = if envelope.is_data() {
        Network::send
    } else {
        Network::send_control
    };
    let Some(frame) = encode(env, from, envelope) else {
        return Delivery::Lost { noticed: true };
    };
    let was_armed = env.network.is_armed_to_break(ends);
    let len = frame.len() as u64;
    let delivery = send(env.network, env.now_us, ends, len, env.settings);
    if was_armed && !env.network.is_armed_to_break(ends) {
        env.probes.hit("connection_died_inside_a_frame");
        env.timeline
            .mark_link_unreliable(ends, env.now_us + UNNOTICED_US_MAX);
    }
    if let Delivery::Arrives(at_us, connection, again_us) = delivery {
        env.probes.hit_if(again_us.is_some(), "message_doubled");
        let is_late = env.settings.tail_ppm > 0 && at_us > env.now_us + LATE_US;
        if is_late {
            env.timeline.mark_link_unreliable(ends, at_us);
        }
        for (at_us, is_copy) in again_us
            .map(|us| (us, true))
            .into_iter()
            .chain([(at_us, false)])
        {
            let frame = frame.clone();
            let task = Box::new(move |env: &mut Env<'_>| {
                if is_late {
                    env.nodes[to].process.heard_late_us = env.now_us;
                }
                receive(env, from, to, frame, connection, is_copy)
            });
            if let Some(datagrams) = &mut env.datagrams {
                env.network.arrived(ends, len);
                datagrams.send(env.stream.id, ends, task);
            } else {
                env.queue
                    .push(at_us, env.stream.id, Some((ends.1, Channel::Peer)), task);
            }
        }
    }
    delivery
}

fn check_message(env: &mut Env<'_>, node: usize, envelope: &Envelope) -> Verdict {
    if !envelope.is_control_message() {
        a_corrupt_node_does_not_participate(node, env.nodes[node].corrupt, "sends a message")?;
    }

    probe_emptied(env, node, &envelope.message);
    let message = &envelope.message;
    let kind = message.msg_type;
    let term = message.term;
    let refused = match kind {
        MessageType::MsgAppendResponse => "append_rejected",
        MessageType::MsgRequestVoteResponse => "vote_refused",
        _ => "pre_vote_refused",
    };
    env.probes.hit_if(message.reject, refused);
    env.probes.hit_if(envelope.gone, "outside_node_is_told");
    match kind {
        MessageType::MsgAppend | MessageType::MsgHeartbeat => {
            probe_leader(env, node, term);
            // Entries that are sent late for another reason are read from the log.
            let fresh = message
                .entries
                .iter()
                .filter(|one| entry_span(one).is_none());
            env.probes.hit_if(fresh.count() > 1, "appends_merged");
            let process = &mut env.nodes[node].process;
            process.heartbeat = Some((term, process.ticks));
            let first = env.oracles.leads(node, term)?;
            env.oracles
                .leader_commits(node, envelope.leader_commit, term)?;
            if first {
                env.stream.elected_us = env.now_us;
                env.nodes[node].process.paced = Paced::default();
                env.probes.hit("leader_elected");
                env.note(Note::Leads {
                    node: node as u64 + 1,
                    term,
                });
            }
        }
        MessageType::MsgRequestVoteResponse if !message.reject => {
            env.probes.hit("vote_granted");
            env.oracles.votes.votes(node, term, message.to)?;
            check_vote(env, node, term, message.to)?;
        }
        MessageType::MsgRequestVote => check_vote(env, node, term, message.from)?,
        MessageType::MsgRequestPreVote => {
            let members = env.oracles.members.last();
            let outside = members.get(envelope.from).is_none();
            env.probes.hit_if(outside, "outside_node_asks_for_votes");
            let process = &env.nodes[node].process;
            let is_instead = process.refused_pre_vote.map(|tick| tick + 1) == Some(process.ticks);
            env.probes.hit_if(is_instead, "campaigned_instead");
        }
        MessageType::MsgRequestPreVoteResponse if message.reject => {
            let process = &mut env.nodes[node].process;
            process.refused_pre_vote = Some(process.ticks);
        }
        MessageType::MsgAppendResponse if !message.reject && !env.nodes[node].disk.lies => {
            let index = Index(message.index);
            env.oracles.answers(node, index, message.term)?;
        }
        MessageType::MsgSnapshot => env.probes.hit("snapshot_sent"),
        MessageType::MsgTimeoutNow => {
            env.probes.hit("leader_handed_over");
            // Leadership moves to a node nearer the source, which takes a while to detect.
            env.timeline.converged_us = None;
        }
        _ => {}
    }
    paces(env, node, envelope)
}

/// Tells a node about the frames that are arriving, as its shell would.
pub(super) fn report_links(env: &mut Env<'_>, process: ProcessId) -> Verdict {
    let node = process.node;
    if env.settings.link_kib_s == 0 || !env.nodes[node].process.ticks.is_multiple_of(LINK_TICKS) {
        return Ok(());
    }
    let now_ms = env.now_us / 1_000;
    for from in 0..env.machines.len() {
        let Some((start_us, len, left)) = env
            .network
            .arriving(env.now_us, (from, env.machine_of(node)))
        else {
            continue;
        };
        let mut meter = Meter::default();
        meter.received(0, start_us / 1_000, LinkChannel::Bulk, len as usize);
        meter.received(0, now_ms, LinkChannel::Bulk, left as usize);
        if let Some(state) = meter.state(node_id(env.node_on(from)), now_ms) {
            step(env, process, Input::Peer(PeerInput::Link(state)))?;
        }
    }
    Ok(())
}

fn check_vote(env: &Env<'_>, node: usize, term: u64, candidate: u64) -> Verdict {
    if env.nodes[node].disk.lies {
        Ok(())
    } else {
        vote_is_durable(node, term, candidate, &env.oracles.logs)
    }
}

/// Checks the rate limit on entries sent to a lagging learner.
fn paces(env: &mut Env<'_>, node: usize, envelope: &Envelope) -> Verdict {
    let message = &envelope.message;
    let lacks_much = message.index + PROMOTION_LAG_ENTRIES_MAX < env.oracles.last_written(node);
    if !lacks_much || message.msg_type != MessageType::MsgAppend || message.entries.is_empty() {
        return Ok(());
    }
    let member = env.oracles.members.of(node).get(envelope.to);
    if member.is_none_or(|member| member.role != Role::Learner) {
        return Ok(());
    }
    env.probes.hit("learner_paced");
    let spans = message.entries.iter().filter_map(entry_span);
    let bytes = spans.map(|span| u64::from(span.len)).sum();
    let bytes_s = env.settings.learner_kib_s << 10;
    env.nodes[node].process.paced.sends(node, bytes, bytes_s)
}

/// Hits the probes for a message that a node sends as leader of `term`.
fn probe_leader(env: &mut Env<'_>, node: usize, term: u64) {
    let Some((last, leader)) = env.oracles.elections.last() else {
        return;
    };
    env.probes.hit_if(term < last, "deposed_leader_speaks");
    env.probes
        .hit_if(term > last + 1, "election_without_winner");
    let again = term > last && node == leader;
    env.probes.hit_if(again, "leader_elected_again");
}

/// Encodes a frame as a shell would, reading payloads from the log. Returns `None` if a payload
/// cannot be read.
fn encode(env: &mut Env<'_>, node: usize, envelope: Envelope) -> Option<Bytes> {
    let read = |span| {
        env.probes.hit("entry_read_from_the_log");
        read_body(env, node, span, "unreadable_for_a_peer")
    };
    let mut bytes = frame_bytes(envelope, read)?;
    if env.plant == Some(ModelBug::AlteredBytes) {
        alter(&mut bytes, &mut env.nodes[node].rng);
    }
    Some(bytes.freeze())
}

/// Hits the probe for a wiped node that grants a vote before it has learned of the wipe.
fn probe_emptied(env: &mut Env<'_>, node: usize, message: &Message) {
    let says = |kind| env.nodes[node].wiped && message.msg_type == kind && !message.reject;
    let votes =
        says(MessageType::MsgRequestVoteResponse) || says(MessageType::MsgRequestPreVoteResponse);
    env.probes.hit_if(votes, "emptied_node_votes");
}

fn receive(
    env: &mut Env<'_>,
    from: usize,
    to: usize,
    frame: Bytes,
    connection: u64,
    is_copy: bool,
) -> Verdict {
    let ends = (env.machine_of(from), env.machine_of(to));
    if !is_copy {
        env.network.arrived(ends, frame.len() as u64);
    }
    let dead = env.nodes[to].core.is_none();
    env.probes.hit_if(dead, "message_to_a_dead_node");
    if dead || env.is_cut(from, to) || !env.network.passes(env.now_us, ends, connection) {
        env.probes.hit_if(!dead, "cut_while_on_its_way");
        return Ok(());
    }
    env.nodes[to].process.heard_us = env.now_us;
    // On a slow link, a node's messages arrive long after it has stopped.
    env.nodes[from].impaired.silent_us = env.nodes[from].impaired.silent_us.map(|_| env.now_us);
    let crc = crate::engine::trace::mark(&frame);
    let from = node_id(from).0;
    env.note(Note::Arrived {
        from,
        to: to as u64 + 1,
        crc,
    });
    let mut envelope = frames_read_back(Envelope::from_frame(frame, &[]))?;
    nobody_is_sent_what_it_cannot_read(to, env.nodes[to].supported_version, &envelope)?;
    // Half of the duplicates claim to come from a different node.
    let nodes = env.machines.len() as u64;
    if is_copy && crc % 2 == 1 && nodes > 2 {
        let others = (1..=nodes).filter(|id| *id != from && *id != to as u64 + 1);
        let other = others.clone().nth(crc as usize / 2 % others.count());
        let other = other.expect("there are more than two");
        (envelope.from, envelope.message.from) = (NodeId(other), other);
        env.probes.hit("impostor");
    }
    let input = PeerInput::over_connection_of(NodeId(from), envelope);
    step(env, env.process(to), Input::Peer(input))
}

/// Returns the commit index in this input if it is a message from a leader. A `ENVELOPE_ONLY` announces no
/// commits.
pub(super) fn announced_commit(input: &Input) -> Option<Index> {
    let Input::Peer(PeerInput::Message(envelope)) = input else {
        return None;
    };
    let message = &envelope.message;
    let leads = matches!(
        message.msg_type,
        MessageType::MsgAppend | MessageType::MsgHeartbeat | ENVELOPE_ONLY
    );
    leads.then_some(Index(message.commit))
}

/// Whether this input answers a leader's request to confirm its leadership.
pub(super) fn confirms_leadership(input: &Input) -> bool {
    let Input::Peer(PeerInput::Message(Envelope { message, .. })) = input else {
        return false;
    };
    message.msg_type == MessageType::MsgHeartbeatResponse && !message.context.is_empty()
}
