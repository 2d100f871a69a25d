//! Defines the inputs and effects of the spare connections to the source.

use kingbus_binlog::gtid::Uuid;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_source::spare::Gtids;
use serde::{Deserialize, Serialize};

/// Identifies one of a node's spare connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SpareId(pub u64);

/// An effect on a spare connection.
#[derive(Clone, Debug, Serialize)]
#[expect(clippy::large_enum_variant, reason = "other effects are as large")]
pub enum SpareOrder {
    /// Log in and finish the setup. Reply with `Opened` or `Failed`.
    Open(SourceDefinition),
    /// Ask who holds the lease, without a timeout. Reply with `Checked`.
    Check,
    Close,
}

/// An input from a spare connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SpareReport {
    Opened {
        server: Uuid,
    },
    Checked {
        is_lease_free: bool,
    },
    /// It could not be opened, or has ended.
    Failed(String),
}

/// Turns a spare connection into the replication connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Takeover {
    pub spare: SpareId,
    pub gtids: Gtids,
}
