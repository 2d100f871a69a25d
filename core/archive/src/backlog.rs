//! Computes which closed files are not archived yet, and decides when that is urgent, raises an
//! alert or is logged.

use kingbus_api::retention::Limits;
use kingbus_log::state::index::ListedFile;

use super::{Inventory, LogState};

/// Throttling stops above this backlog, which is twice MySQL's maximum binlog file size.
const THROTTLED_BYTES_MAX: u64 = 2 << 30;

/// The source is considered idle after this long without a transaction.
const QUIET_MS: u64 = 1_000;

/// A backlog that persists this long raises an alert, even if nothing fails.
const BACKLOG_MS_MAX: u64 = 1_800_000;

/// Minimum interval between warnings about a changed reason.
const WARNING_INTERVAL_MS: u64 = 60_000;

/// The closed files that are not archived yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    pub files: usize,
    /// Their total size.
    pub bytes: u64,
    /// The oldest file.
    pub first: Option<String>,
    /// The last commit time of the oldest file for which it is known, in Unix microseconds.
    pub since_us: Option<u64>,
}

impl Backlog {
    /// Computes the backlog among the node's `files`. Until the storage has been listed, the
    /// position in the Raft log is used.
    pub fn among(files: &[ListedFile], listing: Option<&Inventory>, log: &LogState) -> Backlog {
        let mut backlog = Backlog::default();
        for (listed, _, number) in log.closed(files) {
            let is_archived = match listing {
                Some(inventory) => inventory.get(&listed.file.name).is_some(),
                None => Some(number) <= log.archived,
            };
            if !is_archived {
                backlog.files += 1;
                backlog.bytes += listed.bytes;
                backlog
                    .first
                    .get_or_insert_with(|| listed.file.name.clone());
                backlog.since_us = backlog.since_us.or(listed.last_commit_us);
            }
        }
        backlog
    }

    /// Whether uploads must yield to commits. They stop yielding well before retention would purge
    /// the backlog, when disk space runs low, and when no transaction has arrived for `quiet_ms`.
    pub fn is_throttled(&self, limits: &Limits, quiet_ms: u64, has_space: bool) -> bool {
        let is_large = self.bytes > THROTTLED_BYTES_MAX.min(limits.held_bytes / 4);
        let is_idle = self.bytes > 0 && quiet_ms >= QUIET_MS;
        has_space && !is_large && !is_idle
    }
}

/// Tracks the age of the backlog and the error that was last reported. Times are monotonic.
#[derive(Debug, Default)]
pub struct BacklogMonitor {
    /// Since when there has been a backlog.
    since_ms: Option<u64>,
    reported: Option<String>,
    warned_ms: u64,
}

/// How to report a change of the archiver's error, in addition to telling the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Log the error as a warning.
    Failing,
    /// Log that archiving works again.
    Recovered,
    /// Log nothing.
    Silent,
}

impl BacklogMonitor {
    /// Records the current backlog and returns for how long there has been one.
    pub fn age_ms(&mut self, backlog: &Backlog, now_ms: u64) -> u64 {
        self.since_ms = (backlog.files > 0).then(|| self.since_ms.unwrap_or(now_ms));
        self.since_ms.map_or(0, |since_ms| now_ms - since_ms)
    }

    /// Whether the backlog has lasted long enough to be an error. Only the leader reports that.
    pub fn is_overdue(&self, log: &LogState, now_ms: u64) -> bool {
        log.is_leader
            && self
                .since_ms
                .is_some_and(|since_ms| now_ms - since_ms >= BACKLOG_MS_MAX)
    }

    /// Records the current error. Returns `None` if it is unchanged.
    pub fn report(&mut self, error: Option<&str>, log: &LogState, now_ms: u64) -> Option<Notice> {
        if self.reported.as_deref() == error {
            return None;
        }
        let may_warn = self.reported.is_none() || now_ms - self.warned_ms >= WARNING_INTERVAL_MS;
        self.reported = error.map(str::to_owned);
        Some(match error {
            Some(_) if may_warn => {
                self.warned_ms = now_ms;
                Notice::Failing
            }
            None if log.is_leader => Notice::Recovered,
            Some(_) | None => Notice::Silent,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archiver::tests::{files, inventory, leader_from};

    fn follower() -> LogState {
        LogState {
            is_leader: false,
            ..leader_from(1)
        }
    }

    #[test]
    fn listing_takes_precedence_over_the_position() {
        let log = LogState {
            archived: Some(20),
            ..leader_from(1)
        };
        let expected = |files, first: u64| Backlog {
            files,
            bytes: 1_000 * files as u64,
            first: Some(format!("b.{first}")),
            since_us: Some(first),
        };
        assert_eq!(Backlog::among(&files(1..=4), None, &log), expected(1, 3));
        assert_eq!(
            Backlog::among(&files(1..=4), Some(&inventory(&[1])), &log),
            expected(2, 2)
        );
    }

    #[test]
    fn throttles_only_while_commits_arrive_and_nothing_is_at_risk() {
        let is_throttled = |bytes, held_bytes, quiet_ms, has_space| {
            let limits = Limits {
                held_bytes,
                ..Limits::default()
            };
            Backlog {
                bytes,
                ..Backlog::default()
            }
            .is_throttled(&limits, quiet_ms, has_space)
        };
        assert!(is_throttled(1 << 30, 16 << 30, 5, true));
        assert!(!is_throttled(3 << 30, 16 << 30, 5, true));
        assert!(!is_throttled(1 << 30, 2 << 30, 5, true));
        assert!(!is_throttled(1 << 30, 16 << 30, 5_000, true));
        assert!(!is_throttled(1 << 30, 16 << 30, 5, false));
    }

    #[test]
    fn backlog_is_overdue_on_the_leader_after_half_an_hour_without_a_break() {
        let (mut monitor, leader) = (BacklogMonitor::default(), leader_from(1));
        let backlog = Backlog {
            files: 1,
            ..Backlog::default()
        };
        let (start, end) = (BACKLOG_MS_MAX, 2 * BACKLOG_MS_MAX);
        monitor.age_ms(&backlog, 0);
        monitor.age_ms(&Backlog::default(), 1);
        assert_eq!(monitor.age_ms(&backlog, start), 0);
        assert_eq!(monitor.age_ms(&backlog, end), BACKLOG_MS_MAX);
        assert!(monitor.is_overdue(&leader, end) && !monitor.is_overdue(&leader, end - 1));
        assert!(!monitor.is_overdue(&follower(), end));
    }

    #[test]
    fn changing_errors_are_logged_once_a_minute() {
        let (mut monitor, leader) = (BacklogMonitor::default(), leader_from(1));
        for (error, log, now_ms, notice) in [
            (None, &leader, 0, None),
            (Some("a"), &leader, 1, Some(Notice::Failing)),
            (Some("b"), &leader, 2, Some(Notice::Silent)),
            (Some("b"), &leader, 70_000, None),
            (Some("c"), &leader, 70_001, Some(Notice::Failing)),
            (None, &leader, 70_002, Some(Notice::Recovered)),
            (Some("d"), &leader, 70_003, Some(Notice::Failing)),
            (None, &follower(), 70_004, Some(Notice::Silent)),
        ] {
            assert_eq!(monitor.report(error, log, now_ms), notice, "at {now_ms}");
        }
    }
}
