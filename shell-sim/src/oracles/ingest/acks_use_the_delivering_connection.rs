//! Promise 1: checks that a transaction is acknowledged only on the source connection that
//! delivered it.

use kingbus_base::types::Epoch;

use crate::oracles::{Violation, number};

/// Fails if a node sends an acknowledgement on a connection that no longer exists.
pub fn acks_use_the_delivering_connection(
    node: usize,
    epoch: Epoch,
    is_there: bool,
) -> Result<(), Violation> {
    if is_there {
        return Ok(());
    }
    let node = number(node);
    let text = format!("node {node} sends an ACK on {epoch:?}, which is closed");
    let oracle = "acks_use_the_delivering_connection";
    Err(Violation::new(oracle, text))
}
