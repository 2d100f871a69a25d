//! Promise 8: error 1236 stops a replica for good, so a node calls lost only what no member has.

use kingbus_core::node::status::DamageStatus;

use super::{Violation, number};

/// A node tells of damage, of which this member has had a copy all the time.
pub fn only_what_nobody_has_is_lost(
    node: usize,
    damage: &DamageStatus,
    witness: Option<usize>,
) -> Result<(), Violation> {
    let Some(witness) = witness.filter(|_| damage.lost) else {
        return Ok(());
    };
    let text = format!(
        "node {} calls lost what node {} has: {damage}",
        number(node),
        number(witness)
    );
    Err(Violation::new("only_what_nobody_has_is_lost", text))
}
