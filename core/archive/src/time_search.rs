//! Finds the first transaction at or after a time when commit times are out of order, where a binary
//! search can land anywhere.
//!
//! The summaries of the files usually show that the time divides the binlog cleanly, and nothing is
//! read. Otherwise two files are scanned: the first with a later transaction, and the last with an
//! earlier one.

use std::collections::VecDeque;

use kingbus_log::state::commit_times::CommitTimes;

use super::{Splitter, Transaction};
use crate::error::FileError;

/// A search in progress.
#[derive(Debug)]
pub struct TimeSearch {
    us: u64,
    /// The files that may have a transaction at or after the time, by their place in the binlog.
    with_later: VecDeque<usize>,
    /// The files that may have an earlier one.
    with_earlier: Vec<usize>,
    file: usize,
    splitter: Splitter,
    first_later: Option<(usize, Transaction)>,
    last_earlier: Option<(usize, Transaction)>,
}

impl TimeSearch {
    /// Starts a search over files with these summaries, in binlog order. Returns `None` if all
    /// earlier transactions precede all later ones, so that a binary search is right.
    pub fn new(us: u64, files: &[CommitTimes]) -> Option<TimeSearch> {
        let with = |has: &dyn Fn(&CommitTimes) -> bool| -> Vec<usize> {
            (0..files.len()).filter(|at| has(&files[*at])).collect()
        };
        let with_later = with(&|file| file.latest_us >= us);
        let with_earlier = with(&|file| file.earliest_us < us);
        let (first, last) = (*with_later.first()?, *with_earlier.last()?);
        let overlap = first < last || first == last && !files[first].is_ordered;
        overlap.then(|| TimeSearch {
            us,
            with_later: with_later.into(),
            with_earlier,
            file: 0,
            splitter: Splitter::default(),
            first_later: None,
            last_earlier: None,
        })
    }

    /// Returns the next file to pass to [`take`](Self::take), or `None` when the search is over.
    pub fn next_file(&mut self) -> Option<usize> {
        self.file = match self.first_later {
            // A summary can include a transaction that was never completed.
            None => self.with_later.pop_front()?,
            Some((first, _)) => {
                let scanned = self.last_earlier.map_or(first, |(last, _)| last.max(first));
                self.with_earlier.pop_if(|file| *file > scanned)?
            }
        };
        self.splitter = Splitter::default();
        Some(self.file)
    }

    /// Consumes the next bytes of the current file.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), Box<FileError>> {
        self.splitter.take(bytes, |piece| {
            match piece.transaction.filter(|_| piece.commits) {
                Some(done) if done.committed_us >= self.us => {
                    self.first_later.get_or_insert((self.file, *done));
                }
                Some(done) if self.first_later.is_some() => {
                    self.last_earlier = Some((self.file, *done));
                }
                Some(_) | None => {}
            }
            Ok(())
        })
    }

    /// Returns the first transaction at or after the time.
    pub fn first_later(&self) -> Option<Transaction> {
        self.first_later.map(|(_, first)| first)
    }

    /// Returns the last transaction before the time, if it comes after the first later one. The
    /// time is then ambiguous.
    pub fn last_earlier(&self) -> Option<Transaction> {
        self.last_earlier.map(|(_, last)| last)
    }
}
