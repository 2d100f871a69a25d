//! Records which scheduled events run on the source. A replica shows every event as disabled, whether or not
//! the source has enabled it.

use std::collections::BTreeMap;

use kingbus_binlog::gtid::Uuid;
use serde::{Deserialize, Serialize};

/// A database and an event in it.
pub type EventName = (String, String);

/// The events of a source. It is stored as it is, with the fingerprint of each [`EventName`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceEvents {
    pub source: Uuid,
    /// The ID of the latest operation. A higher one shows that a promotion has led to the next source.
    pub operation: u64,
    pub is_scheduler_on: bool,
    pub events: BTreeMap<u64, EventState>,
    pub inheritance: Inheritance,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventState {
    Enabled,
    Disabled,
    /// It was enabled on an earlier source, and is still disabled as on a replica.
    Inherited,
    /// It is disabled as on a replica, and was never seen on the source that it came from.
    Unknown,
}

/// What kingbus may do with the inherited events, from the most to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Inheritance {
    Enable,
    /// The source was changed by hand, or they did not run because the scheduler was off.
    Report,
}
