//! Models a node's disk: segment files, whose writes are pending until synced, and an index, which
//! is never synced.

mod corruption;
mod fault_matrix;
mod image;
mod index;
mod index_reads;
mod jobs;
pub mod open;
mod segments;

use bytes::Bytes;
use kingbus_base::types::{SegmentId, Span};
use kingbus_log::state::index::{Content, IndexOp, Row};
use kingbus_log::{Bookmarks, RECORD_HEADER_LEN, check_body};

pub use self::index::Index;
pub use self::jobs::CORRUPT_ITEM;
pub use self::segments::Segments;
use crate::rng::Rng;
use crate::schedule::{BadReads, IndexLoss, Settings};

/// Maximum read latency of a disk without faults, in microseconds.
const READ_US_HEALED: u64 = 1_000;

/// The share of reads that fail or return wrong data while a read fault is active.
const FAILING_PPM: u64 = 500_000;
const MISDIRECTED_PPM: u64 = 300_000;
const INDEX_FAILING_PPM: u64 = 100_000;

/// The error message of a failed read.
const INPUT_OUTPUT_ERROR: &str = "input/output error";

/// The simulated disk of one node.
#[derive(Debug)]
pub struct Disk {
    pub segments: Segments,
    pub index: Index,
    rng: Rng,
    /// The last write covered by the `fdatasync` in progress.
    syncing: Option<u64>,
    /// Extra latency of each `fdatasync`.
    pub slow_us: u64,
    /// The disk is full, so writes wait.
    pub full: bool,
    /// The number of active faults that make `fdatasync` hang.
    pub stuck: u32,
    /// Makes reads fail or return wrong data.
    pub bad_reads: Option<BadReads>,
    /// The index has failed. It accepts no writes or reads until it is rebuilt.
    pub index_failed: bool,
    /// The node's stored notes on corruption and scrub progress.
    notes: Vec<u8>,
    /// The last stored bookmark, and the running process's bookmark state.
    bookmark: Vec<u8>,
    bookmarks: Bookmarks,
    /// Whether the node has ever read back part of its log to verify it.
    pub has_checked: bool,
    /// Faults have ended, so reads are fast.
    pub healed: bool,
    /// Injected bug: acknowledges writes before they are durable.
    pub lies: bool,
}

impl Disk {
    /// Creates an empty disk for a node.
    pub fn new(seed: u64, node: u64) -> Disk {
        Disk {
            segments: Segments::default(),
            index: Index::default(),
            rng: Rng::new(seed, "disk", node),
            syncing: None,
            slow_us: 0,
            full: false,
            stuck: 0,
            bad_reads: None,
            index_failed: false,
            notes: Vec::new(),
            bookmark: Vec::new(),
            bookmarks: Bookmarks::default(),
            has_checked: false,
            healed: false,
            lies: false,
        }
    }

    /// Accepts a write. Its bytes are readable immediately.
    pub fn write(
        &mut self,
        seq: u64,
        segment: SegmentId,
        offset: u64,
        parts: &[Bytes],
        sync: bool,
    ) {
        self.segments.write(seq, segment, offset, parts, sync);
    }

    /// Starts an `fdatasync` if one is needed and none is in progress. Returns its duration.
    pub fn begin_sync(&mut self, world: &Settings) -> Option<u64> {
        if self.syncing.is_some() || self.full {
            return None;
        }
        self.syncing = Some(self.segments.wants_sync()?);
        let us = self.rng.range(world.sync_us_min, world.sync_us_max);
        Some(us + self.slow_us)
    }

    /// Completes the `fdatasync`. Returns the last write that is now durable.
    pub fn end_sync(&mut self) -> Option<u64> {
        let seq = self.syncing.take()?;
        if !self.lies {
            self.segments.synced(seq);
        } else {
            self.segments.answered(seq);
        }
        Some(seq)
    }

    /// Whether an `fdatasync` is in progress.
    pub fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Reads a record body for sending, either from memory or from disk with the same checks as a
    /// real shell. Returns `None` if the segment was deleted.
    pub fn read_body(&mut self, span: Span, world: &Settings) -> Result<Option<Bytes>, String> {
        if self.segments.is_deleted(span.segment) {
            return Ok(None);
        }
        let sound = self.bad_reads.is_none() && !self.segments.has_overlays();
        if sound || span.len == 0 || self.segments.is_hot(span, world.hot_bytes) {
            return Ok(Some(self.segments.bytes(span)));
        }
        let (head, body) = match self.bad_reads {
            Some(BadReads::Failing) if self.rng.chance(FAILING_PPM) => {
                return Err(format!("segment {}: {INPUT_OUTPUT_ERROR}", span.segment));
            }
            Some(BadReads::Misdirected) if self.rng.chance(MISDIRECTED_PPM) => {
                self.segments.read_misdirected(&mut self.rng, span)
            }
            Some(BadReads::Failing | BadReads::Misdirected) | None => {
                self.segments.read_record(span)
            }
        };
        check_body(span, &head, &body).map_err(|what| {
            let offset = span.offset - RECORD_HEADER_LEN;
            format!(
                "segment {} is corrupt at offset {offset}: {what}",
                span.segment
            )
        })?;
        Ok(Some(body.into()))
    }

    /// Whether this index read fails. A failed index is abandoned, as in a real shell.
    pub fn index_fails(&mut self) -> bool {
        let fails = self.bad_reads == Some(BadReads::Failing)
            && !self.index_failed
            && self.rng.chance(INDEX_FAILING_PPM);
        self.index_failed |= fails;
        fails
    }

    /// Returns the body of an indexed entry as it was written.
    pub fn row_body(&self, row: &Row) -> Bytes {
        match row.content {
            Content::Empty => Bytes::new(),
            Content::Command | Content::Members | Content::Chunk(_) => {
                self.segments.bytes(row.span)
            }
        }
    }

    /// Writes a batch to the index.
    pub fn put(&mut self, ops: Vec<IndexOp>, world: &Settings) {
        if let Some(bookmark) = self.bookmarks.next(&ops) {
            self.bookmark = bookmark;
        }
        if self.index_failed {
            return;
        }
        self.index.put(ops);
        if self.rng.chance(world.index_flush_ppm) {
            self.index.flush();
        }
    }

    /// Deletes the segments before `before` and returns their count.
    pub fn forget(&mut self, before: SegmentId) -> usize {
        let list = self.segments.list().into_iter();
        let gone = list.filter(|(id, _)| *id < before);
        gone.map(|(id, _)| self.segments.delete(id)).count()
    }

    /// Returns the latency of a read.
    pub fn read_us(&mut self, world: &Settings) -> u64 {
        let longest = if self.healed {
            READ_US_HEALED
        } else {
            world.read_us_max
        };
        self.rng.range(1, longest.max(1))
    }

    /// Wipes the disk. Hardware faults remain.
    pub fn lose_all(&mut self, seed: u64, number: u64) {
        self.stop();
        *self = Disk {
            stuck: self.stuck,
            slow_us: self.slow_us,
            bad_reads: self.bad_reads,
            ..Disk::new(seed, number)
        };
    }

    /// Syncs what a dead process wrote, as a real shell does before reading it.
    pub fn sync_all(&mut self) {
        self.segments.sync_all();
    }

    /// Stops the process while the machine keeps running. Returns the number of writes that are not
    /// durable.
    pub fn stop(&mut self) -> u64 {
        self.syncing = None;
        (self.full, self.index_failed) = (false, false);
        self.segments.stop()
    }

    /// Crashes the machine or only the process. Returns the number of unsynced writes and how many
    /// of them were lost or torn.
    pub fn crash(&mut self, world: &Settings, loss: IndexLoss) -> (u64, u64) {
        if loss == IndexLoss::AllKept {
            return (self.stop(), 0);
        }
        self.syncing = None;
        (self.full, self.stuck, self.index_failed) = (false, 0, false);
        match loss {
            IndexLoss::AllKept | IndexLoss::Kept => self.index.flush(),
            IndexLoss::Suffix => self.index.lose_suffix(&mut self.rng),
            IndexLoss::Lost => self.index = Index::default(),
        }
        let keep_later = world.keep_later_ppm > 0 && self.rng.chance(world.keep_later_ppm);
        self.segments
            .crash(&mut self.rng, world.survive_ppm, keep_later)
    }
}
