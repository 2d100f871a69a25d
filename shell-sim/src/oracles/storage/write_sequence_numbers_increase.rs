//! Checks that a node's write sequence numbers increase. The disk reports that all writes up to a
//! number are durable, which would otherwise be meaningless (Raft, figure 2: persist before
//! responding).

use crate::oracles::{Violation, number};

/// Checks that a write's `seq` is greater than `last`.
pub fn write_sequence_numbers_increase(node: usize, seq: u64, last: u64) -> Result<(), Violation> {
    if seq > last {
        return Ok(());
    }
    let text = format!("node {} numbers a write {seq} after {last}", number(node));
    Err(Violation::new("write_sequence_numbers_increase", text))
}
