//! Models corruption of bytes that the disk reported as durable. The files keep the bytes as
//! written, so that the disk can be restored; corruption and repair writes are overlays on top of
//! them.
//!
//! Only detectable loss is injected: a record is corrupted only if a later durable record states
//! that it was durable. Without such a record, no log can distinguish the loss of its last writes
//! from a torn tail.

use kingbus_base::types::{SegmentId, Span};
use kingbus_log::{ALIGNMENT, Kind, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN};

use super::segments::{Pending, SECTOR_BYTES, Segments};
use crate::rng::Rng;
use crate::schedule::CorruptionKind;

/// The last `RECENT` records are corrupted as often as all other records together.
const RECENT: usize = 12;

/// Bytes that reads return instead of the bytes that were written.
#[derive(Clone, Debug)]
pub(crate) struct CorruptRange {
    /// Whether a repair wrote these bytes.
    is_patch: bool,
    segment: SegmentId,
    from: u64,
    bytes: Vec<u8>,
}

impl CorruptRange {
    /// Whether the overlay is in `segment`.
    pub(super) fn is_of(&self, segment: SegmentId) -> bool {
        self.segment == segment
    }

    /// Whether the overlay overlaps the bytes `from..to`.
    pub(super) fn touches(&self, segment: SegmentId, from: u64, to: u64) -> bool {
        self.segment == segment && from < self.to() && self.from < to
    }

    fn to(&self) -> u64 {
        self.from + self.bytes.len() as u64
    }
}

/// A record or segment header that the log knows was durable. The range excludes padding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurableRecord {
    pub segment: SegmentId,
    /// Start offset.
    pub from: u64,
    /// End offset, exclusive.
    pub to: u64,
    /// `None` for the segment header.
    pub kind: Option<Kind>,
}

impl Segments {
    /// Removes all corruption, so that reads return what was written.
    pub fn repair(&mut self) {
        self.flaws.clear();
        self.cancel_lost_write();
    }

    /// Whether durable data has been corrupted, or is about to be.
    pub fn is_harmed(&self) -> bool {
        self.has_overlays() || self.lose_next.is_some()
    }

    /// Cancels a pending lost write, so that `fdatasync` persists every sector.
    pub fn cancel_lost_write(&mut self) {
        self.lose_next = None;
    }

    /// Applies a repair write.
    pub(super) fn patch(&mut self, (segment, from): (SegmentId, u64), bytes: Vec<u8>) {
        self.flaws.push(CorruptRange {
            is_patch: true,
            segment,
            from,
            bytes,
        });
        self.is_patching = true;
    }

    /// Marks repair writes as durable, so that a crash no longer tears them.
    pub fn patches_are_durable(&mut self) {
        self.is_patching = false;
    }

    /// Simulates a crash during a repair write: a random subset of its sectors survives.
    pub(super) fn tear_patch(&mut self, rng: &mut Rng) {
        let is_patching = std::mem::take(&mut self.is_patching);
        let Some(mut patch) = self.flaws.pop_if(|last| is_patching && last.is_patch) else {
            return;
        };
        while !patch.bytes.is_empty() {
            let from = ((patch.to() - 1) / SECTOR_BYTES * SECTOR_BYTES).max(patch.from);
            let bytes = patch.bytes.split_off((from - patch.from) as usize);
            if rng.chance(500_000) {
                self.flaws.push(CorruptRange {
                    from,
                    bytes,
                    ..patch
                });
            }
        }
    }

    /// Whether a repair has written anything.
    pub fn is_patched(&self) -> bool {
        self.flaws
            .iter()
            .any(|corrupt_range| corrupt_range.is_patch)
    }

    /// Whether any overlay hides the bytes that were written.
    pub fn has_overlays(&self) -> bool {
        !self.flaws.is_empty()
    }

    /// Returns the records that the log knows were durable, starting at segment `from`.
    pub fn known(&self, from: SegmentId) -> Vec<DurableRecord> {
        let begun = |file: &super::segments::File| file.durable.end() > 0;
        let last = self.files.iter().rfind(|(_, file)| begun(file));
        let last = last.map(|(id, _)| *id);
        let mut known = Vec::new();
        for (id, file) in self.files.range(from..) {
            let (records, durable) = records(*id, &file.durable.get(0, u64::MAX));
            // A segment is started only after all earlier segments are durable.
            let is_known = |record: &DurableRecord| record.from < durable || Some(*id) != last;
            known.extend(records.into_iter().filter(is_known));
        }
        known
    }

    /// Corrupts `count` bits or sectors that are known to be durable. Returns false if there are
    /// none.
    pub fn corrupt(&mut self, rng: &mut Rng, harm: CorruptionKind, count: u64) -> bool {
        let known = self.known(SegmentId(0));
        let recent = known.len().saturating_sub(RECENT);
        let from = if rng.chance(500_000) { recent } else { 0 };
        self.corrupt_one(rng, &known[from..], &known, harm, count)
    }

    /// Like `corrupt`, but only in segment `from` or later.
    pub fn corrupt_from(
        &mut self,
        rng: &mut Rng,
        from: SegmentId,
        harm: CorruptionKind,
        count: u64,
    ) -> bool {
        let known = self.known(from);
        self.corrupt_one(rng, &known, &known, harm, count)
    }

    fn corrupt_one(
        &mut self,
        rng: &mut Rng,
        of: &[DurableRecord],
        known: &[DurableRecord],
        harm: CorruptionKind,
        count: u64,
    ) -> bool {
        if of.is_empty() {
            return false;
        }
        let record = *rng.pick(of);
        if harm == CorruptionKind::Bits {
            for _ in 0..count.max(1) {
                let at = record.from + rng.below(record.to - record.from);
                let bit = 1 << rng.below(8);
                let now = self.read(record.segment, at, 1)[0];
                self.corrupt_range(record.segment, at, vec![now ^ bit]);
            }
            return true;
        }
        let from = record.from + rng.below(record.to - record.from);
        let from = from / SECTOR_BYTES * SECTOR_BYTES;
        let Some(to) = durable_end(known, record.segment, from + count.max(1) * SECTOR_BYTES)
        else {
            return false;
        };
        if to <= from {
            return false;
        }
        let zeros = vec![0; (to - from) as usize];
        let bytes = match harm {
            CorruptionKind::Misdirected => {
                self.sectors_of(rng, known, zeros.len()).unwrap_or(zeros)
            }
            CorruptionKind::Bits | CorruptionKind::Zeroed => zeros,
            CorruptionKind::Torn => vec![u8::MAX; zeros.len()],
        };
        self.corrupt_range(record.segment, from, bytes);
        true
    }

    /// Returns `len` bytes from the start of a random sector.
    fn sectors_of(&self, rng: &mut Rng, known: &[DurableRecord], len: usize) -> Option<Vec<u8>> {
        let place = rng.pick(known);
        let from = place.from / SECTOR_BYTES * SECTOR_BYTES;
        let bytes = self.range(place.segment, from, len as u64);
        (bytes.len() == len).then(|| bytes.to_vec())
    }

    pub(super) fn corrupt_range(&mut self, segment: SegmentId, from: u64, bytes: Vec<u8>) {
        self.flaws.push(CorruptRange {
            is_patch: false,
            segment,
            from,
            bytes,
        });
    }

    /// Applies the overlays to bytes that were read.
    pub(super) fn overlay(&self, segment: SegmentId, offset: u64, bytes: &mut [u8]) {
        let end = offset + bytes.len() as u64;
        for corrupt_range in self
            .flaws
            .iter()
            .filter(|corrupt_range| corrupt_range.segment == segment)
        {
            let (from, to) = (corrupt_range.from.max(offset), corrupt_range.to().min(end));
            if from < to {
                let theirs =
                    (from - corrupt_range.from) as usize..(to - corrupt_range.from) as usize;
                bytes[(from - offset) as usize..(to - offset) as usize]
                    .copy_from_slice(&corrupt_range.bytes[theirs]);
            }
        }
    }

    /// Returns a known-durable record, in segment `from` or later, that does not read back as
    /// written.
    pub fn visible_corruption(&self, from: SegmentId) -> Option<DurableRecord> {
        if self.flaws.is_empty() {
            return None;
        }
        let differs = |known: &DurableRecord| {
            let truth = self.range(known.segment, known.from, known.to - known.from);
            let mut read = truth.to_vec();
            self.overlay(known.segment, known.from, &mut read);
            read != truth
        };
        self.known(from).into_iter().find(differs)
    }

    /// Makes the next `fdatasync` report a sector as durable although it keeps its old bytes. With
    /// `elsewhere`, the new bytes are written to the wrong location.
    pub fn lose_next(&mut self, rng: Rng, elsewhere: bool) {
        self.lose_next = Some((rng, elsewhere));
    }

    /// Loses one sector of a write that is about to become durable, if that fault is pending.
    pub(super) fn lose_sector(&mut self, write: &Pending) {
        let Some((mut rng, elsewhere)) = self.lose_next.take() else {
            return;
        };
        self.struck = Some(elsewhere);
        let at = write.offset + rng.below(write.len);
        let from = at / SECTOR_BYTES * SECTOR_BYTES;
        let Some(file) = self.files.get(&write.segment) else {
            return;
        };
        let end = (from + SECTOR_BYTES).min(file.len);
        let mut old = vec![0; (end - from) as usize];
        let durable = file.durable.get(from, end - from);
        old[..durable.len()].copy_from_slice(&durable);
        if elsewhere {
            let new = self.read(write.segment, from, SECTOR_BYTES).to_vec();
            let known = self.known(SegmentId(0));
            if !known.is_empty() {
                let place = *rng.pick(&known);
                let at = place.from / SECTOR_BYTES * SECTOR_BYTES;
                let to = durable_end(&known, place.segment, at + SECTOR_BYTES);
                if to.is_some_and(|to| to >= at + new.len() as u64) {
                    self.corrupt_range(place.segment, at, new);
                }
            }
        }
        self.corrupt_range(write.segment, from, old);
    }

    /// Clears the corruption in sectors that are rewritten.
    pub(super) fn rewritten(&mut self, write: &Pending) {
        let from = write.offset / SECTOR_BYTES * SECTOR_BYTES;
        let to = (write.offset + write.len).next_multiple_of(SECTOR_BYTES);
        self.flaws
            .retain(|corrupt_range| !corrupt_range.touches(write.segment, from, to));
    }

    /// Discards, after a crash, any corruption that the log could not detect.
    pub(super) fn drop_undetectable_corruption(&mut self) {
        if self.flaws.is_empty() {
            return;
        }
        let known = self.known(SegmentId(0));
        let flaws = std::mem::take(&mut self.flaws);
        let is_noticed = |corrupt_range: &CorruptRange| {
            let len = corrupt_range.bytes.len() as u64;
            let end = durable_end(&known, corrupt_range.segment, corrupt_range.to()).unwrap_or(0);
            let unknown = end.max(corrupt_range.from) - corrupt_range.from;
            let truth = self.read(corrupt_range.segment, corrupt_range.from, len);
            corrupt_range.bytes[unknown as usize..] == truth[unknown as usize..]
        };
        self.flaws = flaws
            .iter()
            .filter(|corrupt_range| corrupt_range.is_patch || is_noticed(corrupt_range))
            .cloned()
            .collect();
    }

    /// Returns the header and body of a record as the disk currently reads them.
    pub fn read_record(&self, span: Span) -> (Vec<u8>, Vec<u8>) {
        let head = self.read(
            span.segment,
            span.offset - RECORD_HEADER_LEN,
            RECORD_HEADER_LEN,
        );
        let body = self.read(span.segment, span.offset, u64::from(span.len));
        (head.to_vec(), body.to_vec())
    }

    /// Reads a record with one sector replaced by another's bytes. Affects only this read.
    pub fn read_misdirected(&self, rng: &mut Rng, span: Span) -> (Vec<u8>, Vec<u8>) {
        let (head, body) = self.read_record(span);
        let start = span.offset - RECORD_HEADER_LEN;
        let mut record = [head, body].concat();
        let sector = (start + rng.below(record.len() as u64)) / SECTOR_BYTES * SECTOR_BYTES;
        let from = sector.max(start);
        let to = (sector + SECTOR_BYTES).min(start + record.len() as u64);
        let known = self.known(SegmentId(0));
        if let Some(other) = (!known.is_empty()).then(|| rng.pick(&known)) {
            let at = other.from / SECTOR_BYTES * SECTOR_BYTES + (from - sector);
            let bytes = self.read(other.segment, at, to - from);
            let place = &mut record[(from - start) as usize..][..bytes.len()];
            place.copy_from_slice(&bytes);
        }
        let body = record.split_off(RECORD_HEADER_LEN as usize);
        (record, body)
    }
}

/// Parses the valid records at the start of a segment. Also returns the highest offset that they
/// declare durable.
fn records(segment: SegmentId, file: &[u8]) -> (Vec<DurableRecord>, u64) {
    let mut records = Vec::new();
    let mut durable = 0;
    if file.len() < SEGMENT_HEADER_LEN as usize {
        return (records, durable);
    }
    records.push(DurableRecord {
        segment,
        from: 0,
        to: SEGMENT_HEADER_LEN,
        kind: None,
    });
    let mut at = SEGMENT_HEADER_LEN;
    while let Some(header) = file.get(at as usize..).and_then(RecordHeader::parse) {
        let (from, to) = (
            at + RECORD_HEADER_LEN,
            at + RECORD_HEADER_LEN + u64::from(header.len),
        );
        let body = file.get(from as usize..to as usize);
        let is_here = header.segment == segment && header.offset == at;
        if !is_here || !body.is_some_and(|body| header.body_is(body)) {
            break;
        }
        records.push(DurableRecord {
            segment,
            from: at,
            to,
            kind: Some(header.kind),
        });
        durable = durable.max(header.durable);
        if header.kind == Kind::Seal {
            // Anything that a crash left after the seal is garbage.
            break;
        }
        at = to.next_multiple_of(ALIGNMENT);
    }
    (records, durable)
}

/// Returns the end of a segment's known-durable records, capped at `to`.
fn durable_end(known: &[DurableRecord], segment: SegmentId, to: u64) -> Option<u64> {
    let of = known.iter().filter(|known| known.segment == segment);
    of.map(|known| known.to).max().map(|end| end.min(to))
}
