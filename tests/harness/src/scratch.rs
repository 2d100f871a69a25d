//! Provides temporary directories and locates the cache directory.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs, thread};

use crate::report;

/// A temporary directory, removed on drop unless the `KEEP` environment variable is set.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
}

impl Scratch {
    /// Creates a directory with `name` in its path. The path must stay short because it holds Unix
    /// sockets.
    pub fn new(name: &str) -> Scratch {
        Scratch::below(&env::temp_dir(), name)
    }

    /// Creates a temporary directory inside the given one.
    pub fn below(directory: &Path, name: &str) -> Scratch {
        let path = directory.join(format!("kingbus-{name}-{}", std::process::id()));
        // A killed process with the same PID may have left it behind.
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).unwrap_or_else(|e| panic!("cannot make {}: {e}", path.display()));
        report::directory(&path);
        Scratch { path }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a subdirectory, creating it if it is missing.
    pub fn directory(&self, name: &str) -> PathBuf {
        let path = self.path.join(name);
        fs::create_dir_all(&path).unwrap_or_else(|e| panic!("cannot make {}: {e}", path.display()));
        path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if env::var_os("KEEP").is_some() {
            eprintln!("kept: {}", self.path.display());
        } else if !(thread::panicking() && report::is_collected()) {
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// Returns the directory that caches servers and prepared data between runs:
/// `$XDG_CACHE_HOME/kingbus` or `~/.cache/kingbus`.
pub fn cache() -> PathBuf {
    let set = |name: &str| env::var_os(name).filter(|value: &OsString| !value.is_empty());
    match (set("XDG_CACHE_HOME"), set("HOME")) {
        (Some(cache), _) => PathBuf::from(cache).join("kingbus"),
        (None, Some(home)) => PathBuf::from(home).join(".cache/kingbus"),
        (None, None) => env::temp_dir().join("kingbus-cache"),
    }
}

/// Copies a directory recursively, skipping sockets and other special files.
pub fn copy_directory(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let target = to.join(entry.file_name());
        if kind.is_dir() {
            copy_directory(&entry.path(), &target)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
