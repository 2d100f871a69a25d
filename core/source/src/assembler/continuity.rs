//! Verifies that the source's history continues the stored one.
//!
//! Positions prove that within a file, and a ROTATE or STOP event proves it for the next file. In every
//! other case the source has to resend the last stored transaction, which takes a new connection.

use kingbus_binlog::event::boundary::Step;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::meta::{LastTransaction, TAIL_BYTES_MAX, Tail};

use super::super::Failure;
use super::super::previous_gtids::HistoryMismatch;
use super::super::stored_binlog::number;
use super::Assembler;

const DIFFERS: &str = "it has a different transaction under the last stored GTID";

/// The last stored transaction, while the source is resending it.
#[derive(Debug)]
pub(super) struct Resent {
    stored: LastTransaction,
    /// Its latest bytes, at most [`TAIL_BYTES_MAX`].
    recent: Vec<u8>,
}

impl Resent {
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.recent
            .extend_from_slice(&bytes[bytes.len().saturating_sub(TAIL_BYTES_MAX)..]);
        self.recent
            .drain(..self.recent.len().saturating_sub(TAIL_BYTES_MAX));
    }

    fn matches(&self) -> bool {
        self.stored.tail.is_none_or(|tail| {
            let from = self.recent.len().saturating_sub(tail.len.into());
            Tail::of(&self.recent[from..]) == tail
        })
    }
}

impl Assembler {
    /// Whether the event belongs to the last stored transaction, which the source was asked to
    /// resend. No other transaction may precede it.
    pub(super) fn is_last(&mut self, step: Step) -> Result<bool, Failure> {
        if let Step::Begin {
            gtid,
            commit_timestamp,
        } = step
            && let Some(stored) = self.last.take()
        {
            if (gtid, commit_timestamp) != (stored.gtid, stored.committed_us) {
                return Err(self.lost(DIFFERS, GtidSet::of(stored.gtid)));
            }
            let recent = Vec::new();
            self.resent = Some(Resent { stored, recent });
        }
        Ok(self.resent.is_some())
    }

    /// Compares the resent transaction with the stored one, if this event ends it.
    pub(super) fn compare_last(&mut self, step: Step) -> Result<(), Failure> {
        match self.resent.take_if(|_| step == Step::End) {
            Some(resent) if !resent.matches() => {
                Err(self.lost(DIFFERS, GtidSet::of(resent.stored.gtid)))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Ends the connection at the start of a file that the stream does not link to the previous one.
    /// The source may have been reset meanwhile, unless the file is older than the connection.
    pub(super) fn require_link(&self, file: &str) -> Result<(), Failure> {
        let number = number(file).unwrap_or(0);
        if !self.history.is_live() || self.newest_existing >= Some(number) {
            return Ok(());
        }
        let text = format!(
            "the binlog continues in {file} without a link to the previous file. Reconnecting to verify \
             the last stored transaction"
        );
        Err(Failure {
            mismatch: Some(HistoryMismatch::Unlinked(number)),
            ..text.into()
        })
    }
}
