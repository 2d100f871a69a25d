//! Checks that the disk never delays a leader's heartbeats once its term is durable
//! (docs/internals/raft.md).

use kingbus_node::config::HEARTBEAT_TICKS;

use crate::oracles::{Violation, number};

/// Allows for a leader that was briefly the only member between two checks.
const SILENT_TICKS_MAX: u64 = 4 * HEARTBEAT_TICKS as u64;

/// Checks a leader that has sent no heartbeat for `ticks` of its own ticks.
pub fn heartbeats_continue(node: usize, ticks: u64) -> Result<(), Violation> {
    match ticks <= SILENT_TICKS_MAX {
        true => Ok(()),
        false => Err(Violation::new(
            "heartbeats_continue",
            format!(
                "node {} is leader but has sent nothing for {ticks} ticks",
                number(node)
            ),
        )),
    }
}
