//! Keeps segment files in memory, and tears their unsynced writes in a crash.

use std::collections::BTreeMap;

use bytes::Bytes;
use kingbus_base::types::SegmentId;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::error::LogError;
use kingbus_log::state::index::{Checkpoint, Row};
use kingbus_log::{Corruption, DiskEffect, Recovered, Recovery};

pub(crate) const CLUSTER: Uuid = Uuid([7; 16]);
const SECTOR: usize = 512;

/// Segment files, plus the writes that are not durable yet.
#[derive(Default)]
pub(crate) struct Disk {
    pub files: BTreeMap<u64, Vec<u8>>,
    pub pending: Vec<(u64, u64, Vec<u8>)>,
}

impl Disk {
    pub(crate) fn take(&mut self, effects: Vec<DiskEffect>) {
        for effect in effects {
            match effect {
                DiskEffect::Create {
                    segment,
                    len,
                    previous_end,
                } => {
                    if let Some((previous, end)) = previous_end {
                        self.files.get_mut(&previous.0).expect("created before")[end as usize..]
                            .fill(0);
                    }
                    self.files.insert(segment.0, vec![0; len as usize]);
                }
                DiskEffect::Write {
                    segment,
                    offset,
                    parts,
                    ..
                } => {
                    self.pending.push((segment.0, offset, parts.concat()));
                }
                other => panic!("not an effect of the writer: {other:?}"),
            }
        }
    }

    pub(crate) fn put(&mut self, segment: u64, offset: u64, bytes: &[u8]) {
        let file = self.files.get_mut(&segment).expect("created before");
        let from = offset as usize;
        file[from..from + bytes.len()].copy_from_slice(bytes);
    }

    pub(crate) fn sync(&mut self) {
        for (segment, offset, bytes) in std::mem::take(&mut self.pending) {
            self.put(segment, offset, &bytes);
        }
    }

    /// Keeps only those sectors of each unsynced write for which `keeps` returns true.
    pub(crate) fn crash(&mut self, mut keeps: impl FnMut() -> bool) {
        for (segment, offset, bytes) in std::mem::take(&mut self.pending) {
            let first_cut = SECTOR - offset as usize % SECTOR;
            let mut from = 0;
            while from < bytes.len() {
                let to = (if from == 0 { first_cut } else { from + SECTOR }).min(bytes.len());
                if keeps() {
                    self.put(segment, offset + from as u64, &bytes[from..to]);
                }
                from = to;
            }
        }
    }

    pub(crate) fn recover(&self) -> Result<Recovered, Corruption> {
        self.recover_with(None, &[], None)
    }

    pub(crate) fn read(
        &self,
        segment: SegmentId,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, LogError> {
        let file = self
            .files
            .get(&segment.0)
            .ok_or_else(|| LogError::Disk("no such file".into()))?;
        let from = (offset as usize).min(file.len());
        Ok(Bytes::copy_from_slice(
            &file[from..(from + len).min(file.len())],
        ))
    }

    /// Recovers with the index's last checkpoint and row, and a bookmark.
    pub(crate) fn recover_with(
        &self,
        checkpoint: Option<Checkpoint>,
        bookmark: &[u8],
        last_row: Option<&Row>,
    ) -> Result<Recovered, Corruption> {
        let mut recovery = Recovery::new(CLUSTER, 1 << 20, None, checkpoint, Version::LAST);
        recovery.skip_to(bookmark, &mut |id, offset, len| self.read(id, offset, len));
        let last = self.files.keys().max().copied();
        for (id, file) in self.files.range(recovery.from_segment().0..) {
            let mut read = |offset, len| self.read(SegmentId(*id), offset, len);
            let is_last = Some(*id) == last;
            let len = file.len() as u64;
            recovery.segment(SegmentId(*id), len, is_last, &mut read, &mut |_| {})?;
        }
        recovery.finish(last_row)
    }
}
