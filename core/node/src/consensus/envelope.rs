//! Defines the messages between nodes and their wire format.
//!
//! ```text
//! version u8 (3) | from u64 | to u64 | leader's commit u64 | leader has u64 | needs u64 | flags u8 |
//! disk u32 | receiver's disk u32 | log's founder u32 | message length u32 |
//! Raft message without payload (protobuf) | entries u32 | per entry: payload length u32 |
//! payloads, concatenated
//! ```
//!
//! Flag 1 means that the receiver is not a member, and flag 2 that the sender's disk is nearly
//! full. The other six bits hold the number of [versions](kingbus_base::version) that the sender
//! supports beyond the first.
//!
//! The shell adds the length and checksums. Payloads are kept outside the protobuf part so that the
//! log append can use the socket's buffer without copying. A payload's checksum is the same one
//! that its records have on every node, so each node makes only one pass over a payload.

use bytes::{Buf, Bytes};
use kingbus_base::checksum::crc32c;
use kingbus_base::reader::Reader;
use kingbus_base::types::{DiskId, Index, NodeId, SegmentId, Span};
use kingbus_base::version::{Unreadable, Version};
use kingbus_log::entry_crc;
use kingbus_log::state::meta::Meta;
use protobuf::Message as _;
use raft::eraftpb::Message;
use raft::eraftpb::{Entry, MessageType};
use serde::{Deserialize, Deserializer, Serialize};

use crate::links::SHORT_FRAME_BYTES_MAX;

/// The type of a message in which only the envelope matters. From a leader it announces the durable
/// index; from a follower it is a keepalive. With a context, it is a [control
/// message](Envelope::is_control_message). Raft never sends this type to other nodes.
pub const ENVELOPE_ONLY: MessageType = MessageType::MsgBeat;

/// Maximum number of entries in one append message.
pub const MESSAGE_ENTRIES_MAX: usize = 1_024;

/// A Raft message with the fields that kingbus adds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The commit index, if the sender is the leader. Followers use it to measure their lag.
    pub leader_commit: Index,
    /// The last durable entry if the sender is the leader, and 0 otherwise.
    pub leader_has: Index,
    /// Set by a leader if the receiver is not a member of the cluster.
    pub gone: bool,
    /// The sender's disk is nearly full.
    pub nearly_full: bool,
    /// The first entry that the sender's replicas need, or the maximum index if it has no replicas.
    pub needs: Index,
    /// The sender's disk ID, once part of its log is durable.
    pub disk: Option<DiskId>,
    /// The receiver's disk ID, as far as the sender knows.
    pub receiver_disk: Option<DiskId>,
    /// The founder that identifies the sender's log, once the log is not empty.
    pub founder: Option<DiskId>,
    /// The sender's highest supported version.
    pub supported_version: Version,
    /// The Raft message. If an entry's `context` is a span (see [`entry_span`]), its payload is in
    /// the log at that span.
    #[serde(
        serialize_with = "super::fingerprint::message",
        deserialize_with = "read_message"
    )]
    pub message: Message,
}

impl Envelope {
    /// Whether the envelope carries a control message instead of a Raft message.
    pub fn is_control_message(&self) -> bool {
        self.message.msg_type == ENVELOPE_ONLY && !self.message.context.is_empty()
    }

    /// Whether the message is an append, which Raft rejects if it overtakes an earlier one.
    pub fn is_append(&self) -> bool {
        self.message.msg_type == MessageType::MsgAppend
    }

    /// Whether the message belongs on a data connection. All others are short, and must not wait
    /// for it.
    pub fn is_data(&self) -> bool {
        matches!(
            self.message.msg_type,
            MessageType::MsgAppend | MessageType::MsgSnapshot | MessageType::MsgPropose
        ) || self.message.context.len() > SHORT_FRAME_BYTES_MAX
    }

    /// Returns the index of the last entry, if the message is an append that has entries.
    pub fn last_appended(&self) -> Option<Index> {
        let last = self.message.entries.last().filter(|_| self.is_append());
        last.map(|entry| Index(entry.index))
    }

    /// Wraps an encoded control message from a node that has no log.
    pub(crate) fn without_log(from: NodeId, to: NodeId, payload: &Bytes) -> Envelope {
        Envelope {
            from,
            to,
            leader_commit: Index(0),
            leader_has: Index(0),
            gone: false,
            nearly_full: false,
            needs: Index(u64::MAX),
            disk: None,
            receiver_disk: None,
            founder: None,
            supported_version: Version::LAST,
            message: control_message(from, to, payload),
        }
    }

    /// Returns the encoded control message.
    pub(crate) fn control_payload(&self) -> &[u8] {
        &self.message.context
    }

    /// Returns the sender's term.
    pub(crate) fn term(&self) -> u64 {
        self.message.term
    }

    /// Whether the Raft message is of a kind that only a leader sends.
    pub(crate) fn has_leader_message(&self) -> bool {
        matches!(
            self.message.msg_type,
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
        )
    }

    /// Whether the sender is the leader of its term.
    pub(crate) fn is_from_leader(&self) -> bool {
        self.has_leader_message()
            || self.message.msg_type == ENVELOPE_ONLY && self.leader_has > Index(0)
    }

    /// Whether the message is a proposal without entries, on which Raft would panic.
    pub(crate) fn is_empty_proposal(&self) -> bool {
        self.message.msg_type == MessageType::MsgPropose && self.message.entries.is_empty()
    }

    /// Returns the commit index if the message is a heartbeat.
    pub(crate) fn heartbeat_commit(&self) -> Option<Index> {
        (self.message.msg_type == MessageType::MsgHeartbeat).then_some(Index(self.message.commit))
    }

    /// Checks that a binary with this highest supported version can decode the whole message.
    pub(crate) fn check_readable(&self, supported_version: Version) -> Result<(), Unreadable> {
        for entry in &self.message.entries {
            Meta::check(entry, supported_version)?;
        }
        match self.message.snapshot.as_ref() {
            Some(snapshot) => super::snapshot::check(snapshot, supported_version),
            None => Ok(()),
        }
    }
}

/// Builds a message that carries `payload` and is not passed to Raft.
pub(super) fn control_message(from: NodeId, to: NodeId, payload: &Bytes) -> Message {
    Message {
        msg_type: ENVELOPE_ONLY,
        from: from.0,
        to: to.0,
        context: payload.clone(),
        ..Message::default()
    }
}

/// Deserializes a Raft message from protobuf.
fn read_message<'de, D: Deserializer<'de>>(from: D) -> Result<Message, D::Error> {
    let bytes = Vec::<u8>::deserialize(from)?;
    Message::parse_from_bytes(&bytes).map_err(serde::de::Error::custom)
}

/// An encoded message, in wire order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Everything before the payloads.
    pub head: Bytes,
    /// The payloads.
    pub bodies: Vec<Body>,
}

/// A payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// A payload in memory, with its CRC32C.
    Bytes(Bytes, u32),
    /// A payload that must be read from this node's log.
    Span(Span),
}

impl Frame {
    /// Length of the whole frame, in bytes.
    pub fn len(&self) -> usize {
        let bodies = self.bodies.iter().map(|body| match body {
            Body::Bytes(bytes, _) => bytes.len(),
            Body::Span(span) => span.len as usize,
        });
        self.head.len() + bodies.sum::<usize>()
    }

    /// Always false, because a frame has a header.
    pub fn is_empty(&self) -> bool {
        self.head.is_empty()
    }
}

/// The reason why a frame could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerError {
    /// The frame has a version that this binary does not support.
    Version(u8),
    /// The frame's size does not match its length fields.
    Length,
    /// Not a Raft message.
    Message,
}

impl std::fmt::Display for PeerError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            PeerError::Version(v) => {
                write!(
                    f,
                    "peer frame version {v} is not supported; expected {VERSION}"
                )
            }
            PeerError::Length => f.write_str("peer frame has inconsistent lengths"),
            PeerError::Message => f.write_str("peer frame contains no Raft message"),
        }
    }
}

/// Truncates a message to the maximum number of entries, and returns a second message with the
/// rest. Raft appends unstable entries to those it read from the log, regardless of the log's
/// limit.
pub fn split_message(message: &mut Message) -> Option<Message> {
    if message.entries.len() <= MESSAGE_ENTRIES_MAX {
        return None;
    }
    let mut entries = message.take_entries().into_vec();
    let rest = entries.split_off(MESSAGE_ENTRIES_MAX);
    let mut next = message.clone();
    let last = entries.last().expect("a message may have entries");
    (next.index, next.log_term) = (last.index, last.term);
    next.set_entries(rest.into());
    message.set_entries(entries.into());
    Some(next)
}

const VERSION: u8 = 3;
const NOT_A_MEMBER: u8 = 1;
const NEARLY_FULL: u8 = 2;

/// Bit position of the version count in the flags.
const VERSION_SHIFT: u32 = 2;
const SPAN_LEN: usize = 20;

/// Marks an entry's payload as being stored in the log at `span`.
pub fn set_entry_span(entry: &mut Entry, span: Span) {
    let mut context = Vec::with_capacity(SPAN_LEN);
    context.extend_from_slice(&span.segment.0.to_le_bytes());
    context.extend_from_slice(&span.offset.to_le_bytes());
    context.extend_from_slice(&span.len.to_le_bytes());
    entry.context = context.into();
}

/// Returns the location of the payload of an entry that does not carry it inline.
pub fn entry_span(entry: &Entry) -> Option<Span> {
    let mut reader = Reader::new(&entry.context);
    let span = Span {
        segment: SegmentId(reader.u64()?),
        offset: reader.u64()?,
        len: reader.u32()?,
    };
    reader.is_empty().then_some(span)
}

/// Computes and caches the CRC32C of an inline payload. It is needed for the log and for each
/// follower.
pub fn set_entry_crc(entry: &mut Entry) {
    entry.context = entry_crc_context(&crc32c(&entry.data));
}

/// Encodes a payload's CRC32C as an entry context.
fn entry_crc_context(crc: &u32) -> Bytes {
    Bytes::copy_from_slice(&crc.to_le_bytes())
}

impl Envelope {
    /// Encodes the message for the wire without copying any payload.
    pub fn into_frame(self) -> Frame {
        let mut message = self.message;
        let bodies: Vec<Body> = message.entries.iter_mut().map(take_body).collect();
        let raft = message
            .write_to_bytes()
            .expect("a Raft message is always encodable");
        let mut head = Vec::with_capacity(62 + raft.len() + 4 * bodies.len());
        head.push(VERSION);
        head.extend_from_slice(&self.from.0.to_le_bytes());
        head.extend_from_slice(&self.to.0.to_le_bytes());
        head.extend_from_slice(&self.leader_commit.0.to_le_bytes());
        head.extend_from_slice(&self.leader_has.0.to_le_bytes());
        head.extend_from_slice(&self.needs.0.to_le_bytes());
        let flags = u8::from(self.gone) * NOT_A_MEMBER + u8::from(self.nearly_full) * NEARLY_FULL;
        head.push(flags | (self.supported_version.0 - 1) << VERSION_SHIFT);
        head.extend_from_slice(&DiskId::number(self.disk).to_le_bytes());
        head.extend_from_slice(&DiskId::number(self.receiver_disk).to_le_bytes());
        head.extend_from_slice(&DiskId::number(self.founder).to_le_bytes());
        head.extend_from_slice(&(raft.len() as u32).to_le_bytes());
        head.extend_from_slice(&raft);
        head.extend_from_slice(&(bodies.len() as u32).to_le_bytes());
        for body in &bodies {
            let len = match body {
                Body::Bytes(bytes, _) => bytes.len() as u32,
                Body::Span(span) => span.len,
            };
            head.extend_from_slice(&len.to_le_bytes());
        }
        Frame {
            head: head.into(),
            bodies,
        }
    }

    /// Decodes a frame. The payloads remain slices of it. `crcs` is either empty or holds the
    /// CRC32C of each payload, as verified by the shell.
    pub fn from_frame(mut frame: Bytes, crcs: &[u32]) -> Result<Envelope, PeerError> {
        let (head_len, lens, mut envelope) = parse_head(&frame)?;
        frame.advance(head_len);
        let entries = &mut envelope.message.entries;
        if lens.len() != entries.len() || !(crcs.is_empty() || crcs.len() == lens.len()) {
            return Err(PeerError::Length);
        }
        let mut crcs = crcs.iter();
        for (entry, len) in entries.iter_mut().zip(lens) {
            if frame.len() < len {
                return Err(PeerError::Length);
            }
            entry.data = frame.split_to(len);
            entry.context = crcs.next().map_or_else(Bytes::new, entry_crc_context);
        }
        if frame.is_empty() {
            Ok(envelope)
        } else {
            Err(PeerError::Length)
        }
    }
}

fn take_body(entry: &mut Entry) -> Body {
    let body = match entry_span(entry) {
        Some(span) => Body::Span(span),
        None => {
            let crc = entry_crc(entry);
            Body::Bytes(std::mem::take(&mut entry.data), crc)
        }
    };
    entry.context = Bytes::new();
    body
}

fn parse_head(frame: &[u8]) -> Result<(usize, Vec<usize>, Envelope), PeerError> {
    let mut reader = Reader::new(frame);
    let version = reader.u8().ok_or(PeerError::Length)?;
    if version != VERSION {
        return Err(PeerError::Version(version));
    }
    let mut word = || reader.u64().ok_or(PeerError::Length);
    let (from, to) = (NodeId(word()?), NodeId(word()?));
    let (leader_commit, leader_has, needs) = (Index(word()?), Index(word()?), Index(word()?));
    let flags = reader.u8().ok_or(PeerError::Length)?;
    let mut disk_id = || reader.u32().map(DiskId::new).ok_or(PeerError::Length);
    let (disk, receiver_disk, founder) = (disk_id()?, disk_id()?, disk_id()?);
    let len = reader.u32().ok_or(PeerError::Length)?;
    let raft = reader.bytes(len as usize).ok_or(PeerError::Length)?;
    let message = Message::parse_from_bytes(raft).map_err(|_| PeerError::Message)?;
    let count = reader.u32().ok_or(PeerError::Length)? as usize;
    if count > reader.len() / 4 {
        return Err(PeerError::Length);
    }
    let lens = (0..count)
        .filter_map(|_| reader.u32())
        .map(|len| len as usize)
        .collect();
    let envelope = Envelope {
        from,
        to,
        leader_commit,
        leader_has,
        gone: flags & NOT_A_MEMBER != 0,
        nearly_full: flags & NEARLY_FULL != 0,
        needs,
        disk,
        receiver_disk,
        founder,
        supported_version: Version(1 + (flags >> VERSION_SHIFT)),
        message,
    };
    Ok((frame.len() - reader.len(), lens, envelope))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RUSTSEC-2024-0437 is a recursion over nested groups, which protobuf 2 does not have.
    #[test]
    fn nested_unknown_groups_are_rejected_without_recursion() {
        let start_of_group_99 = [0x9b, 0x06];
        assert!(Message::parse_from_bytes(&start_of_group_99.repeat(1_000_000)).is_err());
    }

    /// Builds the frame of an append with these payloads.
    fn frame(payloads: &[&'static [u8]]) -> Bytes {
        let entry = |payload: &&'static [u8]| Entry {
            data: Bytes::from_static(payload),
            ..Entry::default()
        };
        let mut message = Message {
            msg_type: MessageType::MsgAppend,
            ..Message::default()
        };
        message.set_entries(payloads.iter().map(entry).collect::<Vec<_>>().into());
        let envelope = Envelope {
            from: NodeId(1),
            to: NodeId(2),
            leader_commit: Index(0),
            leader_has: Index(0),
            gone: false,
            nearly_full: false,
            needs: Index(0),
            disk: None,
            receiver_disk: None,
            founder: None,
            supported_version: Version::LAST,
            message,
        };
        let frame = envelope.into_frame();
        let bodies = frame.bodies.into_iter().map(|body| match body {
            Body::Bytes(bytes, _) => bytes,
            Body::Span(span) => panic!("{span:?} is no payload"),
        });
        [frame.head]
            .into_iter()
            .chain(bodies)
            .collect::<Vec<_>>()
            .concat()
            .into()
    }

    #[test]
    fn message_of_too_many_entries_goes_as_several_that_follow_each_other() {
        let count = 2 * MESSAGE_ENTRIES_MAX as u64 + 5;
        let entry = |index| Entry {
            index,
            term: index / 100,
            ..Entry::default()
        };
        let mut message = Message {
            msg_type: MessageType::MsgAppend,
            index: 9,
            commit: 3,
            ..Message::default()
        };
        let all: Vec<Entry> = (10..10 + count).map(entry).collect();
        message.set_entries(all.clone().into());
        let (mut before, mut sent) = (entry(9), Vec::new());
        let mut next = Some(message);
        while let Some(mut message) = next {
            next = split_message(&mut message);
            assert!(message.entries.len() <= MESSAGE_ENTRIES_MAX);
            assert_eq!(
                (message.index, message.log_term),
                (before.index, before.term)
            );
            assert_eq!(message.commit, 3);
            sent.extend(message.take_entries());
            before = sent.last().expect("some").clone();
        }
        assert_eq!(sent, all);
    }

    #[test]
    fn a_payload_keeps_the_checksum_that_it_came_with() {
        let frame = frame(&[b"one", b"", b"three"]);
        let crcs = [b"one".as_slice(), b"", b"three"].map(crc32c::crc32c);
        for given in [&crcs[..], &[]] {
            let envelope = Envelope::from_frame(frame.clone(), given).expect("a frame");
            let entries = envelope.message.entries.iter();
            assert_eq!(entries.map(entry_crc).collect::<Vec<_>>(), crcs);
        }
        // The checksum is not recomputed: the caller has verified it.
        let envelope = Envelope::from_frame(frame.clone(), &[7, 8, 9]).expect("a frame");
        assert_eq!(entry_crc(&envelope.message.entries[2]), 9);
        assert_eq!(
            Envelope::from_frame(frame, &crcs[..2]),
            Err(PeerError::Length)
        );
    }
}
