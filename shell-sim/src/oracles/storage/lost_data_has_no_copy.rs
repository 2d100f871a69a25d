//! Promise 8: checks that a node declares data lost only if no copy exists, because error 1236
//! stops a replica permanently.

use kingbus_api::status::CorruptionStatus;

use crate::oracles::{Violation, number};

/// Checks a node's report of corruption. `witness` names a member, or the archive, that had a copy
/// throughout.
pub fn lost_data_has_no_copy(
    node: usize,
    corruption: &CorruptionStatus,
    witness: Option<String>,
) -> Result<(), Violation> {
    let Some(witness) = witness.filter(|_| corruption.lost) else {
        return Ok(());
    };
    let text = format!(
        "node {} reports data as lost although {witness} has a copy: {corruption}",
        number(node)
    );
    Err(Violation::new("lost_data_has_no_copy", text))
}
