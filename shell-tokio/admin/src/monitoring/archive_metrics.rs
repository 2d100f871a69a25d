//! Turns the state of the archive and its backups into metrics.

use std::sync::atomic::Ordering;

use kingbus_platform::metrics::counters::{
    ARCHIVE_READ_BYTES, ARCHIVE_READERS, ARCHIVED_BYTES, ArchiveGauges,
};
use kingbus_platform::metrics::exposition::Exposition;

pub(super) fn of_stream(page: &mut Exposition, gauges: ArchiveGauges) {
    page.one(
        "archive_files_waiting",
        "Closed binlog files that are not archived yet",
        gauges.waiting,
    );
    page.one(
        "archive_waiting_seconds",
        "Age of the oldest closed binlog file that is not archived yet",
        gauges.waiting_s,
    );
    page.one(
        "archive_lag_seconds",
        "Age of the oldest transaction that is not archived yet",
        gauges.lag_s,
    );
    page.one(
        "archive_first_commit_timestamp_seconds",
        "First commit in the archive's recoverable range, or 0",
        gauges.first_commit_s,
    );
    page.one(
        "archive_last_commit_timestamp_seconds",
        "Last commit in the archive's recoverable range, or 0",
        gauges.last_commit_s,
    );
    page.one(
        "archive_corrupt_files",
        "Archived files with a lost or corrupt object",
        gauges.corrupt_files,
    );
    page.one("archive_gaps", "Gaps between archived files", gauges.gaps);
    page.one(
        "backups_usable",
        "Backups that can be rolled forward to the end of the binlog",
        gauges.usable_backups,
    );
    page.one(
        "backup_last_timestamp_seconds",
        "When the newest usable backup was taken, or 0",
        gauges.last_backup_s,
    );
    page.one(
        "drill_last_success_timestamp_seconds",
        "When a drill last found a restored backup equal to the source, or 0",
        gauges.last_drill_s,
    );
    page.one(
        "recovery_window_start_timestamp_seconds",
        "Earliest time to which a backup can be restored, or 0",
        gauges.window_from_s,
    );
    page.one(
        "recovery_window_end_timestamp_seconds",
        "Latest time to which a backup can be restored from the archive alone, or 0",
        gauges.window_to_s,
    );
}

pub(super) fn traffic(page: &mut Exposition) {
    page.counter(
        "archived_bytes_total",
        "Bytes of binlog that this node archived",
        ARCHIVED_BYTES.load(Ordering::Relaxed),
    );
    page.one(
        "archive_readers",
        "Files that this node reads from the archive",
        ARCHIVE_READERS.load(Ordering::Relaxed),
    );
    page.counter(
        "archive_read_bytes_total",
        "Bytes of binlog that this node read from the archive",
        ARCHIVE_READ_BYTES.load(Ordering::Relaxed),
    );
}
