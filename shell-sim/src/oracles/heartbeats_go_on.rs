//! No disk delays a leader's heartbeats, once its term is durable (docs/internals/raft.md).

use kingbus_core::node::config::HEARTBEAT_TICKS;

use super::{Violation, number};

/// Between two looks, a leader may have been alone for a moment.
const SILENT_TICKS_MAX: u64 = 4 * HEARTBEAT_TICKS as u64;

/// A leader has sent none for so many of its ticks.
pub fn heartbeats_go_on(node: usize, ticks: u64) -> Result<(), Violation> {
    match ticks <= SILENT_TICKS_MAX {
        true => Ok(()),
        false => Err(Violation::new(
            "heartbeats_go_on",
            format!(
                "node {} leads, and is silent for {ticks} ticks",
                number(node)
            ),
        )),
    }
}
