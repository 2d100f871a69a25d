//! A node that takes a new number deletes its log. So only one whose disk was emptied does that, and the
//! number is one of its own machine (docs/internals/members.md).

use kingbus_core::base::types::NodeId;

use super::{Violation, number};

/// A node is told to go on as `id`.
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
