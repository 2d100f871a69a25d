//! Tells a slow link between two nodes from a broken one.
//!
//! The shell feeds what it sees of its connections to a [`Meter`] for each peer, and passes the
//! resulting [`LinkState`] to the nodes. A healthy, idle link causes no input.

mod bulk_order;
mod meter;
mod routes;
mod tcp;

use kingbus_base::types::NodeId;
use serde::{Deserialize, Serialize};

pub use self::bulk_order::BulkOrder;
pub use self::meter::{Channel, Meter, SILENT_MS};
pub use self::routes::{Advertisement, Routes};
pub use self::tcp::{TcpSample, TcpWatch};
use crate::config::HEARTBEAT_TICKS;

/// The interval at which a node is given the state of its links.
pub const LINK_TICKS: u64 = HEARTBEAT_TICKS as u64;

/// A longer frame would delay the others on its connection too much.
pub const SHORT_FRAME_BYTES_MAX: usize = 64 << 10;

/// A connection is closed if nothing gets through for this long, plus twice its link's grace
/// period.
pub const IDLE_MS_MAX: u64 = 3_000;

/// The current state of the link to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkState {
    /// The peer's `cluster.id`.
    pub peer: NodeId,
    /// Whether data is arriving that the peer's appends are part of, or may be queued after.
    pub is_receiving: bool,
    /// The rate in bytes per second at which a frame is arriving, if it is taking long.
    pub slow_bytes_s: Option<u64>,
    /// The time that packets spend in queues, or 0 if it is negligible.
    pub queueing_ms: u64,
    /// How long TCP may need to recover from a lost packet. It is 0 unless the link is congested.
    pub grace_ms: u64,
}
