//! Models segment files, tracking which written bytes are durable.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use kingbus_base::types::{SegmentId, Span};
use kingbus_log::{Kind, LogPosition, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN};

use super::corruption::CorruptRange;
use super::image::Image;
use crate::rng::Rng;

/// The unit that a disk writes atomically.
pub(super) const SECTOR_BYTES: u64 = 512;

/// The segment files of one node.
#[derive(Clone, Debug, Default)]
pub struct Segments {
    pub(super) files: BTreeMap<SegmentId, File>,
    pending: VecDeque<Pending>,
    /// The last acknowledged write.
    answered: u64,
    /// Corruption and repair writes that overlay the files.
    pub(super) flaws: Vec<CorruptRange>,
    /// The last overlay is a repair write that is not yet durable.
    pub(super) is_patching: bool,
    /// If set, the next `fdatasync` loses a sector. True means that the sector is written to the
    /// wrong location.
    pub(super) lose_next: Option<(Rng, bool)>,
    /// Set once a sector was lost. True means that it was written to the wrong location.
    pub struck: Option<bool>,
    /// The end of the log at the last startup.
    begun: (SegmentId, u64),
    /// The end of the last write.
    end: (SegmentId, u64),
    /// Deleted files, which may reappear after a crash.
    deleted: BTreeMap<SegmentId, File>,
}

/// A segment file.
#[derive(Clone, Debug)]
pub(super) struct File {
    /// The file length. Unwritten ranges read as zeros.
    pub(super) len: u64,
    /// The contents that reads see.
    cache: Image,
    /// The contents that survive a crash.
    pub(super) durable: Image,
    /// Whether the file itself is sure to survive a crash.
    exists: bool,
}

/// A write that is not durable; its bytes are in the cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    seq: u64,
    pub(super) segment: SegmentId,
    pub(super) offset: u64,
    pub(super) len: u64,
    sync: bool,
}

impl Segments {
    /// Creates a file of `len` bytes.
    pub fn create(&mut self, segment: SegmentId, len: u64) {
        let file = File {
            len,
            cache: Image::default(),
            durable: Image::default(),
            exists: false,
        };
        let old = self.files.insert(segment, file);
        assert!(old.is_none(), "segment {segment} is made once");
    }

    /// Checks that freeing the rest of a segment would lose nothing.
    pub fn assert_sealed_at(&self, (segment, end): LogPosition) {
        let last = self.read_durable(segment, end - RECORD_HEADER_LEN, RECORD_HEADER_LEN as usize);
        assert!(
            RecordHeader::parse(&last).is_some_and(|header| header.kind == Kind::Seal),
            "segment {segment} is trimmed only after a durable seal"
        );
    }

    /// Accepts a write.
    pub fn write(
        &mut self,
        seq: u64,
        segment: SegmentId,
        offset: u64,
        parts: &[Bytes],
        sync: bool,
    ) {
        let file = self
            .files
            .get_mut(&segment)
            .expect("a segment is made before it is written");
        let len = parts.iter().map(|part| part.len() as u64).sum();
        assert!(
            offset + len <= file.len,
            "a write stays inside of its segment"
        );
        let mut at = offset;
        for part in parts {
            file.cache.put(at, part.clone());
            at += part.len() as u64;
        }
        self.end = (segment, offset + len);
        self.pending.push_back(Pending {
            seq,
            segment,
            offset,
            len,
            sync,
        });
    }

    /// Returns the last unacknowledged write that requests a sync.
    pub fn wants_sync(&self) -> Option<u64> {
        let unanswered = self
            .pending
            .iter()
            .rev()
            .find(|w| w.sync && w.seq > self.answered);
        unanswered.map(|write| write.seq)
    }

    /// Makes all writes up to `seq` durable.
    pub fn synced(&mut self, seq: u64) {
        while let Some(write) = self.pending.front().filter(|write| write.seq <= seq) {
            let write = *write;
            self.pending.pop_front();
            if !self.files.contains_key(&write.segment) {
                continue;
            }
            if !self.flaws.is_empty() {
                self.rewritten(&write);
            }
            if self.lose_next.is_some() {
                self.lose_sector(&write);
            }
            let file = self.files.get_mut(&write.segment).expect("it is there");
            file.keep(write.offset, write.offset + write.len);
            file.exists = true;
        }
        self.answered(seq);
    }

    /// Marks all writes up to `seq` as acknowledged.
    pub fn answered(&mut self, seq: u64) {
        self.answered = self.answered.max(seq);
    }

    /// Returns the body of a record.
    pub fn bytes(&self, span: Span) -> Bytes {
        self.range(span.segment, span.offset, u64::from(span.len))
    }

    /// Returns a range of a file as written. The result is short if the end of the range was never
    /// written.
    pub fn range(&self, segment: SegmentId, offset: u64, len: u64) -> Bytes {
        let file = self.files.get(&segment);
        file.map_or_else(Bytes::new, |file| file.cache.get(offset, len))
    }

    /// Parses the headers and bodies of the records in a range that was written by a single write.
    pub fn records(&self, segment: SegmentId, offset: u64, len: u64) -> Vec<(RecordHeader, Bytes)> {
        let mut records = Vec::new();
        let mut at = if offset == 0 {
            SEGMENT_HEADER_LEN
        } else {
            offset
        };
        while at < offset + len {
            let header = RecordHeader::parse(&self.range(segment, at, RECORD_HEADER_LEN));
            let header = header.expect("a write is whole records");
            let body = self.range(segment, at + RECORD_HEADER_LEN, u64::from(header.len));
            at += header.record_len();
            records.push((header, body));
        }
        assert_eq!(at, offset + len, "a write is whole records");
        records
    }

    /// Reads a range of a file. The result is short only at the end of the file.
    pub fn read(&self, segment: SegmentId, offset: u64, len: u64) -> Bytes {
        let file_len = self.files.get(&segment).map_or(0, |file| file.len);
        let len = len.min(file_len.saturating_sub(offset));
        let bytes = self.range(segment, offset, len);
        if bytes.len() as u64 == len
            && !self
                .flaws
                .iter()
                .any(|corrupt_range| corrupt_range.touches(segment, offset, offset + len))
        {
            return bytes;
        }
        let mut padded = vec![0; len as usize];
        padded[..bytes.len()].copy_from_slice(&bytes);
        self.overlay(segment, offset, &mut padded);
        padded.into()
    }

    /// Lists the files with their lengths, in ascending order.
    pub fn list(&self) -> Vec<(SegmentId, u64)> {
        self.files
            .iter()
            .map(|(id, file)| (*id, file.len))
            .collect()
    }

    /// Whether a body is cached in memory: written since the last startup, and either pending or
    /// within the last `hot_bytes`.
    pub fn is_hot(&self, span: Span, hot_bytes: u64) -> bool {
        let at = (span.segment, span.offset);
        let is_pending = |write: &Pending| (write.segment, write.offset) <= at;
        at >= self.begun
            && (self.pending.iter().any(is_pending)
                || (span.segment == self.end.0 && span.offset + hot_bytes >= self.end.1))
    }

    /// Records a startup: nothing before this position is cached.
    pub fn begun(&mut self, segment: SegmentId, offset: u64) {
        self.begun = (segment, offset);
    }

    /// Whether the first segment is being created and nothing is durable yet.
    pub fn has_no_durable_segment(&self) -> bool {
        !self.files.is_empty() && self.files.values().all(|file| file.durable.end() == 0)
    }

    /// Deletes a file.
    pub fn delete(&mut self, segment: SegmentId) {
        if let Some(file) = self.files.remove(&segment) {
            self.deleted.insert(segment, file);
            self.flaws
                .retain(|corrupt_range| !corrupt_range.is_of(segment));
        }
    }

    /// Whether a segment was deleted since the last startup.
    pub fn is_deleted(&self, segment: SegmentId) -> bool {
        self.deleted.contains_key(&segment)
    }

    /// Like [`read`](Self::read), but ignores injected corruption.
    pub fn read_as_written(&self, segment: SegmentId, offset: u64, len: usize) -> Bytes {
        self.range(segment, offset, len as u64)
    }

    /// Deletes a file so that a crash cannot bring it back.
    pub fn delete_durably(&mut self, segment: SegmentId) {
        self.delete(segment);
        self.deleted.remove(&segment);
    }

    /// Stops the process while the machine keeps running. Pending writes remain readable but are
    /// not durable until synced. Returns their count.
    pub fn stop(&mut self) -> u64 {
        self.lose_next = None;
        self.answered = 0;
        for write in &mut self.pending {
            // The next process numbers its writes from 1 and does not wait for these.
            write.seq = 0;
        }
        self.drop_undetectable_corruption();
        self.pending.len() as u64
    }

    /// Makes all file contents and directory entries durable. Never injects a lost write.
    pub fn sync_all(&mut self) {
        let lose_next = self.lose_next.take();
        self.synced(u64::MAX);
        self.lose_next = lose_next;
        self.answered = 0;
        self.deleted.clear();
        self.files.values_mut().for_each(|file| file.exists = true);
    }

    /// Reads the bytes of a file that are sure to survive a crash.
    pub fn read_durable(&self, segment: SegmentId, offset: u64, len: usize) -> Bytes {
        let file = self.files.get(&segment).filter(|file| file.exists);
        file.map_or_else(Bytes::new, |file| file.durable.get(offset, len as u64))
    }

    /// Simulates a crash. Each unsynced write survives whole, survives in some sectors, or is lost.
    /// With `keep_later`, the first write is lost and all others survive.
    pub fn crash(&mut self, rng: &mut Rng, survive_ppm: u64, keep_later: bool) -> (u64, u64) {
        self.tear_patch(rng);
        let mut lost = 0;
        let pending = std::mem::take(&mut self.pending);
        let writes = pending.len() as u64;
        let written: BTreeSet<SegmentId> = pending.iter().map(|write| write.segment).collect();
        for (number, write) in pending.into_iter().enumerate() {
            let last = number as u64 + 1 == writes;
            let Some(file) = self.files.get_mut(&write.segment) else {
                continue;
            };
            let survives = match keep_later {
                true => number > 0,
                false => rng.chance(survive_ppm),
            };
            if survives {
                file.keep(write.offset, write.offset + write.len);
            } else {
                lost += 1;
                if keep_later {
                    continue;
                }
                if last || rng.chance(200_000) {
                    file.tear(rng, write);
                }
            }
        }
        self.lose_unsynced_files(rng);
        self.answered = 0;
        for segment in written {
            if let Some(file) = self.files.get_mut(&segment) {
                if file.len > 0 {
                    file.durable.reach(file.cache.end());
                }
                file.cache.clone_from(&file.durable);
            }
        }
        self.drop_undetectable_corruption();
        (writes, lost)
    }

    fn lose_unsynced_files(&mut self, rng: &mut Rng) {
        for (segment, mut file) in std::mem::take(&mut self.deleted) {
            if file.exists && rng.chance(500_000) {
                file.cache.clone_from(&file.durable);
                self.files.insert(segment, file);
            }
        }
        self.files.retain(|_, file| {
            if !file.exists {
                match rng.below(3) {
                    0 => return false,
                    1 => (file.len, file.durable) = (0, Image::default()),
                    _ => {}
                }
            }
            file.exists = true;
            true
        });
    }
}

impl File {
    fn keep(&mut self, from: u64, to: u64) {
        self.durable.put_from(&self.cache, from, to);
    }

    fn tear(&mut self, rng: &mut Rng, write: Pending) {
        let end = write.offset + write.len;
        let mut at = write.offset;
        while at < end {
            let next = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
            if rng.chance(500_000) {
                self.keep(at, next);
            }
            at = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written() -> Segments {
        let mut segments = Segments::default();
        segments.create(SegmentId(1), 4096);
        segments.write(1, SegmentId(1), 0, &[Bytes::from_static(&[1; 600])], true);
        segments.synced(1);
        segments.write(
            2,
            SegmentId(1),
            600,
            &[Bytes::from_static(&[2; 1400])],
            true,
        );
        segments
    }

    #[test]
    fn a_write_is_read_before_it_is_durable() {
        let segments = written();
        let span = Span {
            segment: SegmentId(1),
            offset: 600,
            len: 4,
        };
        assert_eq!(segments.bytes(span)[..], [2; 4]);
        assert_eq!(segments.wants_sync(), Some(2));
    }

    #[test]
    fn a_crash_leaves_what_was_synced_and_sectors_of_the_rest() {
        let (mut torn, mut whole, mut none) = (0, 0, 0);
        for seed in 0..200 {
            let mut segments = written();
            segments.crash(&mut Rng::new(seed, "crash", 0), 200_000, false);
            assert_eq!(segments.range(SegmentId(1), 0, 600)[..], [1; 600]);
            let rest = segments.read(SegmentId(1), 600, 1400);
            let survived = rest.iter().filter(|byte| **byte == 2).count();
            assert_eq!(
                rest[..424].iter().filter(|byte| **byte == 2).count() % 424,
                0
            );
            match survived {
                0 => none += 1,
                1400 => whole += 1,
                _ => torn += 1,
            }
        }
        assert!(
            torn > 10 && whole > 10 && none > 10,
            "{torn} {whole} {none}"
        );
    }
}
