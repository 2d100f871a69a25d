//! Carries messages between nodes as madsim datagrams, which can be lost or reordered.

use bytes::Bytes;
use kingbus_base::types::{Index, NodeId};
use kingbus_node::envelope::Envelope;
use kingbus_node::io::{Input, PeerInput};
use kingbus_sim::engine::frames::{alter, frame_bytes, kind_name};
use kingbus_sim::engine::trace::{Note, mark};
use kingbus_sim::models::bugs::ModelBug;
use kingbus_sim::oracles::{Violation, frames_read_back, nobody_is_sent_what_it_cannot_read};
use madsim::net::Endpoint;
use raft::eraftpb::MessageType;
use tokio::sync::mpsc;

use crate::address;
use crate::connections::SendOutcome;
use crate::driver::Driver;
use crate::hardware::corrupt;
use crate::world::{Shared, World, now_us};

/// Maximum number of queued messages per peer.
pub const WAITING_MAX: usize = 64;

/// A connection ID and the bytes sent on it.
pub type Frame = (u64, Bytes);

/// Sends the queued messages to a peer. The sender's index tags them for the receiver.
pub async fn talk(endpoint: Endpoint, from: usize, to: usize, mut frames: mpsc::Receiver<Frame>) {
    while let Some(frame) = frames.recv().await {
        let sent = endpoint.send_to_raw(address::peer(to), from as u64, Box::new(frame));
        // A datagram that cannot be sent is treated as lost.
        let _ = sent.await;
    }
}

/// Receives messages from a peer.
pub async fn listen(
    shared: Shared,
    endpoint: Endpoint,
    (from, to): (usize, usize),
    inbox: mpsc::Sender<Input>,
) {
    while let Ok((frame, _)) = endpoint.recv_from_raw(from as u64).await {
        let (number, frame) = *frame.downcast::<Frame>().expect("nodes send bytes");
        let read = {
            let mut world = shared.lock();
            if !world.connections.delivers((from, to), number) {
                continue;
            }
            world.hosts[to].heard_us = now_us();
            world.note(Note::Arrived {
                from: from as u64 + 1,
                to: to as u64 + 1,
                crc: mark(&frame),
            });
            let read = Envelope::from_frame(frame, &[]);
            let supported_version = world.hosts[to].supported_version;
            let read = frames_read_back(read).and_then(|envelope| {
                nobody_is_sent_what_it_cannot_read(to, supported_version, &envelope)?;
                Ok(envelope)
            });
            world.judge(read)
        };
        let Some(envelope) = read else { return };
        let of = NodeId(from as u64 + 1);
        let message = Input::Peer(PeerInput::over_connection_of(of, envelope));
        if inbox.send(message).await.is_err() {
            return;
        }
    }
}

impl Driver {
    /// Sends a message to another node.
    pub fn send(&mut self, world: &mut World, envelope: Envelope) -> Result<(), Violation> {
        if !envelope.is_control_message() {
            world.check_corrupt_node_is_idle(self.node, "sends a message")?;
        }
        let to = envelope.to.0 as usize - 1;
        let message = &envelope.message;
        let term = message.term;
        let mut note = Note::Sent {
            from: self.number(),
            to: envelope.to.0,
            kind: kind_name(message.msg_type),
            term,
            index: message.index,
            entries: message.entries.len() as u64,
            commit: message.commit,
            lost: false,
        };
        let kind = message.msg_type;
        let leads = matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat);
        if leads && world.oracles.leads(self.node, term)? {
            let node = self.number();
            world.note(Note::Leads { node, term });
        }
        if leads {
            let commit = envelope.leader_commit;
            world
                .oracles
                .leader_commits(self.node, commit, envelope.message.term)?;
        }
        if kind == MessageType::MsgRequestVoteResponse && !message.reject {
            let votes = &mut world.oracles.votes;
            votes.votes(self.node, term, message.to)?;
        }
        let lies = world.hosts[self.node].disk.lies;
        if kind == MessageType::MsgAppendResponse && !message.reject && !lies {
            let index = Index(message.index);
            world.oracles.answers(self.node, index, term)?;
        }
        let host = &mut world.hosts[self.node];
        let mut harm = None;
        let disk = &mut host.disk;
        let read = |span| {
            let body = disk.read_body(span, &world.schedule.settings);
            body.map_err(|text| harm = Some(text)).ok().flatten()
        };
        let Some(mut frame) = frame_bytes(envelope, read) else {
            // Behave as if the connection had dropped the message.
            let peer = Input::Peer(PeerInput::Unreachable(NodeId(to as u64 + 1)));
            self.soon.push_back(peer);
            self.soon.extend(harm.map(corrupt));
            return Ok(());
        };
        if world.plant == Some(ModelBug::AlteredBytes) {
            alter(&mut frame, &mut host.rng);
        }
        let len = frame.len() as u64;
        let (is_lost, noticed) = match world.connections.send((self.node, to), len) {
            SendOutcome::InFlight(number) => {
                let sent = self.outboxes[to].try_send((number, frame.freeze()));
                (sent.is_err(), sent.is_err())
            }
            SendOutcome::Lost { noticed } => (true, noticed),
        };
        if let Note::Sent { lost, .. } = &mut note {
            *lost = is_lost;
        }
        if noticed {
            let peer = NodeId(to as u64 + 1);
            self.soon
                .push_back(Input::Peer(PeerInput::Unreachable(peer)));
        }
        world.note(note);
        Ok(())
    }
}
