//! The status says up to where a semi-synchronous replica has everything, which is what its node was told
//! last (docs/internals/sending.md, "Semi-synchronous replicas").

use kingbus_core::api::status::Status;
use kingbus_core::base::types::Coordinate;

use super::Violation;

/// A node says who reads from it, and this client has told it so much.
pub fn acknowledgements_are_said(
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
    let text = format!("node {node} was told {told:?} by {client}, and says {said:?}");
    Err(Violation::new("acknowledgements_are_said", text))
}
