//! Purges binlog by total size and by free disk space.

use kingbus_base::types::Index;
use kingbus_log::state::index::BinlogFile;

use super::{Limit, PurgeRequest, RetentionHandler};

/// The decision for everything before a given file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Retain,
    /// It would be purged if it were not pinned.
    Pinned,
    Purge,
}

impl RetentionHandler<'_> {
    /// Purges what exceeds a limit and is not pinned.
    pub(super) fn purge_excess(&mut self, limit: Limit, files: &[BinlogFile]) {
        let needed = self.first_pinned();
        let pressure_bytes = self.pressure_bytes();
        let verdicts =
            (0..files.len()).map(|at| self.verdict(limit, files, at, needed, pressure_bytes));
        let verdicts: Vec<Verdict> = verdicts.collect();
        match verdicts.iter().rposition(|one| *one == Verdict::Purge) {
            Some(last) => self.purge_before(PurgeRequest::Limit(limit), files[last].clone()),
            None => self.record_pinned(limit, verdicts.contains(&Verdict::Pinned)),
        }
    }

    /// Decides whether to purge everything before a file, for a limit that does not require reading
    /// the files.
    fn verdict(
        &self,
        limit: Limit,
        files: &[BinlogFile],
        at: usize,
        needed: Index,
        pressure_bytes: u64,
    ) -> Verdict {
        let (limits, file) = (self.node.limits(), &files[at]);
        if !self.is_worth_a_purge(file) {
            return Verdict::Retain;
        }
        let (is_beyond, is_grace_over) = match limit {
            Limit::Bytes => {
                let kept = self.node.applied.log_bytes - file.log_bytes;
                let least = limits.bytes.unwrap_or(u64::MAX);
                let most = least.saturating_add(limits.held_bytes);
                (
                    kept >= least,
                    kept >= most && !self.is_unarchived_before(file.first),
                )
            }
            Limit::FreeBytes => {
                let short = limits
                    .free_bytes
                    .map_or(0, |free| self.shortfall_bytes(free));
                let before = at.checked_sub(1).map(|last| self.freed_bytes(&files[last]));
                (before.unwrap_or(0) < short, self.node.is_short_of_space())
            }
            Limit::Seconds => unreachable!("their heads are read"),
        };
        match (is_beyond, is_grace_over || file.first <= needed) {
            (false, _) => Verdict::Retain,
            (true, false) if self.is_space_needed(files, at, pressure_bytes) => Verdict::Purge,
            (true, false) => Verdict::Pinned,
            (true, true) => Verdict::Purge,
        }
    }

    /// Returns the bytes freed by purging everything before this file. More may have been purged
    /// since the index was read.
    pub(super) fn freed_bytes(&self, file: &BinlogFile) -> u64 {
        let gone = self.node.applied.log_bytes - self.node.retained_bytes();
        file.log_bytes.saturating_sub(gone)
    }

    /// Whether purging everything before this file frees at least one segment, since a purge starts
    /// a new one.
    pub(super) fn is_worth_a_purge(&self, file: &BinlogFile) -> bool {
        self.freed_bytes(file) >= self.node.config.segment_bytes
    }

    /// Returns by how many bytes the fullest disk falls short of the free space target.
    pub(super) fn shortfall_bytes(&self, free_bytes: u64) -> u64 {
        let others = self
            .health
            .reports_of_others(self.node)
            .filter_map(|(_, report)| report.free_bytes);
        let least = others.chain(self.node.disk.free_bytes).min();
        least.map_or(0, |least| free_bytes.saturating_sub(least))
    }
}
