//! Computes which closed files are not archived yet, and decides when that is urgent, raises an
//! alert or is logged.

use kingbus_api::retention::Limits;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::index::ListedFile;

use super::{Contents, LogState};

/// Throttling stops above this backlog, which is twice MySQL's maximum binlog file size.
const THROTTLED_BYTES_MAX: u64 = 2 << 30;

/// The source is considered idle after this long without a transaction.
const QUIET_MS: u64 = 1_000;

/// A backlog that persists this long raises an alert, even if nothing fails.
const BACKLOG_MS_MAX: u64 = 1_800_000;

/// A transaction raises an alert if it is not archived this long after twice the upload interval.
const LAG_GRACE_MS: u64 = 60_000;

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
    pub fn among(files: &[ListedFile], listing: Option<&Contents>, log: &LogState) -> Backlog {
        let mut backlog = Backlog::default();
        let (log, files) = match listing {
            Some(contents) => log.skip_archived(contents, files),
            None => (log.clone(), files),
        };
        for (listed, _, number) in log.closed(files) {
            let is_archived = match listing {
                Some(contents) => log.is_archived(contents, listed, number),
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
    /// the backlog, and when no transaction has arrived for `quiet_ms`. `may_wait` is false if disk
    /// space is low or the lag exceeds the upload interval.
    pub fn is_throttled(&self, limits: &Limits, quiet_ms: u64, may_wait: bool) -> bool {
        let is_large = self.bytes > THROTTLED_BYTES_MAX.min(limits.held_bytes / 4);
        let is_idle = self.bytes > 0 && quiet_ms >= QUIET_MS;
        may_wait && !is_large && !is_idle
    }
}

/// Tracks the age of the backlog and the error that was last reported. Times are monotonic.
#[derive(Debug, Default)]
pub struct BacklogMonitor {
    /// Since when there has been a backlog.
    since_ms: Option<u64>,
    /// Transactions that are not archived yet, and since when they have been known.
    lagging: Option<(GtidSet, u64)>,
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

    /// Records the transactions that are not archived, and returns how long the oldest has been
    /// waiting at least.
    pub fn lag_ms(&mut self, unarchived: GtidSet, now_ms: u64) -> u64 {
        self.lagging
            .take_if(|(watched, _)| !watched.intersects(&unarchived));
        if unarchived.is_empty() {
            return 0;
        }
        now_ms - self.lagging.get_or_insert((unarchived, now_ms)).1
    }

    /// Explains why the archive's lag is an error, if it is. Only the leader reports that.
    pub fn overdue(&self, log: &LogState, interval_ms: u64, now_ms: u64) -> Option<&'static str> {
        let lasts = |since_ms: Option<u64>, ms| since_ms.is_some_and(|since| now_ms - since >= ms);
        let lagging_ms = self.lagging.as_ref().map(|(_, since_ms)| *since_ms);
        if !log.is_leader {
            None
        } else if lasts(self.since_ms, BACKLOG_MS_MAX) {
            Some("uploads have not caught up for 30 minutes")
        } else {
            lasts(lagging_ms, 2 * interval_ms + LAG_GRACE_MS)
                .then_some("transactions have been waiting for longer than archive.upload_interval")
        }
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
    use crate::fixtures::{Storage, files, gtids, leader_from};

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
            Backlog::among(&files(1..=4), Some(&Storage::of(&[1]).contents()), &log),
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
        let is_overdue = |log, now_ms| monitor.overdue(log, 1, now_ms).is_some();
        assert!(is_overdue(&leader, end) && !is_overdue(&leader, end - 1));
        assert_eq!(monitor.overdue(&follower(), 1, end), None);
    }

    #[test]
    fn lag_is_the_age_of_the_oldest_unarchived_transaction() {
        let (mut monitor, leader) = (BacklogMonitor::default(), leader_from(1));
        assert_eq!(monitor.lag_ms(gtids(1, 2), 10), 0);
        assert_eq!(monitor.lag_ms(gtids(2, 5), 30), 20);
        assert_eq!(monitor.lag_ms(gtids(3, 9), 40), 0);
        assert_eq!(monitor.overdue(&leader, 1_000, 62_039), None);
        assert!(monitor.overdue(&leader, 1_000, 62_040).is_some());
        assert_eq!(monitor.lag_ms(GtidSet::new(), 70_000), 0);
        assert_eq!(monitor.overdue(&leader, 1_000, 70_000), None);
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
