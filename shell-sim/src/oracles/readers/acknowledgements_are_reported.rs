//! Checks that the status shows the last position that each semi-sync replica acknowledged
//! (docs/internals/sending.md, "Semi-synchronous replicas").

use kingbus_api::status::Status;
use kingbus_base::types::Coordinate;

use crate::oracles::Violation;

/// Checks a node's status against the position `told` that `client` acknowledged.
pub fn acknowledgements_are_reported(
    status: &Status,
    client: &str,
    told: &Coordinate,
) -> Result<(), Violation> {
    let found = status.replicas.iter().find(|one| one.client == client);
    // The node may have ended the dump.
    let Some(said) = found.map(|one| one.acknowledged.as_ref()) else {
        return Ok(());
    };
    if said == Some(told) {
        return Ok(());
    }
    let node = status.node;
    let text = format!("node {node} received ACK {told:?} from {client}, but reports {said:?}");
    Err(Violation::new("acknowledgements_are_reported", text))
}
