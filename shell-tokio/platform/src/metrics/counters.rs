//! Defines the lock-free counters that `GET /metrics` exports.

use std::sync::atomic::{AtomicU64, AtomicUsize};

/// Connections on the MySQL port.
pub static CLIENTS: AtomicUsize = AtomicUsize::new(0);

/// Bytes sent on the MySQL port.
pub static SENT_BYTES: AtomicU64 = AtomicU64::new(0);

/// Bytes read from the log on disk because they were no longer cached.
pub static READ_BYTES: AtomicU64 = AtomicU64::new(0);

/// Bytes of recently written log in the cache.
pub static CACHE_BYTES: AtomicU64 = AtomicU64::new(0);

/// The state of one stream's archive.
#[derive(Clone, Copy, Debug, Default)]
pub struct ArchiveGauges {
    /// Closed binlog files that are not archived yet.
    pub waiting: usize,
    /// How long the oldest of them has been waiting.
    pub waiting_s: u64,
    /// How long the oldest transaction that is not archived has been waiting.
    pub lag_s: u64,
    /// The first and the last commit of the recoverable range, in Unix seconds.
    pub first_commit_s: u64,
    pub last_commit_s: u64,
    /// Archived files with a lost or corrupt object.
    pub corrupt_files: usize,
    pub gaps: usize,
    pub usable_backups: usize,
    /// The recovery window, the newest usable backup and the last successful drill, in Unix seconds.
    pub window_from_s: u64,
    pub window_to_s: u64,
    pub last_backup_s: u64,
    pub last_drill_s: u64,
}

/// Downloads from the archive in progress.
pub static ARCHIVE_READERS: AtomicUsize = AtomicUsize::new(0);

/// Bytes of binlog read from the archive.
pub static ARCHIVE_READ_BYTES: AtomicU64 = AtomicU64::new(0);

/// Bytes of binlog that this node archived.
pub static ARCHIVED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Reasons for refusing a request on the admin port.
pub const TOKEN_REASONS: [&str; 3] = ["missing", "invalid", "forbidden"];

/// Refused requests per reason.
pub static TOKENS_REFUSED: [AtomicU64; TOKEN_REASONS.len()] =
    [const { AtomicU64::new(0) }; TOKEN_REASONS.len()];

/// Reasons for rejecting a client.
pub const REASONS: [&str; 3] = ["login", "certificate", "connections"];

/// Rejections per reason.
pub static REFUSED: [AtomicU64; REASONS.len()] = [const { AtomicU64::new(0) }; REASONS.len()];

/// Panics in any thread or task.
pub static PANICS: AtomicU64 = AtomicU64::new(0);
