//! Promise 8: checks that a node with a corrupt disk does not participate in the cluster.

use crate::oracles::{Violation, number};

/// Fails if a node acts although its disk is corrupt.
pub fn a_corrupt_node_does_not_participate(
    node: usize,
    corrupt: bool,
    does: &str,
) -> Result<(), Violation> {
    if !corrupt {
        return Ok(());
    }
    let text = format!("node {} has a corrupt disk but {does}", number(node));
    Err(Violation::new("a_corrupt_node_does_not_participate", text))
}
