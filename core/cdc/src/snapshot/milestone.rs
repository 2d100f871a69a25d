//! Tells a sink where the reads of jobs and tables start and end, and when they fail.

use kingbus_api::stream_position::Job;
use kingbus_schema::Name;

/// A point in a snapshot, between two lines.
///
/// Every row that a table or job has at its end has been sent in full since its last start, unless
/// something has changed rows without row events. A job with a key range has no starts or ends.
///
/// `Cancelled`, `Suspended` and `Resumed` can arise before the stream has learned its first SCN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Milestone {
    JobStarted(Job),
    /// The table is read from its beginning. It has no end if it is dropped or renamed meanwhile.
    TableStarted {
        table: Name,
        has_key: bool,
    },
    TableEnded(Name),
    JobEnded(Job),
    Cancelled(Vec<Job>),
    /// Reads fail for this reason, and are retried.
    Suspended(String),
    Resumed,
}

impl Milestone {
    /// Whether a sink may need time for a comparison after it. A table without a key has none, and its rows
    /// must follow its start at once.
    pub fn pauses(&self) -> bool {
        match self {
            Milestone::JobStarted(_) | Milestone::TableEnded(_) | Milestone::JobEnded(_) => true,
            Milestone::TableStarted { has_key, .. } => *has_key,
            Milestone::Cancelled(_) | Milestone::Suspended(_) | Milestone::Resumed => false,
        }
    }
}
