//! Defines the retention limits, including how long lagging readers can delay a purge.

use serde::{Deserialize, Serialize};

/// Default for the extra bytes retained for a lagging replica or node.
pub const GRACE_BYTES_DEFAULT: u64 = 16 << 30;

/// Default for the extra seconds that binlog is retained for a lagging replica or node.
pub const GRACE_SECONDS_DEFAULT: u64 = 24 * 60 * 60;

/// Retention limits. Whole binlog files that exceed any of them are purged automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Limits {
    /// Minimum bytes of log to retain; older data is purged. Null means no size limit.
    pub bytes: Option<u64>,
    /// Seconds to retain a file after it is closed. Null means no age limit.
    pub seconds: Option<u64>,
    /// Bytes to keep free on each node's disk by purging the oldest files.
    pub free_bytes: Option<u64>,
    /// Bytes retained beyond `bytes` for a lagging replica or node.
    pub held_bytes: u64,
    /// Seconds that a file is retained beyond `seconds` for a lagging replica or node.
    pub held_seconds: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            bytes: None,
            seconds: None,
            free_bytes: None,
            held_bytes: GRACE_BYTES_DEFAULT,
            held_seconds: GRACE_SECONDS_DEFAULT,
        }
    }
}
