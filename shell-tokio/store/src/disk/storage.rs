//! Gives the core's maintenance jobs access to the segments and the index.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use kingbus_base::types::{Index as LogIndex, SegmentId};
use kingbus_log::error::LogError;
use kingbus_log::state::index::{BinlogFile, Checkpoint, IndexOp, Row};
use kingbus_log::{LogPosition, Store};
use kingbus_platform::os::{self, File};
use tracing::{info, warn};

use super::files::{self, Files};
use super::index::Index;
use super::retry::retry_on_emfile;
use crate::disk::data_dir::StateFile;

/// Files next to the log that are safe to lose: the node's corruption and scrub records, and a
/// recent checkpoint.
pub(crate) const NOTES: &str = "scrub";
pub(crate) const BOOKMARK: &str = "bookmark";

/// A longer file is truncated when read, and fails its checksum.
const NOTE_BYTES_MAX: usize = 16 << 20;

/// The segments and the index, as owned by the index thread.
pub struct Storage {
    pub files: Arc<Files>,
    pub(crate) index: Index,
    /// Whether the index has failed or is being rebuilt.
    pub(crate) is_gone: bool,
}

/// Reads one of those side files. Returns no bytes if it is unreadable.
pub(crate) fn note(files: &Files, name: &str) -> Bytes {
    let file = File::open(files.directory().with_file_name(name));
    let read = file.and_then(|file| files::read_at(&file, 0, NOTE_BYTES_MAX));
    read.unwrap_or_default()
}

impl Storage {
    pub(super) fn keep(&self, name: &str, bytes: &[u8]) {
        if let Err(text) = StateFile(self.files.directory().with_file_name(name)).keep(bytes) {
            warn!("{text}");
        }
    }
}

fn disk_error(error: io::Error) -> LogError {
    LogError::Disk(error.into())
}

impl Store for Storage {
    fn segments(&mut self) -> Result<Vec<SegmentId>, LogError> {
        Ok(self.files.list().map_err(disk_error)?.into_keys().collect())
    }

    fn read(&mut self, (segment, offset): LogPosition, len: usize) -> Result<Bytes, LogError> {
        // Bypass the page cache, which would mask what is on disk and whose contents readers need.
        match retry_on_emfile(|| os::read_direct(&self.files.path(segment), offset, len)) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            read => return read.map_err(disk_error),
        }
        let file = self.files.reopen(segment, false).map_err(disk_error)?;
        os::uncache(&file, offset, len);
        files::read_at(&file, offset, len).map_err(disk_error)
    }

    fn write(&mut self, (segment, offset): LogPosition, parts: &[Bytes]) -> Result<(), LogError> {
        let write = || -> io::Result<()> {
            let file = self.files.reopen(segment, !self.files.is_purged(segment))?;
            files::write_at(&file, offset, parts)?;
            self.files.close(segment);
            self.files.sync_and_uncache(segment)
        };
        write().map_err(disk_error)
    }

    fn rows(&mut self, from: LogIndex, to: LogIndex) -> Result<Vec<Row>, LogError> {
        self.index
            .rows(from, to, (to.0 - from.0) as usize)
            .map_err(|error| LogError::Index(error.into()))
    }

    fn checkpoint(&mut self, at: LogIndex) -> Result<Option<Checkpoint>, LogError> {
        self.index
            .checkpoint(at)
            .map_err(|error| LogError::Index(error.into()))
    }

    fn file(&mut self, at: LogIndex) -> Result<Option<BinlogFile>, LogError> {
        self.index
            .file(at)
            .map_err(|error| LogError::Index(error.into()))
    }

    fn clear_index(&mut self) -> Result<(), LogError> {
        self.is_gone = true;
        self.index = Index::recreate(self.index.directory())
            .map_err(|error| LogError::Index(error.into()))?;
        Ok(())
    }

    fn put(&mut self, ops: Vec<IndexOp>) -> Result<(), LogError> {
        self.index
            .put(&ops)
            .map_err(|error| LogError::Index(error.into()))
    }

    fn resume_index(&mut self) {
        self.is_gone = false;
        info!("the index was rebuilt");
    }

    fn keep_notes(&mut self, notes: &[u8]) {
        self.keep(NOTES, notes);
    }
}
