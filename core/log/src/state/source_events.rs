//! Records which scheduled events run on the source. A replica shows every event as disabled, whether or not
//! the source has enabled it.

use std::collections::BTreeSet;

use kingbus_binlog::gtid::Uuid;
use serde::{Deserialize, Serialize};

/// A database and an event in it.
pub type EventName = (String, String);

/// The events of a source. It is stored as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceEvents {
    pub source: Uuid,
    /// The ID of the latest operation. A higher one shows that a promotion has led to the next source.
    pub operation: u64,
    pub is_scheduler_on: bool,
    pub enabled: BTreeSet<EventName>,
    /// Those that were enabled on an earlier source, and are still disabled as on a replica.
    pub inherited: BTreeSet<EventName>,
    pub inheritance: Inheritance,
}

/// What kingbus may do with the inherited events, from the most to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Inheritance {
    Enable,
    /// The source was changed by hand, or they did not run because the scheduler was off.
    Report,
    /// The earlier source was never observed, so some may have been disabled there.
    Unknown,
}
