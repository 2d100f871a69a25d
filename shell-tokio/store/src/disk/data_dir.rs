//! Creates and locks the data directory, and reads and writes the small files in it.

use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kingbus_platform::os::{self, DirBuilder, File, OpenOptions};

use crate::disk::error::DiskError;

/// How long to wait for another process to release the lock, and the polling interval.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// The data directory, locked exclusively while this value lives.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    _lock: File,
}

/// Durably creates a directory and any missing parents.
pub(super) fn make(path: &Path) -> io::Result<()> {
    let is_missing = |directory: &&Path| os::read_dir(directory).is_err();
    let named = path
        .ancestors()
        .filter(|directory| *directory != Path::new(""));
    let missing: Vec<&Path> = named.take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(0o750).create(path)?;
    for directory in missing {
        match directory.parent() {
            Some(parent) if parent != Path::new("") => os::sync_directory(parent)?,
            Some(_) => os::sync_directory(Path::new("."))?,
            None => {}
        }
    }
    Ok(())
}

impl Directory {
    /// Creates the directory if it is missing, and locks it.
    pub fn open(path: &Path) -> Result<Directory, DiskError> {
        let failed = |what, error| DiskError::Open {
            what,
            path: path.to_path_buf(),
            error,
        };
        make(path).map_err(|error| failed("cannot create the directory", error))?;
        let lock = private(&path.join("lock"), false)
            .map_err(|error| failed("cannot open its lock file", error))?;
        let began = Instant::now();
        loop {
            match os::lock(&lock) {
                Ok(()) => break,
                // The kernel may still be cleaning up a killed process.
                Err(error) if is_taken(&error) && began.elapsed() < LOCK_TIMEOUT => {
                    std::thread::sleep(LOCK_PAUSE);
                }
                Err(error) if is_taken(&error) => {
                    return Err(DiskError::InUse {
                        path: path.to_path_buf(),
                    });
                }
                Err(error) => return Err(failed("cannot lock the directory", error)),
            }
        }
        Ok(Directory {
            path: path.to_owned(),
            _lock: lock,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a handle to a small file in the directory, which need not exist.
    pub fn note(&self, name: &str) -> StateFile {
        StateFile(self.path.join(name))
    }
}

/// A small file in the data directory.
#[derive(Clone, Debug)]
pub struct StateFile(pub PathBuf);

impl StateFile {
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Reads the file. Returns `None` if it is missing or empty.
    pub fn read(&self) -> Result<Option<String>, DiskError> {
        match os::read_to_string(&self.0) {
            Ok(text) if text.is_empty() => Ok(None),
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DiskError::Read {
                path: self.0.to_path_buf(),
                error,
            }),
        }
    }

    /// Replaces the file atomically and durably.
    pub fn keep(&self, text: &(impl AsRef<[u8]> + ?Sized)) -> Result<(), DiskError> {
        let new = self.0.with_extension("new");
        let keep = || {
            let mut out = private(&new, true)?;
            out.write_all(text.as_ref())?;
            out.sync_all()?;
            os::rename(&new, &self.0)?;
            os::sync_directory(self.0.parent().expect("it has a parent directory"))
        };
        keep().map_err(|error: io::Error| DiskError::Write {
            path: self.0.to_path_buf(),
            error,
        })
    }
}

/// Whether the error means that another process holds the lock.
fn is_taken(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

/// Opens a file for writing, creating it readable only by this user.
fn private(path: &Path, truncate: bool) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(truncate)
        .mode(0o600)
        .open(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn directory_is_used_by_one_process_at_a_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a/b");
        let first = Directory::open(&path).expect("opened");
        assert!(
            Directory::open(&path)
                .expect_err("locked")
                .to_string()
                .contains("another kingbus")
        );
        drop(first);
        Directory::open(&path).expect("free again");
    }

    #[test]
    fn notes_are_for_their_owner_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let directory = Directory::open(dir.path()).expect("opened");
        let note = directory.note("secret");
        assert_eq!(note.read().unwrap(), None);
        note.keep("a").expect("kept");
        note.keep("b").expect("kept");
        assert_eq!(note.read().unwrap(), Some("b".to_owned()));
        let mode = std::fs::metadata(note.path()).expect("there").permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
    }
}
