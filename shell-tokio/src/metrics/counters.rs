//! What is counted for operators, without a lock: [`metrics`](crate::admin) shows it.

use std::sync::atomic::{AtomicU64, AtomicUsize};

/// Clients at the port for replicas.
pub(crate) static CLIENTS: AtomicUsize = AtomicUsize::new(0);

/// Bytes that went to them.
pub(crate) static SENT_BYTES: AtomicU64 = AtomicU64::new(0);

/// Connections to the source, with one that another node is taking over.
pub(crate) static SOURCES: AtomicUsize = AtomicUsize::new(0);

/// Bytes that were read from the log on the disk, since they were not in memory any more.
pub(crate) static READ_BYTES: AtomicU64 = AtomicU64::new(0);

/// Bytes that are in memory since they were written lately.
pub(crate) static CACHE_BYTES: AtomicU64 = AtomicU64::new(0);

/// Bytes of the index on the disk.
pub(crate) static INDEX_BYTES: AtomicU64 = AtomicU64::new(0);

/// Closed binlog files that are not archived yet.
pub(crate) static ARCHIVE_WAITING: AtomicUsize = AtomicUsize::new(0);

/// For how many seconds the first of them waits.
pub(crate) static ARCHIVE_WAITING_S: AtomicU64 = AtomicU64::new(0);

/// Files that are being read from the archive.
pub(crate) static ARCHIVE_READERS: AtomicUsize = AtomicUsize::new(0);

/// Bytes of binlog that were read from it.
pub(crate) static ARCHIVE_READ_BYTES: AtomicU64 = AtomicU64::new(0);

/// Bytes of binlog that this node archived.
pub(crate) static ARCHIVED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Why clients are refused.
pub(crate) const REASONS: [&str; 3] = ["login", "certificate", "connections"];

/// How often, for each of these.
pub(crate) static REFUSED: [AtomicU64; REASONS.len()] =
    [const { AtomicU64::new(0) }; REASONS.len()];
