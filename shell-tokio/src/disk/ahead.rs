//! Zeros ahead of the log's end, while short writes come in.
//!
//! A segment's blocks are allocated when its file is made, but a file system remembers of each whether it was
//! ever written. The first write to a block changes that, and `fdatasync` makes it durable too: a transfer or
//! two more, and where the file system has a journal, a commit of that. So blocks are written before the log
//! gets there, after a write was answered, when nobody waits for it. They read as before, as zeros.

use std::ops::Range;

use kingbus_core::base::buffers::BLOCK_BYTES;
use kingbus_core::base::types::SegmentId;

/// What is made durable together is short if it is less.
const SHORT_BYTES_MAX: u64 = 8 << 10;

/// Most that is written ahead at once.
const AHEAD_BYTES_MAX: u64 = 256 << 10;

/// How far blocks are written. Zeros are never more at once than what came in short writes since the last
/// long one, so that they cost little beside a load that needs none.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    /// Where the log ends.
    log_end: Option<(SegmentId, u64)>,
    /// Where the blocks of that segment end that were written, with bytes of the log or with zeros.
    written_end: u64,
    /// Bytes since the last answer.
    new_bytes: u64,
    /// Bytes of short writes since the last long one.
    short_bytes: u64,
}

impl Ahead {
    /// So many bytes were written to the segment, up to `end`.
    pub(super) fn written(&mut self, segment: SegmentId, end: u64, len: u64) {
        let same = self.log_end.is_some_and(|(before, _)| before == segment);
        let from = if same { self.written_end } else { 0 };
        self.written_end = from.max(end.next_multiple_of(BLOCK_BYTES));
        self.log_end = Some((segment, end));
        self.new_bytes += len;
    }

    /// To be asked when what was written is answered: where zeros are to be written now.
    pub(super) fn due(&mut self) -> Option<(SegmentId, Range<u64>)> {
        let new_bytes = std::mem::take(&mut self.new_bytes);
        if new_bytes >= SHORT_BYTES_MAX {
            self.short_bytes = 0;
            return None;
        }
        self.short_bytes += new_bytes;
        let (segment, log_end) = self.log_end?;
        let next = log_end.next_multiple_of(BLOCK_BYTES);
        let ahead = self.short_bytes.min(AHEAD_BYTES_MAX) / BLOCK_BYTES * BLOCK_BYTES;
        // There is room for the next short write.
        if self.written_end >= next + SHORT_BYTES_MAX.min(ahead) {
            return None;
        }
        let zeros = self.written_end..next + ahead;
        self.written_end = zeros.end;
        Some((segment, zeros))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SEGMENT: SegmentId = SegmentId(3);

    /// Writes of these lengths, each answered by itself: the blocks that each began and that were not written
    /// before, and the bytes of zeros.
    fn play(lens: &[u64]) -> (Vec<u64>, u64) {
        let mut ahead = Ahead::default();
        let (mut end, mut written, mut zeros) = (0, 0, 0);
        let begun = lens.iter().map(|len| {
            end += len;
            let blocks = end.next_multiple_of(BLOCK_BYTES);
            let begun = blocks.saturating_sub(written) / BLOCK_BYTES;
            written = written.max(blocks);
            ahead.written(SEGMENT, end, *len);
            if let Some((segment, due)) = ahead.due() {
                assert!(segment == SEGMENT && due.start == written && due.end > due.start);
                assert!(due.end.is_multiple_of(BLOCK_BYTES));
                zeros += due.end - due.start;
                written = due.end;
            }
            begun
        });
        (begun.collect(), zeros)
    }

    #[test]
    fn short_writes_soon_begin_no_block() {
        let (begun, zeros) = play(&[600; 20_000]);
        assert_eq!(begun[..30].iter().sum::<u64>(), 2, "{:?}", &begun[..30]);
        assert!(begun[30..].iter().all(|blocks| *blocks == 0));
        assert!(zeros < 20_000 * 600 + AHEAD_BYTES_MAX);
    }

    #[test]
    fn another_segment_is_written_ahead_from_its_own_end() {
        let mut ahead = Ahead::default();
        ahead.written(SEGMENT, 900_000, 8_000);
        assert!(ahead.due().is_some());
        ahead.written(SegmentId(4), 100, 100);
        assert_eq!(ahead.due(), Some((SegmentId(4), 4096..8192)));
    }

    proptest! {
        /// A load of long writes pays nothing for the short ones between them.
        #[test]
        fn zeros_are_no_more_than_short_writes_brought(
            lens in proptest::collection::vec(prop_oneof![1..9_000_u64, 9_000..2_000_000_u64], 1..300),
        ) {
            let (_, zeros) = play(&lens);
            let short: u64 = lens.iter().filter(|len| **len < SHORT_BYTES_MAX).sum();
            prop_assert!(zeros <= 2 * short, "{zeros} of {short}");
        }
    }
}
