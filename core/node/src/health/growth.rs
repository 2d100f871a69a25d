//! Tracks the log's growth rate to estimate when the disk will be full.

use std::collections::VecDeque;

use kingbus_base::types::{TICK_MS, Tick};
use serde::Serialize;

/// Sampling interval.
const SAMPLE_MS: u64 = 10 * 60 * 1000;

/// One day of samples.
const SAMPLES_MAX: usize = 145;

/// Minimum observation time for an estimate.
const SEEN_MS_MIN: u64 = 60_000;

/// Samples of the log size over the last day.
#[derive(Debug, Default, Serialize)]
pub(super) struct Growth(VecDeque<(Tick, u64)>);

impl Growth {
    pub(super) fn note(&mut self, now: Tick, log_bytes: u64) {
        let due = |(at, _): &(Tick, u64)| at.after_ms(SAMPLE_MS) <= now;
        if !self.0.back().is_none_or(due) {
            return;
        }
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((now, log_bytes));
    }

    /// Estimates the seconds until the log has grown by `more_bytes`. Returns `None` if the rate is
    /// unknown or the log is not growing.
    pub(super) fn seconds_until_grown(
        &self,
        now: Tick,
        log_bytes: u64,
        more_bytes: u64,
    ) -> Option<u64> {
        let (at, before) = self.0.front()?;
        let seen_ms = (now.0 - at.0) * TICK_MS;
        let grown = log_bytes.saturating_sub(*before);
        if seen_ms < SEEN_MS_MIN || grown == 0 {
            return None;
        }
        let seconds = u128::from(more_bytes) * u128::from(seen_ms) / u128::from(grown) / 1_000;
        u64::try_from(seconds).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_until_full_uses_growth_of_last_day() {
        let mut growth = Growth::default();
        let at = |minutes: u64| Tick(minutes * 60_000 / TICK_MS);
        growth.note(at(0), 0);
        assert_eq!(growth.seconds_until_grown(Tick(5), 100, 1_000), None);
        assert_eq!(growth.seconds_until_grown(at(10), 0, 1_000), None);
        for minute in 1..=3 * 24 * 60_u64 {
            // 1 MiB per minute on the first day, then 10 MiB.
            let bytes = minute.min(24 * 60) + 10 * minute.saturating_sub(24 * 60);
            growth.note(at(minute), bytes << 20);
        }
        let now = (24 * 60 + 10 * 48 * 60) << 20;
        let lasts = growth.seconds_until_grown(at(3 * 24 * 60), now, 600 << 20);
        assert_eq!(lasts, Some(60 * 60));
        assert!(growth.0.len() <= SAMPLES_MAX);
    }
}
