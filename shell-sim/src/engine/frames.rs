//! Frames messages between nodes as a real shell does.

use bytes::{Bytes, BytesMut};
use kingbus_base::types::Span;
use kingbus_node::envelope::{Body, ENVELOPE_ONLY, Envelope};
use raft::eraftpb::MessageType;

use crate::rng::Rng;

/// Frames per million that an injected bug alters, among those with a payload (longer than
/// `ALTERED_FROM`).
const ALTERED_PPM: u64 = 50_000;
const ALTERED_FROM: usize = 400;

/// Encodes a frame for the wire, reading payloads from the log. Returns `None` if a payload cannot
/// be read.
pub fn frame_bytes(
    envelope: Envelope,
    mut read: impl FnMut(Span) -> Option<Bytes>,
) -> Option<BytesMut> {
    let frame = envelope.into_frame();
    let mut bytes = BytesMut::with_capacity(frame.len());
    bytes.extend_from_slice(&frame.head);
    for body in &frame.bodies {
        match body {
            Body::Bytes(body, _) => bytes.extend_from_slice(body),
            Body::Span(span) => bytes.extend_from_slice(&read(*span)?),
        }
    }
    Some(bytes)
}

/// Injected bug: occasionally changes one byte of a frame.
pub fn alter(frame: &mut BytesMut, rng: &mut Rng) {
    if frame.len() > ALTERED_FROM && rng.chance(ALTERED_PPM) {
        let at = frame.len() - ALTERED_FROM / 2;
        frame[at] ^= 1;
    }
}

/// Returns a short name for a message type.
pub fn kind_name(kind: MessageType) -> &'static str {
    match kind {
        MessageType::MsgAppend => "append",
        MessageType::MsgAppendResponse => "appended",
        MessageType::MsgHeartbeat => "heartbeat",
        MessageType::MsgHeartbeatResponse => "heartbeat-answer",
        MessageType::MsgRequestVote => "vote?",
        MessageType::MsgRequestVoteResponse => "vote",
        MessageType::MsgRequestPreVote => "pre-vote?",
        MessageType::MsgRequestPreVoteResponse => "pre-vote",
        MessageType::MsgPropose => "proposal",
        MessageType::MsgSnapshot => "snapshot",
        MessageType::MsgTimeoutNow => "time-out-now",
        MessageType::MsgTransferLeader => "transfer",
        MessageType::MsgReadIndex => "read-index",
        MessageType::MsgReadIndexResp => "read-index-answer",
        ENVELOPE_ONLY => "note",
        MessageType::MsgHup
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum => "local",
    }
}
