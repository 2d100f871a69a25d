//! Checks that a node does not mistake stale inputs for new ones. A shell may still deliver inputs
//! from a closed source connection, and results of actions from an earlier term as leader
//! (docs/internals/ingest.md).

use kingbus_core::node::io::SourceInput;

use super::{Violation, number};

/// Checks that an input from a closed connection did not change the node's fingerprint.
pub fn is_ignored(
    node: usize,
    input: &SourceInput,
    before: u64,
    now: u64,
) -> Result<(), Violation> {
    match before == now {
        true => Ok(()),
        false => wrong(node, format!("takes {:.200}", format!("{input:?}"))),
    }
}

/// Checks that a new action does not reuse the ID of an outstanding one.
pub fn check_action_id_unique(node: usize, order: u64, is_new: bool) -> Result<(), Violation> {
    match is_new {
        true => Ok(()),
        false => wrong(node, format!("waits for two orders of number {order}")),
    }
}

fn wrong(node: usize, text: String) -> Result<(), Violation> {
    let text = format!("node {} {text}", number(node));
    Err(Violation::new("late_inputs_change_nothing", text))
}
