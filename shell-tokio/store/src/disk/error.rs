//! Defines the errors of the data directory.

use std::io;
use std::path::PathBuf;

/// Why the data directory or one of its small files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("cannot read {path}: {error}")]
    Read { path: PathBuf, error: io::Error },
    #[error("cannot create {path}: {error}")]
    Create { path: PathBuf, error: io::Error },
    #[error("cannot delete {path}: {error}")]
    Delete { path: PathBuf, error: io::Error },
    #[error("{data} has no copy of the stream '{name}'")]
    NoCopy { data: PathBuf, name: String },
    #[error("{path} is corrupt")]
    Corrupt { path: PathBuf },
    #[error("cannot write {path}: {error}")]
    Write { path: PathBuf, error: io::Error },
    #[error(
        "data = {path}: {what}: {error}. This user must be able to write to the directory and its \
         files. If a node has run there as root, correct their owner with `chown -R`"
    )]
    Open {
        what: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    #[error(
        "data = {path}: in use by another kingbus process. Stop it first. Two nodes cannot share a \
         data directory"
    )]
    InUse { path: PathBuf },
    #[error("Cannot append to {path}: {error}")]
    Append { path: PathBuf, error: io::Error },
    #[error("data = {path}: cannot empty the directory: {error}")]
    Clear { path: PathBuf, error: io::Error },
}
