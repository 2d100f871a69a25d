//! How much binlog is kept, and for how long others can hold what should go.

use serde::{Deserialize, Serialize};

/// Bytes kept beyond what is wanted for a replica or a node that is behind, unless something else is set.
pub const HELD_BYTES_DEFAULT: u64 = 16 << 30;

/// Seconds for which they are kept beyond what is wanted, unless something else is set.
pub const HELD_SECONDS_DEFAULT: u64 = 24 * 60 * 60;

/// What is purged by itself: whole binlog files that are beyond one of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Bytes of log that are kept at least; what is older goes. None: all of it stays.
    pub bytes: Option<u64>,
    /// For how many seconds a file is kept after its end. None: for ever.
    pub seconds: Option<u64>,
    /// Bytes that are to stay free on the disk of each node, at the cost of the oldest files.
    pub free_bytes: Option<u64>,
    /// Bytes kept beyond `bytes` for a replica or a node that is behind.
    pub held_bytes: u64,
    /// Seconds for which a file is kept beyond `seconds` for a replica or a node that is behind.
    pub held_seconds: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            bytes: None,
            seconds: None,
            free_bytes: None,
            held_bytes: HELD_BYTES_DEFAULT,
            held_seconds: HELD_SECONDS_DEFAULT,
        }
    }
}
