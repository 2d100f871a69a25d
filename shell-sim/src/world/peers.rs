//! Sends and delivers messages between nodes as frames on the simulated network.

use bytes::Bytes;
use kingbus_base::types::{Index, NodeId};
use kingbus_log::members::Role;
use kingbus_node::config::PROMOTION_LAG_ENTRIES_MAX;
use kingbus_node::envelope::{ENVELOPE_ONLY, Envelope, entry_span};
use kingbus_node::io::{Input, PeerInput};
use kingbus_node::links::{Channel, LINK_TICKS, Meter};
use raft::eraftpb::MessageType;

use super::{Event, World};
use crate::engine::frames::{alter, frame_bytes, kind_name};
use crate::engine::trace::Note;
use crate::models::bugs::ModelBug;
use crate::models::network::{Delivery, Network};
use crate::oracles::{
    Paced, Violation, frames_read_back, nobody_is_sent_what_it_cannot_read, vote_is_durable,
};

/// A sender notices a broken connection within this time.
const UNNOTICED_US_MAX: u64 = 3_000_000;

impl World {
    pub(super) fn send(
        &mut self,
        node: usize,
        life: u64,
        envelope: Envelope,
    ) -> Result<(), Violation> {
        if !envelope.is_control_message() {
            self.corrupt_is_silent(node, "sends a message")?;
        }
        let (from, to) = (node, envelope.to.0 as usize - 1);
        self.probe_emptied(node, &envelope.message);
        let message = &envelope.message;
        let (kind, term) = (message.msg_type, message.term);
        let refused = match kind {
            MessageType::MsgAppendResponse => "append_rejected",
            MessageType::MsgRequestVoteResponse => "vote_refused",
            _ => "pre_vote_refused",
        };
        self.probes.hit_if(message.reject, refused);
        self.probes.hit_if(envelope.gone, "outside_node_is_told");
        match kind {
            MessageType::MsgAppend | MessageType::MsgHeartbeat => {
                self.probe_leader(node, term);
                self.hosts[node].maintenance.heartbeat = Some((term, 0));
                let first = self.oracles.leads(node, term)?;
                self.oracles
                    .leader_commits(node, envelope.leader_commit, term)?;
                if first {
                    self.timeline.mark_elected(self.now_us);
                    self.hosts[node].paced = Paced::default();
                    self.probes.hit("leader_elected");
                    self.note(Note::Leads {
                        node: node as u64 + 1,
                        term,
                    });
                }
            }
            MessageType::MsgRequestVoteResponse if !message.reject => {
                self.oracles.votes.votes(node, term, message.to)?;
                self.check_vote(node, term, message.to)?;
            }
            MessageType::MsgRequestVote => self.check_vote(node, term, message.from)?,
            MessageType::MsgRequestPreVote => {
                let members = self.oracles.members.last();
                let outside = members.get(envelope.from).is_none();
                self.probes.hit_if(outside, "outside_node_asks_for_votes");
            }
            MessageType::MsgAppendResponse if !message.reject && !self.hosts[node].disk.lies => {
                let index = Index(message.index);
                self.oracles.answers(node, index, message.term)?;
            }
            MessageType::MsgSnapshot => self.probes.hit("snapshot_sent"),
            MessageType::MsgTimeoutNow => {
                self.probes.hit("leader_handed_over");
                // Leadership moves to a node nearer the source, which takes a while to detect.
                self.rest = None;
            }
            _ => {}
        }
        self.paces(node, &envelope)?;
        let mut note = Note::Sent {
            from: from as u64 + 1,
            to: to as u64 + 1,
            kind: kind_name(kind),
            term,
            index: message.index,
            entries: message.entries.len() as u64,
            commit: message.commit,
            lost: false,
        };
        let send = if envelope.is_data() {
            Network::send
        } else {
            Network::send_control
        };
        let Some(frame) = self.frame_bytes(node, life, envelope) else {
            // Behave as if the connection had dropped the message.
            self.after(
                1_000,
                Event::Unreachable {
                    node,
                    life,
                    peer: to,
                },
            );
            return Ok(());
        };
        let len = frame.len() as u64;
        let waited = self.network.is_armed_to_break((from, to));
        let fate = send(
            &mut self.network,
            self.now_us,
            (from, to),
            len,
            &self.schedule.settings,
        );
        let died = waited && !self.network.is_armed_to_break((from, to));
        self.probes.hit_if(died, "connection_died_inside_a_frame");
        if died {
            self.timeline
                .mark_unreliable(self.now_us + UNNOTICED_US_MAX);
        }
        match fate {
            Delivery::Arrives(at, connection, again) => {
                self.probes.hit_if(again.is_some(), "message_doubled");
                if let Some(at) = again {
                    let frame = frame.clone();
                    self.at(
                        at,
                        Event::Frame {
                            from,
                            to,
                            frame,
                            connection,
                            copy: true,
                        },
                    );
                }
                self.at(
                    at,
                    Event::Frame {
                        from,
                        to,
                        frame,
                        connection,
                        copy: false,
                    },
                );
            }
            Delivery::Lost { noticed } => {
                if let Note::Sent { lost, .. } = &mut note {
                    *lost = true;
                }
                self.probes.hit("message_lost");
                if noticed {
                    self.probes.hit("loss_noticed");
                    self.after(
                        1_000,
                        Event::Unreachable {
                            node,
                            life,
                            peer: to,
                        },
                    );
                }
            }
        }
        self.note(note);
        Ok(())
    }

    /// Tells a node about the frames that are arriving, as its shell would.
    pub(super) fn report_links(&mut self, node: usize, life: u64) -> Result<(), Violation> {
        if self.schedule.settings.link_kib_s == 0
            || !self.hosts[node].process.ticks.is_multiple_of(LINK_TICKS)
        {
            return Ok(());
        }
        let now_ms = self.now_us / 1_000;
        for from in 0..self.hosts.len() {
            let Some((start_us, len, left)) = self.network.arriving(self.now_us, (from, node))
            else {
                continue;
            };
            let mut meter = Meter::default();
            meter.received(0, start_us / 1_000, Channel::Default, len as usize);
            meter.received(0, now_ms, Channel::Default, left as usize);
            if let Some(state) = meter.state(NodeId(from as u64 + 1), now_ms, true) {
                self.input(node, life, Input::Peer(PeerInput::Link(state)))?;
            }
        }
        Ok(())
    }

    fn check_vote(&self, node: usize, term: u64, candidate: u64) -> Result<(), Violation> {
        match self.hosts[node].disk.lies {
            true => Ok(()),
            false => vote_is_durable(node, term, candidate, &self.oracles.logs),
        }
    }

    /// Checks the rate limit on entries sent to a lagging learner.
    fn paces(&mut self, node: usize, envelope: &Envelope) -> Result<(), Violation> {
        let message = &envelope.message;
        let lacks_much =
            message.index + PROMOTION_LAG_ENTRIES_MAX < self.oracles.last_written(node);
        if !lacks_much || message.msg_type != MessageType::MsgAppend || message.entries.is_empty() {
            return Ok(());
        }
        let member = self.oracles.members.of(node).get(envelope.to);
        if member.is_none_or(|member| member.role != Role::Learner) {
            return Ok(());
        }
        self.probes.hit("learner_paced");
        let spans = message.entries.iter().filter_map(entry_span);
        let bytes = spans.map(|span| u64::from(span.len)).sum();
        let bytes_s = self.schedule.settings.learner_kib_s << 10;
        self.hosts[node].paced.sends(node, bytes, bytes_s)
    }

    /// Hits the probes for a message that a node sends as leader of `term`.
    fn probe_leader(&mut self, node: usize, term: u64) {
        let Some((last, leader)) = self.oracles.elections.last() else {
            return;
        };
        self.probes.hit_if(term < last, "deposed_leader_speaks");
        self.probes
            .hit_if(term > last + 1, "election_without_winner");
        let again = term > last && node == leader;
        self.probes.hit_if(again, "leader_elected_again");
    }

    /// Encodes a frame as a shell would, reading payloads from the log. Returns `None` if a payload
    /// cannot be read.
    fn frame_bytes(&mut self, node: usize, life: u64, envelope: Envelope) -> Option<Bytes> {
        let read = |span| {
            self.probes.hit("entry_read_from_the_log");
            self.read_body(node, life, span, "peer")
        };
        let mut bytes = frame_bytes(envelope, read)?;
        if self.plant == Some(ModelBug::AlteredBytes) {
            alter(&mut bytes, &mut self.hosts[node].rng);
        }
        Some(bytes.freeze())
    }

    pub(super) fn frame(
        &mut self,
        from: usize,
        to: usize,
        frame: Bytes,
        connection: u64,
        copy: bool,
    ) -> Result<(), Violation> {
        if !copy {
            self.network.arrived((from, to), frame.len() as u64);
        }
        let dead = self.hosts[to].node.is_none();
        self.probes.hit_if(dead, "message_to_a_dead_node");
        if dead || !self.network.passes(self.now_us, (from, to), connection) {
            self.probes.hit_if(!dead, "cut_while_on_its_way");
            return Ok(());
        }
        self.hosts[to].heard_us = self.now_us;
        // On a slow link, a node's messages arrive long after it has stopped.
        self.hosts[from].silent_us = self.hosts[from].silent_us.map(|_| self.now_us);
        let crc = crate::engine::trace::mark(&frame);
        let (from, life) = (from as u64 + 1, self.hosts[to].life);
        self.note(Note::Arrived {
            from,
            to: to as u64 + 1,
            crc,
        });
        let mut envelope = frames_read_back(Envelope::from_frame(frame, &[]))?;
        nobody_is_sent_what_it_cannot_read(to, self.hosts[to].supported_version, &envelope)?;
        // Half of the duplicates claim to come from a different node.
        let nodes = self.hosts.len() as u64;
        if copy && crc % 2 == 1 && nodes > 2 {
            let others = (1..=nodes).filter(|id| *id != from && *id != to as u64 + 1);
            let other = others.clone().nth(crc as usize / 2 % others.count());
            let other = other.expect("there are more than two");
            (envelope.from, envelope.message.from) = (NodeId(other), other);
            self.probes.hit("impostor");
        }
        let input = PeerInput::over_connection_of(NodeId(from), envelope);
        self.input(to, life, Input::Peer(input))
    }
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
