//! Checks that a leadership transfer reports success only once another node is leader
//! (docs/internals/raft.md, "Leadership transfer"), so that stopping the node afterwards does not
//! stop a leader.

use super::election_safety::ElectionSafety;
use crate::oracles::{Violation, number};

/// Checks a node's report that it has transferred leadership.
pub fn check_leadership_transferred(
    node: usize,
    elections: &ElectionSafety,
) -> Result<(), Violation> {
    if elections.leader() != Some(node) {
        return Ok(());
    }
    let text = format!(
        "node {} reports a leadership transfer, but no other node has become leader",
        number(node)
    );
    Err(Violation::new("a_transfer_changes_the_leader", text))
}
