//! The segment files: `log/%016x.seg`, made at their full length, some of them held open.
//! `log/next` is the file that the next one gets.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use kingbus_core::base::types::SegmentId;

use super::shortage::patiently;
use crate::os::{self, File, OpenOptions};

/// The name of the file that is made before its segment begins.
const NEXT: &str = "next";

/// Files held open at once.
const OPEN_MAX: usize = 32;

/// Read at once. Whoever waits for the processor comes before the next piece, since it may be for a commit.
const PIECE_BYTES: usize = 128 << 10;

/// Slices given to one `pwritev`; the system's bound is 1024.
const SLICES_MAX: usize = 512;

/// The folder of the segments.
#[derive(Debug)]
pub struct Files {
    folder: PathBuf,
    open: Mutex<BTreeMap<SegmentId, Arc<File>>>,
    /// Segments before this one are purged.
    first: AtomicU64,
    /// The length of the file `next`, while that is ready.
    next: Mutex<Option<u64>>,
}

impl Files {
    /// The segments in `folder`, which is made if missing, durably.
    pub fn open(folder: &Path) -> io::Result<Files> {
        os::create_dir_all(folder)?;
        if let Some(parent) = folder.parent() {
            os::sync_folder(parent)?;
        }
        Ok(Files {
            folder: folder.to_owned(),
            open: Mutex::default(),
            first: AtomicU64::new(0),
            next: Mutex::default(),
        })
    }

    /// Where they are.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The path of a segment.
    pub fn path(&self, segment: SegmentId) -> PathBuf {
        self.folder.join(format!("{:016x}.seg", segment.0))
    }

    /// All segments there are, ascending, with the lengths of their files.
    pub fn list(&self) -> io::Result<BTreeMap<SegmentId, u64>> {
        let mut found = BTreeMap::new();
        for entry in patiently(|| os::read_dir(&self.folder))? {
            let entry = entry?;
            let name = entry.file_name();
            let id = name.to_str().and_then(|name| name.strip_suffix(".seg"));
            if let Some(id) = id.and_then(|id| u64::from_str_radix(id, 16).ok()) {
                match entry.metadata() {
                    // It was purged just now.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    file => drop(found.insert(SegmentId(id), file?.len())),
                }
            }
        }
        Ok(found)
    }

    /// Makes durable what a process that died left of a segment, which is to be read from the disk then:
    /// until that it may be in the kernel's memory alone, even where an earlier `fdatasync` failed.
    pub fn settle(&self, segment: SegmentId) -> io::Result<()> {
        let file = self.get(segment)?;
        os::settle(&file)?;
        self.sync_names()
    }

    /// Makes a segment file whose blocks are all allocated, durably: of the file `next`, if that is ready.
    pub fn create(&self, segment: SegmentId, len: u64) -> io::Result<()> {
        let (path, early) = (self.path(segment), self.folder.join(NEXT));
        let mut next = self.next();
        let is_made = match next.take() {
            Some(ready) if ready == len => os::rename(&early, &path).is_ok(),
            Some(_) => {
                // Its room may be needed.
                let _ = os::remove_file(&early);
                false
            }
            None => false,
        };
        drop(next);
        if !is_made {
            self.hold(segment, Arc::new(allocated(&path, len)?));
        }
        self.sync_names()
    }

    /// Makes the file `next`, unless it is ready. One thread alone may call this.
    pub(super) fn prepare_next(&self, len: u64) -> io::Result<()> {
        if *self.next() != Some(len) {
            self.discard_next();
            allocated(&self.folder.join(NEXT), len)?;
            self.sync_names()?;
            *self.next() = Some(len);
        }
        Ok(())
    }

    /// Deletes the file `next`. No record is ever written to it.
    pub(crate) fn discard_next(&self) {
        *self.next() = None;
        // One that stays is made anew before it is used.
        let _ = os::remove_file(self.folder.join(NEXT));
    }

    /// The length of the file `next`, if that is ready.
    pub(super) fn next(&self) -> std::sync::MutexGuard<'_, Option<u64>> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes durable which files there are.
    fn sync_names(&self) -> io::Result<()> {
        patiently(|| os::sync_folder(&self.folder))
    }

    /// Deletes segment files, durably: one that came back after a crash could be taken for damage.
    pub fn delete(&self, segments: &[SegmentId]) -> io::Result<()> {
        for segment in segments {
            os::remove_file(self.path(*segment))?;
            // Last, so that nobody holds it again.
            self.let_go(*segment);
        }
        if segments.is_empty() {
            return Ok(());
        }
        self.sync_names()
    }

    /// What is before this segment is about to be deleted.
    pub fn purge(&self, first: SegmentId) {
        self.first.fetch_max(first.0, Ordering::Relaxed);
    }

    /// Whether a segment is purged: then it is no damage that it is not there.
    pub fn is_purged(&self, segment: SegmentId) -> bool {
        segment.0 < self.first.load(Ordering::Relaxed)
    }

    /// A segment file, for reading and writing.
    pub fn get(&self, segment: SegmentId) -> io::Result<Arc<File>> {
        if let Some(file) = self.held().get(&segment) {
            return Ok(file.clone());
        }
        let file = Arc::new(self.open_anew(segment, false)?);
        self.hold(segment, file.clone());
        Ok(file)
    }

    /// The file that has the segment's name now: one that is held open may have been deleted or replaced.
    pub(super) fn open_anew(&self, segment: SegmentId, creates: bool) -> io::Result<File> {
        patiently(|| {
            OpenOptions::new()
                .read(true)
                .write(true)
                .create(creates)
                .truncate(false)
                .open(self.path(segment))
        })
    }

    /// Holds a segment open no longer.
    pub(super) fn let_go(&self, segment: SegmentId) {
        self.held().remove(&segment);
    }

    fn hold(&self, segment: SegmentId, file: Arc<File>) {
        let mut open = self.held();
        open.insert(segment, file);
        if open.len() > OPEN_MAX {
            // Writes go to the newest, and most reads near it.
            open.pop_first();
        }
    }

    fn held(&self) -> std::sync::MutexGuard<'_, BTreeMap<SegmentId, Arc<File>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A file of zeros whose blocks are all allocated, durably, in the place of any that was there.
fn allocated(path: &Path, len: u64) -> io::Result<File> {
    let file = patiently(|| {
        OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(path)
    })?;
    if let Err(error) = os::allocate(&file, len) {
        // What was allocated goes back to those who can use it.
        file.set_len(0)?;
        return Err(error);
    }
    file.sync_all()?;
    Ok(file)
}

/// Up to `len` bytes at `offset`, fewer only at the end of the file.
pub fn read_at(file: &File, offset: u64, len: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    read_into(&mut bytes, file, offset, len)?;
    Ok(Bytes::from(bytes))
}

/// Like [`read_at`], into memory that is there already; what it held is gone.
pub fn read_into(bytes: &mut Vec<u8>, file: &File, offset: u64, len: usize) -> io::Result<()> {
    let end = file.metadata()?.len();
    let len = (len as u64).min(end.saturating_sub(offset)) as usize;
    // Not twice what there was, as `resize` alone would take.
    bytes.reserve_exact(len.saturating_sub(bytes.len()));
    bytes.resize(len, 0);
    let mut filled = 0;
    while filled < len {
        let piece = &mut bytes[filled..len.min(filled + PIECE_BYTES)];
        match patiently(|| os::read_at(file, piece, offset + filled as u64)) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        os::let_others_run();
    }
    bytes.truncate(filled);
    Ok(())
}

/// Writes the parts one after the other at `offset`.
pub fn write_at(file: &File, offset: u64, parts: &[Bytes]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = parts
        .iter()
        .filter(|part| !part.is_empty())
        .map(|part| IoSlice::new(part))
        .collect();
    write_slices(file, offset, &mut slices)
}

/// Like [`write_at`], of slices none of which is empty.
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

/// Whether the disk, or this user's share of it, is full.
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
        let folder = tempfile::tempdir().expect("a folder");
        let files = Files::open(&folder.path().join("log")).expect("opened");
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
        let folder = tempfile::tempdir().expect("a folder");
        let files = Files::open(folder.path()).expect("opened");
        for id in 1..=OPEN_MAX as u64 + 5 {
            files.create(SegmentId(id), 16).expect("made");
        }
        assert_eq!(files.held().len(), OPEN_MAX);
        assert!(files.get(SegmentId(1)).is_ok());
    }
}
