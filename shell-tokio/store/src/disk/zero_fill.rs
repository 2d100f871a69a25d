//! Zero-fills blocks ahead of the end of the log while writes are short.
//!
//! A segment's blocks are allocated when its file is created, but the file system tracks which of
//! them have been written. The first write to a block changes that metadata, and `fdatasync` must
//! persist it too: one or two extra transfers, plus a journal commit on a journaling file system.
//! Blocks are therefore written before the log reaches them, after a write has been acknowledged
//! and nothing is waiting. They still read as zeros.

use std::ops::Range;

use kingbus_base::buffers::BLOCK_BYTES;
use kingbus_base::types::SegmentId;

/// A batch of writes synced together is short if it is smaller than this.
const SHORT_BYTES_MAX: u64 = 8 << 10;

/// Maximum number of bytes zero-filled at once.
const AHEAD_BYTES_MAX: u64 = 256 << 10;

/// Tracks how far the segment's blocks have been written. One zero-fill never exceeds the volume of
/// short writes since the last long one, so it costs little under a load that does not need it.
#[derive(Debug, Default)]
pub(super) struct ZeroFill {
    /// The end of the log.
    log_end: Option<(SegmentId, u64)>,
    /// End of the blocks in that segment that have been written, with log data or zeros.
    written_end: u64,
    /// Bytes written since the last acknowledgement.
    new_bytes: u64,
    /// Bytes of short writes since the last long one.
    short_bytes: u64,
}

impl ZeroFill {
    /// Records a write of `len` bytes that ends at `end`.
    pub(super) fn written(&mut self, segment: SegmentId, end: u64, len: u64) {
        let same = self.log_end.is_some_and(|(before, _)| before == segment);
        let from = if same { self.written_end } else { 0 };
        self.written_end = from.max(end.next_multiple_of(BLOCK_BYTES));
        self.log_end = Some((segment, end));
        self.new_bytes += len;
    }

    /// Returns the range to zero-fill now, if any. Call after the writes have been acknowledged.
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
        // The next short write already fits.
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

    /// Simulates separately acknowledged writes of these lengths. Returns the number of unwritten
    /// blocks that each one touched, and the total bytes zero-filled.
    fn play(lens: &[u64]) -> (Vec<u64>, u64) {
        let mut ahead = ZeroFill::default();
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
        let mut ahead = ZeroFill::default();
        ahead.written(SEGMENT, 900_000, 8_000);
        assert!(ahead.due().is_some());
        ahead.written(SegmentId(4), 100, 100);
        assert_eq!(ahead.due(), Some((SegmentId(4), 4096..8192)));
    }

    proptest! {
        /// Short writes between long ones add almost no overhead.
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
