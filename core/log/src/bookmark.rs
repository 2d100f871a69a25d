//! Keeps a copy of a recent checkpoint outside the index. With it, a node whose index is missing
//! starts at the end of its log and rebuilds the index while running. Losing it only costs time.

use bytes::Bytes;
use kingbus_base::checksum::crc32c;
use kingbus_base::types::SegmentId;

use super::record::{Kind, RECORD_HEADER_LEN, RecordHeader};
use crate::error::LogError;
use crate::state::index::{Checkpoint, IndexOp};

/// Selects the first checkpoint of each segment from a node's index writes.
#[derive(Debug, Default)]
pub struct Bookmarks {
    segment: SegmentId,
}

impl Bookmarks {
    /// Returns the bookmark that replaces the previous one, if any. This also applies while the
    /// index is not accepting writes.
    pub fn next(&mut self, ops: &[IndexOp]) -> Option<Vec<u8>> {
        let checkpoint = ops.iter().rev().find_map(|op| match op {
            IndexOp::Checkpoint(checkpoint) if checkpoint.segment > self.segment => {
                Some(checkpoint)
            }
            _ => None,
        })?;
        self.segment = checkpoint.segment;
        let mut bytes = checkpoint.encode();
        bytes.extend(crc32c(&bytes).to_le_bytes());
        Some(bytes)
    }
}

/// Returns the bookmark's checkpoint if it is intact and belongs to this log; a bookmark may
/// outlive its log. Two logs that have an entry with the same index and term are identical up to
/// that entry.
pub(super) fn checkpoint(
    bookmark: &[u8],
    read: &mut dyn FnMut(SegmentId, u64, usize) -> Result<Bytes, LogError>,
) -> Option<Checkpoint> {
    let (bytes, crc) = bookmark.split_last_chunk()?;
    if crc32c(bytes).to_le_bytes() != *crc {
        return None;
    }
    let checkpoint = Checkpoint::decode(bytes).ok()?;
    let (segment, last) = (checkpoint.segment, checkpoint.applied.index);
    let offset = checkpoint.offset.checked_sub(RECORD_HEADER_LEN)?;
    let header = RecordHeader::parse(&read(segment, offset, RECORD_HEADER_LEN as usize).ok()?)?;
    let mut terms = checkpoint.terms.iter();
    let (_, term) = terms.rfind(|(first, _)| *first <= header.index)?;
    let is_there = (header.kind, header.segment, header.offset) == (Kind::Entry, segment, offset)
        && (last..=last.next()).contains(&header.index)
        && header.term == *term;
    is_there.then_some(checkpoint)
}
