//! Checks that a node does not mistake stale inputs for new ones. A shell may still deliver inputs
//! from a closed source connection (docs/internals/ingest.md).

use kingbus_node::io::SourceInput;

use crate::oracles::{Violation, number};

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

fn wrong(node: usize, text: String) -> Result<(), Violation> {
    let text = format!("node {} {text}", number(node));
    Err(Violation::new("late_inputs_change_nothing", text))
}
