//! Speaks both ends of MySQL's clone protocol. See docs/internals/clone.md.
//!
//! ```text
//! donor ──> Recorder ──> the archive ──> Player ──> recipient
//! ```
//!
//! A recording is the donor's packets, unchanged. MySQL makes the consistent copy and recovers it, so nothing
//! here interprets a page.

#![forbid(unsafe_code)]

mod player;
mod recorder;
#[cfg(test)]
mod tests;
mod ticket;
mod wire;

use std::collections::BTreeMap;

use kingbus_binlog::gtid::GtidSet;
use serde::{Deserialize, Serialize};

pub use self::player::{Player, Turn};
pub use self::recorder::{Recorder, Step};
pub use self::ticket::Ticket;
pub use self::wire::{COM_CLONE, CloneError, EXIT_COMMAND, error_packet, is_complete};

/// The cluster version from which all nodes can read a clone's manifest, and serve it.
pub const CLUSTER_VERSION: u8 = 7;

/// What a manifest has about a recorded clone, so that a restore can refuse before it erases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedClone {
    /// The donor's GTIDs after the clone. The exact ones show only after recovery, and are among these.
    pub latest_gtids: GtidSet,
    /// The donor's active plugins, each with its library. That is empty for a built-in one.
    pub plugins: BTreeMap<String, String>,
    /// The variables in which a recipient must equal the donor.
    pub settings: BTreeMap<String, String>,
}
