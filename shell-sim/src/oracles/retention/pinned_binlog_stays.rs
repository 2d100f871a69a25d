//! Checks that a purge spares what a replica, a consumer, a reachable node, the schema history or a
//! required archive still needs (docs/internals/purge.md).

use kingbus_base::types::Index;

use crate::oracles::Violation;

/// Someone who has needed old binlog for long enough that the leader must know.
#[derive(Debug)]
pub struct Pin {
    pub holder: String,
    /// The first entry that it needs.
    pub needs: Index,
    /// Whether a retention limit overrides it once the grace allowance is used up.
    pub expires: bool,
}

/// Checks a leader's proposal to purge everything before entry `first`.
pub fn pinned_binlog_stays(
    first: Index,
    pins: &[Pin],
    is_grace_over: bool,
) -> Result<(), Violation> {
    let is_violated = |pin: &&Pin| pin.needs < first && !(pin.expires && is_grace_over);
    let Some(Pin { holder, needs, .. }) = pins.iter().find(is_violated) else {
        return Ok(());
    };
    let text =
        format!("everything before entry {first} is purged, although {holder} needs entry {needs}");
    Err(Violation::new("pinned_binlog_stays", text))
}
