//! Summarizes the commit times of a run of transactions. They usually increase along the binlog, but
//! not if a clock was set back, if two sources' clocks differ, or before MySQL 8.0, where a transaction
//! carries the time of its session.

use serde::{Deserialize, Serialize};

/// The range of some transactions' commit times, in Unix microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitTimes {
    pub earliest_us: u64,
    pub latest_us: u64,
    /// Whether no transaction has an earlier time than the one before it.
    pub is_ordered: bool,
}

impl CommitTimes {
    /// The summary of no transactions.
    pub const EMPTY: CommitTimes = CommitTimes {
        earliest_us: u64::MAX,
        latest_us: 0,
        is_ordered: true,
    };

    /// A summary that rules nothing out.
    pub const ANY: CommitTimes = CommitTimes {
        earliest_us: 0,
        latest_us: u64::MAX,
        is_ordered: false,
    };

    /// Returns the summary of one transaction.
    pub fn of(us: u64) -> CommitTimes {
        CommitTimes {
            earliest_us: us,
            latest_us: us,
            is_ordered: true,
        }
    }

    /// Returns the summary of these transactions followed by those of `next`.
    pub fn then(self, next: CommitTimes) -> CommitTimes {
        CommitTimes {
            earliest_us: self.earliest_us.min(next.earliest_us),
            latest_us: self.latest_us.max(next.latest_us),
            is_ordered: self.is_ordered && next.is_ordered && self.latest_us <= next.earliest_us,
        }
    }
}
