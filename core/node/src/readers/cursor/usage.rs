//! Reports a cursor's memory usage.

use super::Cursor;
use crate::config::REPLICA_CREDIT_BYTES;

/// A cursor's memory usage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CursorUsage {
    pub(crate) rows: usize,
    pub(crate) transactions: usize,
    pub(crate) header_bytes: usize,
    /// Sent and not yet drained.
    pub(crate) unread_bytes: usize,
}

impl CursorUsage {
    /// Returns the field-wise maximum.
    pub(crate) fn max_each(self, other: CursorUsage) -> CursorUsage {
        CursorUsage {
            rows: self.rows.max(other.rows),
            transactions: self.transactions.max(other.transactions),
            header_bytes: self.header_bytes.max(other.header_bytes),
            unread_bytes: self.unread_bytes.max(other.unread_bytes),
        }
    }
}

impl Cursor {
    pub(crate) fn usage(&self) -> CursorUsage {
        let unread = REPLICA_CREDIT_BYTES as i64 - self.credit;
        CursorUsage {
            rows: self.rows.len(),
            transactions: self.table.as_ref().map_or(0, Vec::len),
            header_bytes: self.header.as_ref().map_or(0, |(_, body)| body.len())
                + self.start.held_bytes(),
            unread_bytes: unread.max(0) as usize,
        }
    }
}
