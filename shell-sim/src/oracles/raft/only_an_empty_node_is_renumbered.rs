//! Checks that a node takes a new node ID only if its disk was wiped, because doing so deletes its
//! log, and that the ID belongs to its own machine (docs/internals/members.md).

use kingbus_base::types::NodeId;

use crate::oracles::{Violation, number};

/// Checks an instruction to a node to continue as `id`.
pub fn only_an_empty_node_is_renumbered(
    node: usize,
    id: NodeId,
    may: bool,
) -> Result<(), Violation> {
    match may {
        true => Ok(()),
        false => Err(Violation::new(
            "only_an_empty_node_is_renumbered",
            format!("node {} becomes node {id}", number(node)),
        )),
    }
}
