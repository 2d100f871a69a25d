//! Injects each kind of corruption into each on-disk structure, so that no combination is left to
//! chance.

use kingbus_base::types::{Index, SegmentId};
use kingbus_log::state::index::IndexOp;
use kingbus_log::{Bookmarks, Kind, RECORD_HEADER_LEN, record_start};

use super::Disk;
use super::corruption::DurableRecord;
use crate::rng::Rng;
use crate::schedule::{CorruptionKind, Structure};

impl Disk {
    /// Corrupts one instance of `structure`. Returns false if there is none or the bytes did not
    /// change.
    pub fn rot(&mut self, rng: &mut Rng, structure: Structure, harm: CorruptionKind) -> bool {
        let known = self.segments.known(SegmentId(0));
        if known.is_empty() {
            return false;
        }
        let read = |part: &DurableRecord| {
            self.segments
                .read(part.segment, part.from, part.to - part.from)
                .to_vec()
        };
        let parts: Vec<DurableRecord> = known
            .iter()
            .filter_map(|record| part(*record, structure))
            .collect();
        // A structure of the same kind is the hardest to distinguish from the correct one.
        let other = read(rng.pick(if parts.len() > 1 { &parts } else { &known }));
        match structure {
            Structure::Index => self.index.rot(rng),
            Structure::Notes => {
                match self
                    .foreign_bookmark(rng)
                    .filter(|_| harm == CorruptionKind::Misdirected)
                {
                    Some(foreign) => self.bookmark = foreign,
                    None => drop(corrupt_bytes(
                        &mut self.bookmark,
                        &mut rng.clone(),
                        harm,
                        &other,
                    )),
                }
                corrupt_bytes(&mut self.notes, rng, harm, &other)
            }
            _ if parts.is_empty() => false,
            _ => {
                let part = rng.pick(&parts);
                let mut bytes = read(part);
                let is_changed = corrupt_bytes(&mut bytes, rng, harm, &other);
                self.segments.corrupt_range(part.segment, part.from, bytes);
                is_changed
            }
        }
    }

    /// Returns a valid bookmark from a log that has a different entry at that position.
    fn foreign_bookmark(&self, rng: &Rng) -> Option<Vec<u8>> {
        let mut checkpoint = self.index.last_checkpoint()?;
        match rng.clone().chance(500_000) {
            true => checkpoint.applied.index.0 += 2,
            false => checkpoint
                .terms
                .iter_mut()
                .for_each(|(_, term)| term.0 += 1),
        }
        Bookmarks::default().next(&[IndexOp::Checkpoint(Box::new(checkpoint))])
    }

    /// Zeroes the log from the last indexed entry onward and returns that entry's index. Returns
    /// `None` if the entry is not in the last segment.
    pub fn lose_end(&mut self) -> Option<Index> {
        let row = self.index.last_row()?;
        let (segment, from) = record_start(row.span);
        if self.ids().last() != Some(&segment) {
            return None;
        }
        let len = self.segments.range(segment, from, u64::MAX / 2).len();
        self.segments.corrupt_range(segment, from, vec![0; len]);
        Some(row.index)
    }
}

/// Returns the byte range of `record` that holds `structure`.
fn part(record: DurableRecord, structure: Structure) -> Option<DurableRecord> {
    let body = record.from + RECORD_HEADER_LEN;
    match (structure, record.kind) {
        (Structure::EntryHeader, Some(Kind::Entry)) => Some(DurableRecord { to: body, ..record }),
        (Structure::EntryBody, Some(Kind::Entry)) if body < record.to => Some(DurableRecord {
            from: body,
            ..record
        }),
        (Structure::SegmentHeader, None)
        | (Structure::HardState, Some(Kind::HardState))
        | (Structure::LogStart, Some(Kind::LogStart))
        | (Structure::Padding, Some(Kind::Padding))
        | (Structure::Seal, Some(Kind::Seal)) => Some(record),
        _ => None,
    }
}

fn corrupt_bytes(bytes: &mut [u8], rng: &mut Rng, harm: CorruptionKind, other: &[u8]) -> bool {
    if bytes.is_empty() {
        return false;
    }
    let (before, at) = (bytes.to_vec(), rng.below(bytes.len() as u64) as usize);
    match harm {
        CorruptionKind::Bits => bytes[at] ^= 1 << rng.below(8),
        CorruptionKind::Zeroed => bytes.fill(0),
        CorruptionKind::Misdirected => bytes
            .iter_mut()
            .zip(other)
            .for_each(|(byte, other)| *byte = *other),
        CorruptionKind::Torn => bytes[at..].fill(u8::MAX),
    }
    bytes != before
}
