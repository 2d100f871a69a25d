//! Wraps outgoing messages in envelopes and sends them.

use bytes::Bytes;
use kingbus_base::types::{Index, NodeId};
use kingbus_base::version::Version;
use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use super::envelope::{ENVELOPE_ONLY, Envelope, control_message, split_message};
use super::replication::ReplicationHandler;
use crate::io::Effect;
use crate::peers::Peers;
use crate::state::{Effects, NodeState};

impl Consensus {
    /// Wraps a message in an envelope with this node's state.
    fn envelope(&self, node: &NodeState, peers: &Peers, message: Message) -> Envelope {
        let to = NodeId(message.to);
        let commit = match self.is_leader() {
            true => self.commit(),
            false => Index(0),
        };
        Envelope {
            from: node.config.id,
            to,
            leader_commit: commit,
            leader_has: self.leader_durable(),
            needs: peers.own_needs(),
            gone: false,
            nearly_full: node.is_nearly_full(),
            disk: node.disk.id,
            receiver_disk: peers.disk_id(node, self, to),
            founder: peers.founder_for(node, self, NodeId(message.to)),
            supported_version: node.config.supported_version,
            message,
        }
    }

    /// Wraps an encoded control message, which Raft never sees.
    pub(crate) fn control_envelope(
        &self,
        node: &NodeState,
        peers: &Peers,
        to: NodeId,
        payload: &Bytes,
    ) -> Envelope {
        self.envelope(node, peers, control_message(node.config.id, to, payload))
    }

    /// Builds an empty message, which carries only the envelope's fields.
    pub(super) fn envelope_only_message(&self, node: &NodeState, to: NodeId) -> Message {
        Message {
            msg_type: ENVELOPE_ONLY,
            from: node.config.id.0,
            to: to.0,
            term: self.term(),
            ..Message::default()
        }
    }

    /// Tells a node that was removed while it was offline that it is no longer a member. A former
    /// voter keeps requesting votes, which Raft ignores, and a former learner sends only health reports.
    /// Returns whether the sender was told.
    pub(crate) fn reject_removed_node(
        &self,
        node: &NodeState,
        peers: &Peers,
        out: &mut Effects,
        envelope: &Envelope,
    ) -> bool {
        let asks = envelope.message.msg_type == MessageType::MsgRequestPreVote
            || envelope.is_control_message();
        let outside = node.members().get(envelope.from).is_none();
        if !asks || !outside || !self.leads_with_all_applied() {
            return false;
        }
        let message = Message {
            msg_type: MessageType::MsgRequestPreVoteResponse,
            from: node.config.id.0,
            to: envelope.from.0,
            term: self.term(),
            reject: true,
            ..Message::default()
        };
        let envelope = Envelope {
            gone: true,
            ..self.envelope(node, peers, message)
        };
        out.push_back(Effect::Peer(envelope));
        true
    }
}

impl ReplicationHandler<'_> {
    /// Sends messages, preserving the order for each peer. Peers with replicas go first.
    pub(super) fn send(&mut self, mut messages: Vec<Message>) {
        if self.node.is_withdrawn() {
            return;
        }
        messages.sort_by_key(|message| {
            (
                !self.peers.may_have_replicas(NodeId(message.to)),
                message.to,
            )
        });
        for message in messages {
            if let Some(message) = self.throttle(message)
                && let Some(message) = self.defer(message)
            {
                self.send_now(message);
            }
        }
    }

    pub(super) fn send_now(&mut self, mut message: Message) {
        if !self.strip_unsupported(&mut message) {
            return;
        }
        if message.msg_type == MessageType::MsgAppend {
            self.replication.in_flight.sent(&message);
            self.replication.notice.included_in(&message);
        }
        let mut next = Some(message);
        while let Some(mut message) = next {
            next = split_message(&mut message);
            let envelope = self.consensus.envelope(self.node, self.peers, message);
            self.out.push_back(Effect::Peer(envelope));
        }
    }

    /// Sends a message in which only the envelope matters.
    pub(crate) fn send_envelope_only(&mut self, to: NodeId) {
        self.send(vec![self.consensus.envelope_only_message(self.node, to)]);
    }

    /// Sends a keepalive for each heartbeat response that is waiting for the disk. The response
    /// itself must wait, because it makes the leader send more entries. The keepalive must not: a
    /// leader that does not hear from a quorum for half a second steps down.
    pub(super) fn send_keepalives(&mut self, waiting: &[Message]) {
        let answers = waiting
            .iter()
            .filter(|message| message.msg_type == MessageType::MsgHeartbeatResponse);
        let keepalives = answers
            .map(|answer| {
                self.consensus
                    .envelope_only_message(self.node, NodeId(answer.to))
            })
            .collect();
        self.send(keepalives);
    }

    /// Strips from a message anything that the receiver may be unable to read. Returns whether the
    /// rest should be sent.
    fn strip_unsupported(&self, message: &mut Message) -> bool {
        let cluster_version = self.node.applied.cluster_version.max(Version::MINIMUM);
        let carries = matches!(
            message.msg_type,
            MessageType::MsgAppend | MessageType::MsgSnapshot
        );
        if !carries {
            return true;
        }
        match self.peers.supported_version(self.node, NodeId(message.to)) {
            Some(supported_version) => supported_version >= cluster_version,
            // The response to the empty message reveals the receiver's version.
            None => {
                message.entries.clear();
                message.msg_type != MessageType::MsgSnapshot
            }
        }
    }
}
