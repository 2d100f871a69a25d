//! Manages the segment files `log/%016x.seg`, which are preallocated at full size, and keeps some
//! of them open. `log/next` is the file prepared for the next segment.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use kingbus_base::buffers::BLOCK_BYTES;
use kingbus_base::types::SegmentId;
use kingbus_platform::os::{self, File, OpenOptions};

use super::retry::retry_on_emfile;

/// Name of the file that is preallocated for the next segment.
const NEXT: &str = "next";

/// Maximum number of files kept open.
const OPEN_MAX: usize = 32;

/// Size of one read. The thread yields between reads, because a commit may be waiting for the CPU.
const PIECE_BYTES: usize = 128 << 10;

/// Maximum slices per `pwritev`. The system limit is 1024.
const SLICES_MAX: usize = 512;

/// A sealed segment with no more unused space than this is not worth trimming.
const UNUSED_PERCENT_MAX: u64 = 1;

/// The segment directory.
#[derive(Debug)]
pub struct Files {
    directory: PathBuf,
    open: Mutex<BTreeMap<SegmentId, Arc<File>>>,
    /// Segments before this one are purged.
    first: AtomicU64,
    open_max: AtomicUsize,
    /// The size of the `next` file, while it is ready.
    next: Mutex<Option<u64>>,
}

impl Files {
    /// Opens the segment directory, creating it durably if it is missing.
    pub fn open(directory: &Path) -> io::Result<Files> {
        os::create_dir_all(directory)?;
        if let Some(parent) = directory.parent() {
            os::sync_directory(parent)?;
        }
        Ok(Files {
            directory: directory.to_owned(),
            open: Mutex::default(),
            first: AtomicU64::new(0),
            open_max: AtomicUsize::new(OPEN_MAX),
            next: Mutex::default(),
        })
    }

    /// Returns the segment directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the path of a segment.
    pub fn path(&self, segment: SegmentId) -> PathBuf {
        self.directory.join(format!("{:016x}.seg", segment.0))
    }

    /// Lists all segments with their file sizes.
    pub fn list(&self) -> io::Result<BTreeMap<SegmentId, u64>> {
        let mut found = BTreeMap::new();
        for entry in retry_on_emfile(|| os::read_dir(&self.directory))? {
            let entry = entry?;
            let name = entry.file_name();
            let id = name.to_str().and_then(|name| name.strip_suffix(".seg"));
            if let Some(id) = id.and_then(|id| u64::from_str_radix(id, 16).ok()) {
                match entry.metadata() {
                    // The segment was just purged.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    file => drop(found.insert(SegmentId(id), file?.len())),
                }
            }
        }
        Ok(found)
    }

    /// Syncs what a crashed process left in a segment, so that later reads come from the disk.
    /// Until then the data may exist only in the page cache, even if an earlier `fdatasync` failed.
    pub fn sync_and_uncache(&self, segment: SegmentId) -> io::Result<()> {
        let file = self.get(segment)?;
        os::sync_and_uncache(&file)?;
        self.sync_dir()
    }

    /// Durably creates a fully allocated segment file, using the `next` file if it is ready.
    pub fn create(&self, segment: SegmentId, len: u64) -> io::Result<()> {
        let (path, early) = (self.path(segment), self.directory.join(NEXT));
        let mut next = self.next();
        let is_made = match next.take() {
            Some(ready) if ready == len => os::rename(&early, &path).is_ok(),
            Some(_) => {
                // Its disk space may be needed.
                let _ = os::remove_file(&early);
                false
            }
            None => false,
        };
        drop(next);
        if !is_made {
            self.hold(segment, Arc::new(allocated(&path, len)?));
        }
        self.sync_dir()
    }

    /// Frees the unused blocks of a sealed segment whose records end at `end`. Each purge seals a
    /// segment early, which could otherwise double the size of the log.
    pub(super) fn trim(&self, segment: SegmentId, end: u64) -> io::Result<()> {
        let file = self.get(segment)?;
        let len = file.metadata()?.len();
        let used = end.next_multiple_of(BLOCK_BYTES);
        let unused = len.saturating_sub(used);
        if unused * 100 <= len * UNUSED_PERCENT_MAX {
            return Ok(());
        }
        os::deallocate(&file, used, unused)
    }

    /// Preallocates the `next` file unless it is ready. Only one thread may call this.
    pub(super) fn prepare_next(&self, len: u64) -> io::Result<()> {
        if *self.next() != Some(len) {
            self.discard_next();
            allocated(&self.directory.join(NEXT), len)?;
            self.sync_dir()?;
            *self.next() = Some(len);
        }
        Ok(())
    }

    /// Deletes the `next` file, which never contains records.
    pub(crate) fn discard_next(&self) {
        *self.next() = None;
        // If the removal fails, the file is recreated before use.
        let _ = os::remove_file(self.directory.join(NEXT));
    }

    /// Returns the size of the `next` file, if it is ready.
    pub(super) fn next(&self) -> std::sync::MutexGuard<'_, Option<u64>> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Syncs the directory.
    fn sync_dir(&self) -> io::Result<()> {
        retry_on_emfile(|| os::sync_directory(&self.directory))
    }

    /// Deletes segment files durably. A file that reappeared after a crash could be mistaken for
    /// corruption.
    pub fn delete(&self, segments: &[SegmentId]) -> io::Result<()> {
        for segment in segments {
            os::remove_file(self.path(*segment))?;
            // Close last, so that nobody can reopen it.
            self.close(*segment);
        }
        if segments.is_empty() {
            return Ok(());
        }
        self.sync_dir()
    }

    /// Marks the segments before `first` as purged, ahead of their deletion.
    pub fn purge(&self, first: SegmentId) {
        self.first.fetch_max(first.0, Ordering::Relaxed);
    }

    /// Whether a segment is purged, in which case its absence is not corruption.
    pub fn is_purged(&self, segment: SegmentId) -> bool {
        segment.0 < self.first.load(Ordering::Relaxed)
    }

    /// Returns a segment file, open for reading and writing.
    pub fn get(&self, segment: SegmentId) -> io::Result<Arc<File>> {
        if let Some(file) = self.held().get(&segment) {
            return Ok(file.clone());
        }
        let file = Arc::new(self.reopen(segment, false)?);
        self.hold(segment, file.clone());
        Ok(file)
    }

    /// Opens the segment by name. A cached handle may refer to a deleted or replaced file.
    pub(super) fn reopen(&self, segment: SegmentId, creates: bool) -> io::Result<File> {
        retry_on_emfile(|| {
            OpenOptions::new()
                .read(true)
                .write(true)
                .create(creates)
                .truncate(false)
                .open(self.path(segment))
        })
    }

    pub(super) fn set_open_max(&self, open_max: usize) {
        if self.open_max.swap(open_max, Ordering::Relaxed) > open_max {
            self.held().clear();
        }
    }

    /// Drops the cached handle of a segment.
    pub(super) fn close(&self, segment: SegmentId) {
        self.held().remove(&segment);
    }

    fn hold(&self, segment: SegmentId, file: Arc<File>) {
        let mut open = self.held();
        open.insert(segment, file);
        while open.len() > self.open_max.load(Ordering::Relaxed) {
            // Writes go to the newest segment, and most reads are near it.
            open.pop_first();
        }
    }

    fn held(&self) -> std::sync::MutexGuard<'_, BTreeMap<SegmentId, Arc<File>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Durably creates a fully allocated file of zeros, replacing any existing one.
fn allocated(path: &Path, len: u64) -> io::Result<File> {
    let file = retry_on_emfile(|| {
        OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(path)
    })?;
    if let Err(error) = os::allocate(&file, len) {
        // Release the partial allocation.
        file.set_len(0)?;
        return Err(error);
    }
    file.sync_all()?;
    Ok(file)
}

/// Reads `len` bytes at `offset`, or fewer at the end of the file.
pub fn read_at(file: &File, offset: u64, len: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    read_into(&mut bytes, file, offset, len)?;
    Ok(Bytes::from(bytes))
}

/// Like [`read_at`], but overwrites an existing buffer.
pub fn read_into(bytes: &mut Vec<u8>, file: &File, offset: u64, len: usize) -> io::Result<()> {
    let end = file.metadata()?.len();
    let len = (len as u64).min(end.saturating_sub(offset)) as usize;
    // `resize` alone would double the capacity.
    bytes.reserve_exact(len.saturating_sub(bytes.len()));
    bytes.resize(len, 0);
    let mut filled = 0;
    while filled < len {
        let piece = &mut bytes[filled..len.min(filled + PIECE_BYTES)];
        match retry_on_emfile(|| os::read_at(file, piece, offset + filled as u64)) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        os::yield_cpu();
    }
    bytes.truncate(filled);
    Ok(())
}

/// Writes `parts` consecutively at `offset`.
pub fn write_at(file: &File, offset: u64, parts: &[Bytes]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = parts
        .iter()
        .filter(|part| !part.is_empty())
        .map(|part| IoSlice::new(part))
        .collect();
    write_slices(file, offset, &mut slices)
}

/// Like [`write_at`], for non-empty slices.
pub fn write_slices(file: &File, mut offset: u64, mut rest: &mut [IoSlice<'_>]) -> io::Result<()> {
    while !rest.is_empty() {
        let now = rest.len().min(SLICES_MAX);
        match os::write_at(file, &rest[..now], offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => {
                offset += n as u64;
                IoSlice::advance_slices(&mut rest, n);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Whether the error means that the disk is full or the quota is exceeded.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_read_back_as_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let files = Files::open(&directory.path().join("log")).expect("opened");
        files.create(SegmentId(26), 8192).expect("made");
        let parts: Vec<Bytes> = (0..2000u32)
            .map(|n| Bytes::from(vec![n as u8; 3]))
            .collect();
        let file = files.get(SegmentId(26)).expect("there");
        write_at(&file, 100, &parts).expect("written");
        let back = read_at(&file, 100, 6000).expect("read");
        assert_eq!(back, parts.concat());
        assert_eq!(read_at(&file, 8000, 6000).expect("read").len(), 192);
        assert_eq!(
            files.list().expect("listed"),
            BTreeMap::from([(SegmentId(26), 8192)])
        );
        assert!(
            files
                .path(SegmentId(26))
                .ends_with("log/000000000000001a.seg")
        );
        files.delete(&[SegmentId(26)]).expect("deleted");
        assert!(files.get(SegmentId(26)).is_err());
    }

    #[test]
    fn open_files_are_bounded() {
        let directory = tempfile::tempdir().expect("a directory");
        let files = Files::open(directory.path()).expect("opened");
        for id in 1..=OPEN_MAX as u64 + 5 {
            files.create(SegmentId(id), 16).expect("made");
        }
        assert_eq!(files.held().len(), OPEN_MAX);
        assert!(files.get(SegmentId(1)).is_ok());
    }
}
