//! Promise 8: error 1236 stops a replica for good, so a node calls lost only what nobody has.

use kingbus_core::api::status::DamageStatus;

use super::{Violation, number};

/// A node tells of damage, of which this member, or the archive, has had a copy all the time.
pub fn only_what_nobody_has_is_lost(
    node: usize,
    damage: &DamageStatus,
    witness: Option<String>,
) -> Result<(), Violation> {
    let Some(witness) = witness.filter(|_| damage.lost) else {
        return Ok(());
    };
    let text = format!(
        "node {} calls lost what {witness} has: {damage}",
        number(node)
    );
    Err(Violation::new("only_what_nobody_has_is_lost", text))
}
