//! Summarizes and validates a binlog file by reading all of it.

use kingbus_binlog::event::{FormatDescription, kind, parse_previous_gtids};
use kingbus_binlog::gtid::GtidSet;

use super::Splitter;
use crate::error::FileError;

/// A summary of the bytes read so far.
#[derive(Debug, Default)]
pub struct FileScanner {
    splitter: Splitter,
    /// The file's first event.
    pub format: Option<FormatDescription>,
    /// The set in PREVIOUS_GTIDS.
    pub previous: Option<GtidSet>,
    /// The complete transactions.
    pub gtids: GtidSet,
    /// The earliest and the latest commit, in microseconds since 1970.
    pub commits_us: Option<(u64, u64)>,
    /// Number of bytes read.
    pub bytes: u64,
}

impl FileScanner {
    /// Creates a scanner that also verifies event checksums.
    pub fn verifying() -> FileScanner {
        FileScanner {
            splitter: Splitter::verifying(),
            ..FileScanner::default()
        }
    }

    /// Consumes the next bytes. The error describes the problem and its position.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), Box<FileError>> {
        self.bytes += bytes.len() as u64;
        self.splitter.take(bytes, |piece| {
            match piece.head.kind {
                kind::FORMAT_DESCRIPTION => {
                    self.format = FormatDescription::parse(piece.bytes).ok()
                }
                kind::PREVIOUS_GTIDS | kind::GTID_LIST => {
                    self.previous = parse_previous_gtids(piece.bytes, piece.checksum).ok()
                }
                _ => {}
            }
            let Some(done) = piece.transaction.filter(|_| piece.commits) else {
                return Ok(());
            };
            let us = done.committed_us;
            let (first, last) = self.commits_us.unwrap_or((us, us));
            self.commits_us = Some((first.min(us), last.max(us)));
            match self.gtids.add(done.gtid) {
                true => Ok(()),
                false => Err(Box::new(FileError::Duplicate {
                    position: done.position,
                    gtid: done.gtid,
                })),
            }
        })
    }

    /// Ends the input. Fails unless the file is complete and has exactly the transactions `expected`.
    pub fn finish(&self, expected: &GtidSet) -> Result<(), Box<FileError>> {
        self.splitter.finish()?;
        match self.gtids == *expected {
            true => Ok(()),
            false => Err(Box::new(FileError::WrongGtids {
                found: self.gtids.clone(),
                expected: expected.clone(),
            })),
        }
    }

    /// Checks that the file continues the transactions `before` without gaps or duplicates.
    pub fn follows(&self, before: &GtidSet) -> Result<(), Box<FileError>> {
        let missing = self
            .previous
            .as_ref()
            .map(|named| before.through(named).minus(before))
            .unwrap_or_default();
        match (missing.is_empty(), self.gtids.intersection(before)) {
            (true, again) if again.is_empty() => Ok(()),
            (true, again) => Err(Box::new(FileError::Repeats { again })),
            (false, _) => Err(Box::new(FileError::Gap { missing })),
        }
    }

    /// Returns the position after the last event.
    pub fn position(&self) -> u64 {
        self.splitter.position()
    }

    /// Whether the file has no holes.
    pub fn is_whole(&self) -> bool {
        self.splitter.position() == self.bytes
    }
}
