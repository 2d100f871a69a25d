//! Opens a simulated disk as a real shell does: recovery reads the segments that the last index
//! checkpoint does not cover and adds the missing items to the index.

use kingbus_base::types::{Index as EntryIndex, SegmentId};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::error::LogError;
use kingbus_log::state::index::{IndexOp, Row};
use kingbus_log::{Bookmarks, Corruption, Recovered, Recovery, find_log_start};

use super::{Disk, INPUT_OUTPUT_ERROR};
use crate::schedule::BadReads;

/// The result of recovery, with its index updates.
pub struct Opened {
    /// The state to start the node with.
    pub recovered: Recovered,
    /// Index batches, in order. They are already applied unless the index lags too far.
    pub ops: Vec<Vec<IndexOp>>,
    /// The number of nonzero bytes after the last record: a torn tail that was truncated.
    pub cut_bytes: u64,
}

impl Opened {
    /// Returns the rows from `from` to the last applied entry, as far as the index or recovery has
    /// them.
    pub fn rows(&self, disk: &Disk, from: EntryIndex) -> Vec<Row> {
        let to = self.recovered.applied.index.next();
        let mut rows = disk.index.rows(from, to, usize::MAX);
        let next = rows.last().map_or(from, |row| row.index.next());
        rows.extend(self.ops.iter().flatten().filter_map(|op| match op {
            IndexOp::Row(row) if row.index >= next => Some(row.clone()),
            _ => None,
        }));
        rows
    }
}

/// The starting point of a recovery.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Begin {
    /// The last index checkpoint or the bookmark, as at a normal startup.
    Late,
    /// The start of the log.
    Early,
}

impl Disk {
    /// Returns the first segment that recovery reads, assuming that the record of the log's start
    /// is intact.
    pub fn read_from(&self, cluster: Uuid, checkpoint_bytes: u64) -> SegmentId {
        let segments = &self.segments;
        let mut read = |id, offset, len| Ok(segments.read_as_written(id, offset, len));
        let beginning = find_log_start(cluster, &self.ids(), &mut read);
        let checkpoint = self.index.last_checkpoint();
        let supported_version = Version::LAST;
        let mut recovery = Recovery::new(
            cluster,
            checkpoint_bytes,
            beginning,
            checkpoint,
            supported_version,
        );
        let mut read = |id, offset, len| Ok(segments.read(id, offset, len as u64));
        recovery.skip_to(&self.bookmark, &mut read);
        recovery.from_segment()
    }

    /// Returns the first segment of the log according to durable data.
    pub fn first_segment(&self, cluster: Uuid) -> SegmentId {
        let segments = &self.segments;
        let mut read = |id, offset, len| Ok(segments.read_durable(id, offset, len));
        let beginning = find_log_start(cluster, &self.ids(), &mut read);
        beginning.map_or(SegmentId(0), |beginning| beginning.first)
    }

    pub(super) fn ids(&self) -> Vec<SegmentId> {
        let list = self.segments.list().into_iter();
        list.map(|(id, _)| id).collect()
    }

    /// Runs recovery without changing anything. Returns the recovered state and the index batches.
    pub fn recover(
        &self,
        cluster: Uuid,
        checkpoint_bytes: u64,
        supported_version: Version,
        begin: Begin,
    ) -> Result<(Recovered, Vec<Vec<IndexOp>>), Corruption> {
        let failing = self.bad_reads == Some(BadReads::Failing);
        let segments = &self.segments;
        let mut read = |id, offset: u64, len: usize| match failing {
            true => Err(LogError::Disk(INPUT_OUTPUT_ERROR.into())),
            false => Ok(segments.read(id, offset, len as u64)),
        };
        let beginning = find_log_start(cluster, &self.ids(), &mut read);
        let checkpoint = self
            .index
            .last_checkpoint()
            .filter(|_| begin == Begin::Late);
        let mut recovery = Recovery::new(
            cluster,
            checkpoint_bytes,
            beginning,
            checkpoint,
            supported_version,
        );
        if begin == Begin::Late {
            recovery.skip_to(&self.bookmark, &mut read);
        }
        let list = self.segments.list();
        let last = list.last().map(|(id, _)| *id);
        let mut ops = Vec::new();
        for (id, len) in list {
            if !recovery.wants(id) {
                continue;
            }
            let mut read = |offset: u64, len: usize| read(id, offset, len);
            let mut sink = |batch: Vec<IndexOp>| ops.push(batch);
            recovery.segment(id, len, Some(id) == last, &mut read, &mut sink)?;
        }
        Ok((recovery.finish(self.index.last_row())?, ops))
    }

    /// Recovers with a binary that supports versions up to `knows`. If only unsynced writes were
    /// lost, an error indicates a bug.
    pub fn open(
        &mut self,
        cluster: Uuid,
        checkpoint_bytes: u64,
        supported_version: Version,
    ) -> Result<Opened, Corruption> {
        let (mut recovered, ops) =
            self.recover(cluster, checkpoint_bytes, supported_version, Begin::Late)?;
        recovered.notes = self.notes.clone().into();
        self.bookmarks = Bookmarks::default();
        self.index_failed = recovered.unindexed.is_some();
        for batch in ops.iter().filter(|_| !self.index_failed) {
            self.index.put(batch.clone());
        }
        for segment in &recovered.discard {
            self.segments.delete_durably(*segment);
        }
        let end = &recovered.end;
        self.segments.begun(end.segment, end.offset);
        let behind = self.segments.range(end.segment, end.offset, u64::MAX / 2);
        let cut_bytes = behind.iter().filter(|byte| **byte != 0).count() as u64;
        Ok(Opened {
            recovered,
            ops,
            cut_bytes,
        })
    }
}
