//! Runs the core's maintenance jobs on the simulated disk and lets oracles check the result.

use bytes::Bytes;
use kingbus_base::types::{Index as EntryIndex, SegmentId};
use kingbus_base::version::Version;
use kingbus_log::error::LogError;
use kingbus_log::state::index::{BinlogFile, Checkpoint, IndexOp, Row};
use kingbus_log::{Done, Job, LogPosition, StableLog, Store, check_body};

use super::open::Begin;
use super::{Disk, FAILING_PPM, INPUT_OUTPUT_ERROR, Index};
use crate::schedule::{BadReads, CLUSTER, Settings};

/// The error returned when an index read hits a corrupt item.
pub const CORRUPT_ITEM: &str = "an item is not what was written";

impl Disk {
    /// Executes a job immediately. A crash before the node receives the result may tear the job's
    /// write.
    pub fn job(&mut self, job: Job, log: &StableLog) -> Done {
        self.has_checked |= matches!(job, Job::Check(..));
        self.segments.patches_are_durable();
        job.carry_out(log, self)
    }

    /// Whether an applied entry is present and readable.
    pub fn has_intact(&self, entry: EntryIndex) -> bool {
        self.index.rows(entry, entry.next(), 1).iter().any(|row| {
            let (head, body) = self.segments.read_record(row.span);
            row.span.len == 0 || check_body(row.span, &head, &body).is_ok()
        })
    }

    /// Returns the reason why the segments alone do not reproduce the log as written, if they do
    /// not.
    pub fn find_corruption(&self, world: &Settings) -> Option<String> {
        if !self.segments.has_overlays() {
            return None;
        }
        let ops = match self.recover(CLUSTER, world.checkpoint_bytes, Version::LAST, Begin::Early) {
            Ok((_, ops)) => ops,
            Err(corruption) => return Some(corruption.to_string()),
        };
        ops.iter().flatten().find_map(|op| {
            let IndexOp::Row(row) = op else { return None };
            let is_same = self
                .index
                .rows(row.index, row.index.next(), 1)
                .iter()
                .all(|known| known == row)
                && self.segments.read_record(row.span).1 == self.segments.bytes(row.span);
            (!is_same).then(|| format!("entry {} is not what was written", row.index))
        })
    }
}

impl Store for Disk {
    fn segments(&mut self) -> Result<Vec<SegmentId>, LogError> {
        Ok(self.ids())
    }

    fn read(&mut self, (segment, offset): LogPosition, len: usize) -> Result<Bytes, LogError> {
        match self.bad_reads == Some(BadReads::Failing) && self.rng.chance(FAILING_PPM) {
            true => Err(LogError::Disk(INPUT_OUTPUT_ERROR.into())),
            false => Ok(self.segments.read(segment, offset, len as u64)),
        }
    }

    fn write(&mut self, at: LogPosition, parts: &[Bytes]) -> Result<(), LogError> {
        if self.full || self.stuck > 0 {
            return Err(LogError::Disk(INPUT_OUTPUT_ERROR.into()));
        }
        self.segments.patch(at, parts.concat());
        Ok(())
    }

    fn rows(&mut self, from: EntryIndex, to: EntryIndex) -> Result<Vec<Row>, LogError> {
        match self.index.has_corrupt_row(from, to) {
            true => Err(LogError::Index(CORRUPT_ITEM.into())),
            false => Ok(self.index.rows(from, to, usize::MAX)),
        }
    }

    fn checkpoint(&mut self, at: EntryIndex) -> Result<Option<Checkpoint>, LogError> {
        Ok(self.index.checkpoint(at).map(|checkpoint| *checkpoint))
    }

    fn file(&mut self, at: EntryIndex) -> Result<Option<BinlogFile>, LogError> {
        Ok(self.index.file(at))
    }

    fn clear_index(&mut self) -> Result<(), LogError> {
        (self.index, self.index_failed) = (Index::default(), true);
        Ok(())
    }

    fn put(&mut self, ops: Vec<IndexOp>) -> Result<(), LogError> {
        self.index.put(ops);
        Ok(())
    }

    fn resume_index(&mut self) {
        self.index_failed = false;
    }

    fn keep_notes(&mut self, notes: &[u8]) {
        self.notes = notes.to_vec();
    }
}
