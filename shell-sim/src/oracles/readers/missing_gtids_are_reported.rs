//! Checks that the status shows which of the node's GTIDs each replica has not been sent
//! (docs/internals/health.md).

use kingbus_api::status::Status;
use kingbus_binlog::gtid::GtidSet;

use crate::oracles::Violation;

/// Checks the missing GTIDs reported for a replica that `has` these. `all` means that nothing is in
/// flight to it.
pub fn missing_gtids_are_reported(
    status: &Status,
    client: &str,
    has: &GtidSet,
    all: bool,
) -> Result<(), Violation> {
    let own = status.nodes.iter().find(|node| node.node == status.node);
    let said = own.and_then(|node| node.report.as_ref());
    let mut replicas = said.iter().flat_map(|said| &said.replicas);
    // The node may have ended the dump.
    let found = replicas.find(|one| one.client == client);
    let Some(lacks) = found.and_then(|one| one.lacks.as_ref()) else {
        return Ok(());
    };
    let stored = status.executed.minus(&status.purged);
    let missed = stored.minus(has).minus(lacks);
    if !lacks.intersects(has) && (missed.is_empty() || !all) {
        return Ok(());
    }
    let node = status.node;
    let text = format!(
        "node {node} reports that {client} is missing '{lacks}', but it has '{has}'; unreported: '{missed}'"
    );
    Err(Violation::new("missing_gtids_are_reported", text))
}
