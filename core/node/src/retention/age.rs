//! Purges binlog by age. A file was closed when the next one was started, and that time is in the
//! next file's header.
//!
//! A clock that is years ahead would purge everything. The current time is therefore the earlier of
//! two values: the median of the members' clocks, and the source's time, estimated as its last
//! commit timestamp plus the time elapsed since.

use bytes::Bytes;
use kingbus_api::refusal::ErrorCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::event::Header;
use kingbus_log::state::index::BinlogFile;
use serde::Serialize;

use super::{PurgeRequest, RetentionHandler, Stage};
use crate::config::FILES_READ_MAX;
use crate::io::DiskEffect;

/// File ages are checked ten times per retention period, within these bounds.
const PAUSE_MS_MAX: u64 = 60_000;
const PAUSE_MS_MIN: u64 = 1_000;

/// Returns the interval between age checks for a retention period of `seconds`.
pub(super) fn pause_ms(seconds: u64) -> u64 {
    seconds
        .saturating_mul(100)
        .clamp(PAUSE_MS_MIN, PAUSE_MS_MAX)
}

/// A binary search over the files by age.
#[derive(Debug, Serialize)]
pub(super) struct AgeSearch {
    pub(super) request: PurgeRequest,
    /// Token of the pending read.
    token: u64,
    files: Vec<BinlogFile>,
    /// Files before `low` are to be purged. Those between `low` and `high` are undecided.
    low: usize,
    high: usize,
    /// Whether a file would be purged if it were not pinned.
    pinned: bool,
}

impl RetentionHandler<'_> {
    /// Returns a safe lower bound for the current time in Unix seconds, if there is one.
    fn safe_unix_s(&self) -> Option<u64> {
        let others = self.health.reports_of_others(self.node);
        let others = others.filter_map(|(at, report)| {
            Some(report.unix_s?.saturating_add(self.node.seconds_since(at)))
        });
        let mut clocks: Vec<u64> = others.chain(self.node.unix_s()).collect();
        clocks.sort_unstable();
        let most = clocks.get(clocks.len().saturating_sub(1) / 2).copied()?;
        let last = self
            .ingest
            .last_commit()
            .map(|(us, at)| us / 1_000_000 + self.node.seconds_since(at));
        // After a restart, this node may know only its own clock. Before MySQL 8.0, commits carry
        // no timestamp, so a single node never gets a second clock.
        let identity = self.node.applied.catalog.identity.as_ref();
        let is_only_clock =
            self.node.is_only_voter() && identity.is_none_or(|of| of.version.starts_with("5."));
        let is_confirmed = clocks.len() > 1 || last.is_some() || is_only_clock;
        is_confirmed.then(|| last.map_or(most, |last| last.min(most)))
    }

    /// Starts the search for the files that are old enough to purge.
    pub(super) fn start_age_search(&mut self, request: PurgeRequest, files: Vec<BinlogFile>) {
        let ages = AgeSearch {
            request,
            token: 0,
            low: 0,
            high: files.len(),
            files,
            pinned: false,
        };
        self.read_next_header(Box::new(ages));
    }

    fn read_next_header(&mut self, mut ages: Box<AgeSearch>) {
        if ages.low == ages.high {
            return self.finish_age_search(*ages);
        }
        let span = ages.files[usize::midpoint(ages.low, ages.high)].span;
        ages.token = self
            .reads
            .read_for_retention(self.out, |token| DiskEffect::ReadBody { token, span });
        self.retention.stage = Stage::AgeSearch(ages);
    }

    pub(crate) fn header_read(&mut self, answered: u64, body: &Bytes) {
        match &self.retention.stage {
            Stage::AgeSearch(ages) if ages.token == answered => {}
            Stage::Idle
            | Stage::Files { .. }
            | Stage::AgeSearch(_)
            | Stage::ArchiveCheck(_)
            | Stage::State { .. }
            | Stage::Proposed { .. } => return,
        }
        let Stage::AgeSearch(mut ages) = std::mem::take(&mut self.retention.stage) else {
            return;
        };
        let middle = usize::midpoint(ages.low, ages.high);
        let file = &ages.files[middle];
        let head = Header::parse(file.header_in(body).0).expect("a file begins with an event");
        let begun = u64::from(head.timestamp);
        let is_expired = match &ages.request {
            PurgeRequest::Time { unix_s, .. } => begun <= *unix_s,
            PurgeRequest::Limit(_) | PurgeRequest::File { .. } => {
                let limits = self.node.limits();
                let age = self
                    .safe_unix_s()
                    .map_or(0, |now| now.saturating_sub(begun));
                let least = limits.seconds.unwrap_or(u64::MAX);
                let is_pinned = file.first > self.first_pinned()
                    && age < least.saturating_add(limits.held_seconds);
                ages.pinned |= age >= least && is_pinned;
                age >= least && !is_pinned
            }
        };
        match is_expired {
            true => ages.low = middle + 1,
            false => ages.high = middle,
        }
        self.read_next_header(ages);
    }

    /// Handles an unreadable file header. An automatic purge skips the file, since corruption would
    /// otherwise let the disks fill up.
    pub(crate) fn header_unreadable(&mut self, why: &str) {
        match std::mem::take(&mut self.retention.stage) {
            Stage::AgeSearch(mut ages) if matches!(ages.request, PurgeRequest::Limit(_)) => {
                ages.files.remove(usize::midpoint(ages.low, ages.high));
                ages.high -= 1;
                self.read_next_header(ages);
            }
            Stage::AgeSearch(ages) => self.fail(ages.request, ErrorCode::Rejected, why),
            other => self.retention.stage = other,
        }
    }

    /// Purges the files that were found to be old enough.
    fn finish_age_search(&mut self, mut ages: AgeSearch) {
        if injected(Bug::YoungFilePurged) && ages.low < ages.files.len() {
            ages.low += 1;
        }
        let last = ages.low.checked_sub(1).map(|at| ages.files.swap_remove(at));
        match (ages.request, last) {
            (request @ PurgeRequest::Limit(_), Some(file)) => self.purge_before(request, file),
            (PurgeRequest::Limit(limit), None) => self.record_pinned(limit, ages.pinned),
            (PurgeRequest::Time { token, unix_s, .. }, Some(file))
                if ages.low == FILES_READ_MAX =>
            {
                let (from, last) = (file.first.next(), Some(Box::new(file)));
                self.read_files(
                    from,
                    PurgeRequest::Time {
                        token,
                        unix_s,
                        last,
                    },
                );
            }
            (
                PurgeRequest::Time {
                    token,
                    unix_s,
                    last,
                },
                file,
            ) => match file.or(last.map(|last| *last)) {
                Some(file) => {
                    let last = None;
                    self.purge_unless_pinned(
                        PurgeRequest::Time {
                            token,
                            unix_s,
                            last,
                        },
                        file,
                    );
                }
                None => self.request_handler().answer_done(token),
            },
            (PurgeRequest::File { .. }, _) => unreachable!("it is found by its name"),
        }
    }
}
