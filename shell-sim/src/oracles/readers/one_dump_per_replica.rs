//! Promise 4: checks that a replica that reconnects ends its earlier dump, as on a real source.
//! Otherwise one dump would be sending events that nobody applies.

use kingbus_api::status::Status;

use crate::oracles::Violation;

/// Checks the replicas in a node's status.
pub fn one_dump_per_replica(status: &Status) -> Result<(), Violation> {
    let mut uuids: Vec<_> = status.replicas.iter().flat_map(|r| &r.uuid).collect();
    uuids.sort();
    let Some(pair) = uuids.windows(2).find(|pair| pair[0] == pair[1]) else {
        return Ok(());
    };
    let text = format!("node {} has two dumps of {:?}", status.node, pair[0]);
    Err(Violation::new("one_dump_per_replica", text))
}
