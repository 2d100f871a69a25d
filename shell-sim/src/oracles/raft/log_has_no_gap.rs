//! Checks that a log has no gaps (Raft, section 5.3: a follower rejects entries whose predecessor
//! it is missing).

use crate::oracles::logs::Logs;
use crate::oracles::record::Entry;
use crate::oracles::{Violation, number};

/// Checks an entry that a node writes.
pub(crate) fn log_has_no_gap(node: usize, entry: Entry, logs: &Logs) -> Result<(), Violation> {
    let behind = logs.of(node).written.terms.len() as u64;
    if entry.index <= behind + 1 {
        return Ok(());
    }
    let (node, index) = (number(node), entry.index);
    let text = format!("node {node} writes entry {index}, leaving a gap after {behind}");
    Err(Violation::new("log_has_no_gap", text))
}
