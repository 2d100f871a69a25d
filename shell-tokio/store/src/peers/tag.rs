//! Says which stream a frame belongs to.
//!
//! A tagged frame starts with `tag u8 | stream u64`. No envelope starts with a tag, so an untagged frame
//! is an envelope of the default stream, as it was before there were others.

use bytes::{Buf as _, Bytes, TryGetError};
use kingbus_base::types::StreamId;
use kingbus_node::envelope::Frame;

/// An envelope on a control or data connection.
pub(super) const MESSAGE: u8 = 0x80;
/// An envelope on a bulk connection.
pub(super) const BULK: u8 = 0x81;
/// A host's report.
pub(super) const REPORT: u8 = 0x82;
/// The connection belongs to this stream's shard.
pub(super) const SHARD: u8 = 0x83;
/// Not followed by a stream: see `compression.rs`.
pub(super) const COMPRESSED: u8 = 0x84;

pub(super) fn add(tag: u8, stream: StreamId, frame: Frame) -> Frame {
    if tag == MESSAGE && stream == StreamId::DEFAULT {
        return frame;
    }
    let head = [&[tag][..], &stream.0.to_le_bytes(), &frame.head].concat();
    Frame {
        head: head.into(),
        ..frame
    }
}

/// Builds a frame without payloads.
pub(super) fn bare(tag: u8, stream: StreamId, head: Bytes) -> Frame {
    let bodies = Vec::new();
    add(tag, stream, Frame { head, bodies })
}

/// Removes the tag from a received frame.
pub(super) fn take(frame: &mut Bytes) -> Result<(u8, StreamId), TryGetError> {
    let Some(MESSAGE..=SHARD) = frame.first() else {
        return Ok((MESSAGE, StreamId::DEFAULT));
    };
    Ok((frame.get_u8(), StreamId(frame.try_get_u64_le()?)))
}
