//! Writes a downloaded binlog file atomically: it appears under its name only when complete.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use sha2::{Digest, Sha256};

/// An output file that is removed on drop unless it was finished.
pub(crate) struct NewFile {
    file: File,
    part: PathBuf,
    path: PathBuf,
}

impl NewFile {
    pub(crate) fn create(directory: &Path, name: &str) -> Result<NewFile> {
        if name.contains('/') {
            bail!("`{name}` is not a valid file name");
        }
        // The leading dot keeps `binlog.*` from matching.
        let part = directory.join(format!(".{name}.part"));
        // Same mode as mysqld's binlog files.
        let create = |()| {
            File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o640)
                .open(&part)
        };
        let file = fs::create_dir_all(directory).and_then(create);
        let file = file.with_context(|| format!("--output-dir {}", directory.display()))?;
        Ok(NewFile {
            file,
            part,
            path: directory.join(name),
        })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.file
            .write_all(bytes)
            .with_context(|| self.part.display().to_string())
    }

    /// Renames the file into place and returns its length. An existing file is replaced only if it
    /// is a prefix of the new one.
    pub(crate) fn finish(self) -> Result<u64> {
        let finish = || {
            match fs::metadata(&self.path).map(|there| there.len()) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
                Ok(len) if sha256(&self.path, len)? == sha256(&self.part, len)? => {}
                Ok(_) => {
                    return Err(io::Error::other(
                        "a different file with this name exists. Remove it, or use another directory",
                    ));
                }
            }
            self.file.sync_all()?;
            fs::rename(&self.part, &self.path)?;
            Ok(self.file.metadata()?.len())
        };
        finish().with_context(|| self.path.display().to_string())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // After `finish` the temporary file no longer exists.
        let _ = fs::remove_file(&self.part);
    }
}

/// Returns the SHA-256 of the first `len` bytes of a file.
pub(crate) fn sha256(file: &Path, len: u64) -> io::Result<String> {
    let mut digest = Sha256::new();
    io::copy(&mut File::open(file)?.take(len), &mut digest)?;
    Ok(hex::encode(digest.finalize()))
}
