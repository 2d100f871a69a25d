//! Checks that a deposed leader that has not yet noticed does not take the source connection from
//! the new leader. A source has only one stream per cluster (docs/internals/ingest.md).

use crate::oracles::{Violation, number};

/// A quorum that confirmed a leader may have elected another one before its replies arrived.
const KNOWN_US_MIN: u64 = 1_500_000;

/// Checks a node that connects to the source while `leader` has been leader for `leads_us`.
pub fn only_the_leader_replicates(
    node: usize,
    leader: Option<usize>,
    leads_us: u64,
) -> Result<(), Violation> {
    let other = leader.filter(|leader| *leader != node && leads_us >= KNOWN_US_MIN);
    let Some(leader) = other else {
        return Ok(());
    };
    let text = format!(
        "node {} connects to the source, but node {} has been leader for {} ms",
        number(node),
        number(leader),
        leads_us / 1_000
    );
    Err(Violation::new("only_the_leader_replicates", text))
}
