//! Purges binlog by age. A file was closed when the next one was started, and that time is in the
//! next file's header. After a source change, the next file is another server's and may be much
//! older, so the last commit before the change is taken into account too.
//!
//! A clock that is years ahead would purge everything. The current time is therefore the earlier of
//! two values: the median of the members' clocks, and the source's time, estimated as its last
//! commit timestamp plus the time elapsed since.

use bytes::Bytes;
use kingbus_api::refusal::ErrorCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Index;
use kingbus_binlog::event::Header;
use kingbus_log::state::index::{BinlogFile, Row};
use kingbus_mysql::FIXED_CLOCK_S;
use serde::Serialize;

use super::{PurgeRequest, RetentionHandler, Stage};
use crate::config::FILES_READ_MAX;
use crate::io::DiskEffect;

/// File ages are checked ten times per retention period, within these bounds.
const PAUSE_MS_MAX: u64 = 60_000;
pub(super) const PAUSE_MS_MIN: u64 = 1_000;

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
    /// Whether there may be more files after these.
    has_more: bool,
    /// The source changes whose last commit is still to be found.
    undated: Vec<SourceChange>,
    /// The other source changes: the new source's first entry, and the last commit before it in
    /// Unix seconds.
    dated: Vec<(Index, u64)>,
}

#[derive(Debug, Serialize)]
struct SourceChange {
    /// The first entry of the new source's first file.
    first: Index,
    /// There is no transaction from this entry up to `first`.
    searched: Index,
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
        let generations = &self.node.applied.generations;
        let changes = files
            .iter()
            .filter(|file| generations.contains(&file.ordinal));
        let undated = changes.map(|file| SourceChange {
            first: file.first,
            searched: file.first,
        });
        let ages = AgeSearch {
            request,
            token: 0,
            low: 0,
            high: files.len(),
            has_more: files.len() == FILES_READ_MAX,
            undated: undated.collect(),
            dated: Vec::new(),
            files,
            pinned: false,
        };
        self.date_next_change(Box::new(ages));
    }

    fn date_next_change(&mut self, mut ages: Box<AgeSearch>) {
        let first = self.node.applied.first();
        ages.undated.retain(|change| change.searched > first);
        let Some(change) = ages.undated.last_mut() else {
            return self.read_next_header(ages);
        };
        let to = change.searched;
        let from = Index(to.0 - 1);
        change.searched = from;
        ages.token = self
            .reads
            .read_for_retention(self.out, |token| DiskEffect::ReadRows {
                token,
                from,
                to,
                rows_max: 1,
            });
        self.retention.stage = Stage::AgeSearch(ages);
    }

    /// Handles a row before a source change.
    pub(crate) fn rows_read(&mut self, answered: u64, rows: &[Row]) {
        let Some(mut ages) = self.take_age_search(answered) else {
            return;
        };
        let chunk = rows.first().and_then(Row::chunk);
        if let Some(last) = chunk.filter(|chunk| !chunk.gtids.is_empty()) {
            let first = ages.undated.pop().expect("its row was requested").first;
            ages.dated.push((first, last.commits.1 / 1_000_000));
            // Before MySQL 8.0, commits carry no timestamp. The file after the new source's first
            // one was started after the change, so the cut waits for that.
            if last.commits.1 == 0 {
                ages.files.retain(|file| file.first != first);
                ages.high = ages.files.len();
            }
        }
        self.date_next_change(ages);
    }

    /// Takes the search, if it is waiting for this read.
    fn take_age_search(&mut self, answered: u64) -> Option<Box<AgeSearch>> {
        match std::mem::take(&mut self.retention.stage) {
            Stage::AgeSearch(ages) if ages.token == answered => Some(ages),
            other => {
                self.retention.stage = other;
                None
            }
        }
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
        let Some(mut ages) = self.take_age_search(answered) else {
            return;
        };
        let middle = usize::midpoint(ages.low, ages.high);
        let file = &ages.files[middle];
        let head = Header::parse(file.header_in(body).0).expect("a file begins with an event");
        let changes = ages.dated.iter().filter(|(first, _)| *first <= file.first);
        let follows_change = ages.dated.iter().any(|(first, _)| *first == file.first);
        let created = match head.timestamp {
            // A switchover by an earlier version gave a file this date.
            FIXED_CLOCK_S if follows_change => 0,
            FIXED_CLOCK_S => return self.skip_header(ages),
            timestamp => u64::from(timestamp),
        };
        let begun = changes.fold(created, |begun, (_, last)| begun.max(*last));
        let is_expired = match &ages.request {
            PurgeRequest::Time { unix_s, .. } => begun <= *unix_s,
            PurgeRequest::Limit(_) | PurgeRequest::File { .. } => {
                let limits = self.node.limits();
                let age = self
                    .safe_unix_s()
                    .map_or(0, |now| now.saturating_sub(begun));
                let least = limits.seconds.unwrap_or(u64::MAX);
                let has_grace = age < least.saturating_add(limits.held_seconds)
                    || self.is_unarchived_before(file.first);
                let is_pinned = file.first > self.first_pinned()
                    && has_grace
                    && !self.is_space_needed(&ages.files, middle, self.pressure_bytes());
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
            Stage::AgeSearch(ages) if matches!(ages.request, PurgeRequest::Limit(_)) => {
                self.skip_header(ages)
            }
            Stage::AgeSearch(ages) => self.fail(ages.request, ErrorCode::Rejected, why),
            other => self.retention.stage = other,
        }
    }

    /// Continues without the header that was read last. The file before it expires with the next one.
    fn skip_header(&mut self, mut ages: Box<AgeSearch>) {
        ages.files.remove(usize::midpoint(ages.low, ages.high));
        ages.high -= 1;
        self.read_next_header(ages);
    }

    /// Purges the files that were found to be old enough.
    fn finish_age_search(&mut self, mut ages: AgeSearch) {
        if injected(Bug::YoungFilePurged) && ages.low < ages.files.len() {
            ages.low += 1;
        }
        let continues = ages.has_more && ages.low == ages.files.len();
        let last = ages.low.checked_sub(1).map(|at| ages.files.swap_remove(at));
        match (ages.request, last) {
            (request @ PurgeRequest::Limit(_), Some(file)) => self.purge_before(request, file),
            (PurgeRequest::Limit(limit), None) => self.record_pinned(limit, ages.pinned),
            (PurgeRequest::Time { token, unix_s, .. }, Some(file)) if continues => {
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
