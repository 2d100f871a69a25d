//! Decides whether a stream that lacks a definition waits for the leader to read it.

use kingbus_api::states::SourceState;
use kingbus_api::status::Status;

use super::SnapshotError;

/// A scan has no position to protect, and reports the rows that it cannot read.
const SCAN_WAIT_MS_MAX: u64 = 5_000;

/// After a bounded wait has expired, no other one starts for this long.
const COOLDOWN_MS: u64 = 60_000;

/// A follower can receive binlog this long before it learns that the source is streaming.
const REPORT_AGE_MS_MAX: u64 = 2_000;

/// How often a stream that continues without a definition checks whether a read has become possible.
const RECHECK_INTERVAL_MS: u64 = 1_000;

/// A longer wait is reported, again at this interval.
const STALL_MS: u64 = 15_000;

/// Whether the leader will read the definitions that the history awaits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutlook {
    /// It is reading them, or will retry until it succeeds.
    Pending,
    /// There is no history, and the source is not known to be streaming.
    Unlikely,
    /// Not until an operator acts.
    Impossible,
}

impl ReadOutlook {
    /// Takes the status of any node.
    pub fn of(status: &Status, has_history: bool) -> ReadOutlook {
        let Some(schema) = &status.schema else {
            return ReadOutlook::Impossible;
        };
        if schema.stopped
            || schema.report.error.as_deref().is_some_and(is_permanent)
            || matches!(
                status.source.state,
                SourceState::Unconfigured | SourceState::Paused
            )
        {
            return ReadOutlook::Impossible;
        }
        let mut sources = status
            .nodes
            .iter()
            .filter_map(|node| node.report.as_ref()?.source.as_ref());
        if has_history || sources.any(|source| source.state.is_connected()) {
            ReadOutlook::Pending
        } else {
            ReadOutlook::Unlikely
        }
    }
}

/// The report that nodes exchange has a released format, in which an error is only its text.
pub(crate) fn is_permanent(reported: &str) -> bool {
    [
        SnapshotError::Denied,
        SnapshotError::Relay,
        SnapshotError::TooLarge,
    ]
    .iter()
    .any(|error| error.to_string() == reported)
}

/// One stream's waits for definitions. Times are milliseconds of a monotonic clock.
#[derive(Debug, Default)]
pub struct DefinitionWait {
    is_scan: bool,
    began_ms: Option<u64>,
    reported_ms: u64,
    /// Set from giving up until the stream may ask again.
    recheck_ms: Option<u64>,
}

impl DefinitionWait {
    pub fn new(is_scan: bool) -> DefinitionWait {
        DefinitionWait {
            is_scan,
            ..DefinitionWait::default()
        }
    }

    /// Whether a stream that awaits a definition has to keep waiting.
    pub fn continues(&mut self, now_ms: u64, outlook: ReadOutlook) -> bool {
        let waited_ms = now_ms - *self.began_ms.get_or_insert(now_ms);
        let is_cooling_down = self
            .recheck_ms
            .is_some_and(|recheck_ms| now_ms < recheck_ms);
        let continues = match outlook {
            ReadOutlook::Pending if self.is_scan => {
                !is_cooling_down && waited_ms < SCAN_WAIT_MS_MAX
            }
            ReadOutlook::Pending => true,
            ReadOutlook::Unlikely => !is_cooling_down && waited_ms < REPORT_AGE_MS_MAX,
            ReadOutlook::Impossible => false,
        };
        if !continues && !is_cooling_down {
            let is_bounded = self.is_scan || outlook == ReadOutlook::Unlikely;
            self.recheck_ms = Some(
                now_ms
                    + if is_bounded {
                        COOLDOWN_MS
                    } else {
                        RECHECK_INTERVAL_MS
                    },
            );
        }
        continues
    }

    /// Whether to report now that the stream is stalled.
    pub fn take_report(&mut self, now_ms: u64) -> bool {
        let is_due = self
            .began_ms
            .is_some_and(|began_ms| now_ms >= began_ms.max(self.reported_ms) + STALL_MS);
        if is_due {
            self.reported_ms = now_ms;
        }
        is_due
    }

    /// Records that the stream continues, with or without the definition.
    pub fn end(&mut self) {
        self.began_ms = None;
    }

    /// Whether a stream that gave up should fetch the history, and request its missing definitions again.
    pub fn recheck(&mut self, now_ms: u64, outlook: ReadOutlook) -> bool {
        let is_pending = outlook == ReadOutlook::Pending;
        self.recheck_ms = (!is_pending).then_some(now_ms + RECHECK_INTERVAL_MS);
        is_pending
    }

    pub fn is_recheck_due(&self, now_ms: u64) -> bool {
        self.recheck_ms
            .is_some_and(|recheck_ms| recheck_ms <= now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_scan_stops_waiting_for_a_pending_read() {
        for is_scan in [false, true] {
            let mut wait = DefinitionWait::new(is_scan);
            assert!(wait.continues(0, ReadOutlook::Pending));
            assert_eq!(wait.continues(86_400_000, ReadOutlook::Pending), !is_scan);
        }
    }

    #[test]
    fn long_wait_is_reported_at_intervals() {
        let mut wait = DefinitionWait::new(false);
        wait.continues(20_000, ReadOutlook::Pending);
        let reports = (20..60).filter(|now_s| wait.take_report(now_s * 1_000));
        assert_eq!(Vec::from_iter(reports), [35, 50]);
    }

    #[test]
    fn stream_that_gave_up_waits_again_once_a_read_is_possible() {
        let mut wait = DefinitionWait::new(false);
        assert!(!wait.continues(0, ReadOutlook::Impossible));
        wait.end();
        assert!(!wait.is_recheck_due(1) && wait.is_recheck_due(RECHECK_INTERVAL_MS));
        assert!(!wait.recheck(1_000, ReadOutlook::Impossible));
        assert!(wait.recheck(2_000, ReadOutlook::Pending));
        assert!(wait.continues(2_000, ReadOutlook::Pending));
    }
}
