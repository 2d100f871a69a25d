//! Stores the on-disk index: rows, binlog files and checkpoints, keyed by their ever-increasing log
//! index. They are appended to volumes, of which only the last is open. Whole volumes are deleted
//! when the log is purged.
//!
//! A machine crash loses only a suffix: the index contains everything up to some put and nothing
//! later. The lost part is rebuilt from the segments.

mod volume;

use std::path::{Path, PathBuf};
use std::{fs, io};

use kingbus_base::types::Index as LogIndex;
use kingbus_base::version::Unreadable;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::index::{BinlogFile, Checkpoint, IndexOp, Row};
use kingbus_log::state::search::last_within;

use self::volume::{Items, KINDS, Volume};
use super::retry::retry_on_emfile;

const ROWS: usize = 0;
const FILES: usize = 1;
const CHECKPOINTS: usize = 2;

/// A volume is full once it exceeds this size.
const VOLUME_BYTES: u32 = 16 << 20;
const VOLUME_BYTES_SHARED: u32 = 2 << 20;

/// A file that identifies RocksDB, in which version 0.1 stored the index.
const ROCKSDB_MARKER: &str = "CURRENT";

/// An index failure.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IndexError {
    /// The disk is full. A retry may succeed later.
    Full,
    /// The index must be rebuilt from the segments.
    Unusable(String),
    /// The index was written by a newer binary.
    NewerVersion(String),
}

impl std::fmt::Display for IndexError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            IndexError::Full => f.write_str("no space left"),
            IndexError::Unusable(what) | IndexError::NewerVersion(what) => f.write_str(what),
        }
    }
}

impl From<io::Error> for IndexError {
    fn from(error: io::Error) -> IndexError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => IndexError::Full,
            _ => IndexError::Unusable(error.to_string()),
        }
    }
}

/// An open index.
#[derive(Debug)]
pub struct Index {
    directory: PathBuf,
    /// In ascending order. The last one is open.
    volumes: Vec<Volume>,
    /// Per kind, the lowest key that has not been purged.
    from: [u64; KINDS],
    /// A volume is full once it exceeds this size.
    volume_bytes: u32,
}

impl Index {
    /// Opens the index in `directory`, creating it if it is missing.
    pub fn open(directory: &Path) -> Result<Index, IndexError> {
        Index::with_volumes_of(directory, VOLUME_BYTES)
    }

    /// Replaces the contents of `directory` with an empty index.
    pub fn recreate(directory: &Path) -> Result<Index, IndexError> {
        if directory.exists() {
            // Newest first, so that a crash leaves a valid but shorter index.
            for number in volume::list(directory)?.into_iter().rev() {
                fs::remove_file(volume::path(directory, number))?;
            }
            retry_on_emfile(|| fs::remove_dir_all(directory))?;
        }
        Index::open(directory)
    }

    fn with_volumes_of(directory: &Path, volume_bytes: u32) -> Result<Index, IndexError> {
        fs::create_dir_all(directory)?;
        if directory.join(ROCKSDB_MARKER).exists() {
            let text = "it was written in an older format";
            return Err(IndexError::Unusable(text.to_owned()));
        }
        let (mut volumes, mut is_whole) = (Vec::<Volume>::new(), true);
        for number in volume::list(directory)? {
            let Some(volume) = Volume::open(directory, number)? else {
                let text = format!("volume {number} has an unknown format");
                return Err(IndexError::Unusable(text));
            };
            let follows = volumes.last().is_none_or(|last| last.number + 1 == number);
            // Volumes after an unsealed one hold puts made later than those that it lost.
            if is_whole && follows {
                is_whole = volume.is_full();
                volumes.push(volume);
            } else {
                volume.remove()?;
            }
        }
        let mut index = Index {
            directory: directory.to_owned(),
            volumes,
            from: [0; KINDS],
            volume_bytes,
        };
        if is_whole {
            index.begin_volume()?;
        }
        Ok(index)
    }

    /// Shortens the volumes, as one of many indexes. The open one is read at every start, and its table
    /// stays in memory.
    pub(super) fn shorten_volumes(&mut self) {
        self.volume_bytes = VOLUME_BYTES_SHARED;
    }

    /// Returns the index directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn begin_volume(&mut self) -> Result<(), IndexError> {
        let number = self.volumes.last().map_or(1, |last| last.number + 1);
        self.volumes.push(Volume::create(&self.directory, number)?);
        Ok(())
    }

    /// Returns the last key of a kind.
    fn last_key(&self, kind: usize) -> Option<u64> {
        let volumes = self.volumes.iter().rev();
        let mut keys = volumes.filter_map(|volume| volume.keys(kind));
        keys.next().map(|(_, last)| last)
    }

    /// Applies `ops` atomically. Entries arrive in log order. At startup some are replayed
    /// unchanged and are skipped. Among checkpoints for the same entry, the last one wins.
    pub fn put(&mut self, ops: &[IndexOp]) -> Result<(), IndexError> {
        let mut items = Items::default();
        let last = [ROWS, FILES, CHECKPOINTS].map(|kind| self.last_key(kind));
        for op in ops {
            match op {
                IndexOp::Row(row) if last[ROWS] < Some(row.index.0) => {
                    items.add(ROWS, row.index.0, &row.encode());
                }
                IndexOp::File(file) if last[FILES] < Some(file.first.0) => {
                    items.add(FILES, file.first.0, &file.encode());
                }
                IndexOp::Checkpoint(one) if last[CHECKPOINTS] <= Some(one.applied.index.0) => {
                    items.add(CHECKPOINTS, one.applied.index.0, &one.encode());
                }
                IndexOp::Row(_) | IndexOp::File(_) | IndexOp::Checkpoint(_) => {}
                // Idempotent, so a retry is harmless.
                IndexOp::Forget(before) => self.forget(*before)?,
            }
        }
        if items.is_empty() {
            return Ok(());
        }
        let last = self.volumes.last_mut().expect("one is open");
        if last.len() > self.volume_bytes {
            last.seal()?;
            self.begin_volume()?;
        }
        let last = self.volumes.last_mut().expect("one is open");
        Ok(last.put(items)?)
    }

    fn forget(&mut self, before: LogIndex) -> Result<(), IndexError> {
        let before = [before.0, before.0, before.0 - 1];
        for (from, before) in self.from.iter_mut().zip(before) {
            *from = before.max(*from);
        }
        let is_gone = |volume: &Volume| {
            let keys = (0..KINDS).filter_map(|kind| Some((kind, volume.keys(kind)?)));
            volume.is_full()
                && keys
                    .into_iter()
                    .all(|(kind, (_, last))| last < self.from[kind])
        };
        let gone = self
            .volumes
            .iter()
            .take_while(|volume| is_gone(volume))
            .count();
        for volume in self.volumes.drain(..gone) {
            volume.remove()?;
        }
        Ok(())
    }

    /// Returns up to `files_max` binlog files that start at or after `from`.
    pub fn files(&self, from: LogIndex, files_max: usize) -> Result<Vec<BinlogFile>, IndexError> {
        let mut files = Vec::new();
        self.each(FILES, (from, LogIndex(u64::MAX)), files_max, &mut |value| {
            files.push(read(value, BinlogFile::decode)?);
            Ok(())
        })?;
        Ok(files)
    }

    /// Returns up to `rows_max` rows in `from..to`.
    pub fn rows(
        &self,
        from: LogIndex,
        to: LogIndex,
        rows_max: usize,
    ) -> Result<Vec<Row>, IndexError> {
        let mut rows = Vec::new();
        self.each(ROWS, (from, to), rows_max, &mut |value| {
            rows.push(read(value, Row::decode)?);
            Ok(())
        })?;
        Ok(rows)
    }

    /// Calls `each` for up to `count_max` values of a kind with keys in `from..to`.
    fn each(
        &self,
        kind: usize,
        (from, to): (LogIndex, LogIndex),
        count_max: usize,
        each: &mut dyn FnMut(&[u8]) -> Result<(), IndexError>,
    ) -> Result<(), IndexError> {
        let (from, mut left) = (from.0.max(self.from[kind]), count_max);
        for volume in &self.volumes {
            let has = volume
                .keys(kind)
                .is_some_and(|(first, last)| first < to.0 && last >= from);
            if left == 0 || !has {
                continue;
            }
            let volume = volume.read()?;
            let at = volume.below(kind, from)?;
            volume.values(kind, at, left, |key, value| {
                if key >= to.0 {
                    return Ok(false);
                }
                left -= 1;
                each(value).map(|()| true)
            })?;
        }
        Ok(())
    }

    /// Returns the last row.
    pub fn last_row(&self) -> Result<Option<Row>, IndexError> {
        self.last(ROWS, LogIndex(u64::MAX), Row::decode)
    }

    /// Returns the last checkpoint at or before `at`.
    pub fn checkpoint(&self, at: LogIndex) -> Result<Option<Checkpoint>, IndexError> {
        self.last(CHECKPOINTS, at, Checkpoint::decode)
    }

    /// Returns the last checkpoint in `from..to` whose executed GTID set is a subset of `has`.
    pub fn checkpoint_within(
        &self,
        has: &GtidSet,
        from: LogIndex,
        to: LogIndex,
    ) -> Result<Option<Box<Checkpoint>>, IndexError> {
        last_within(has, from, to, |at| Ok(self.checkpoint(at)?.map(Box::new)))
    }

    /// Returns the last binlog file that starts at or before `at`.
    pub fn file(&self, at: LogIndex) -> Result<Option<BinlogFile>, IndexError> {
        self.last(FILES, at, BinlogFile::decode)
    }

    fn last<T>(
        &self,
        kind: usize,
        at: LogIndex,
        decode: fn(&[u8]) -> Result<T, Unreadable>,
    ) -> Result<Option<T>, IndexError> {
        let begins = |volume: &&Volume| volume.keys(kind).is_some_and(|(first, _)| first <= at.0);
        let Some(volume) = self.volumes.iter().rev().find(begins) else {
            return Ok(None);
        };
        let volume = volume.read()?;
        let behind = volume.below(kind, at.0.saturating_add(1))?;
        let mut found = None;
        volume.values(kind, behind.saturating_sub(1), 1, |key, value| {
            if key >= self.from[kind] {
                found = Some(read(value, decode)?);
            }
            Ok::<_, IndexError>(true)
        })?;
        Ok(found)
    }
}

fn read<T>(value: &[u8], decode: fn(&[u8]) -> Result<T, Unreadable>) -> Result<T, IndexError> {
    decode(value).map_err(|what| match what.is_later() {
        true => IndexError::NewerVersion(what.to_string()),
        false => IndexError::Unusable(what.to_string()),
    })
}

#[cfg(test)]
mod tests;
