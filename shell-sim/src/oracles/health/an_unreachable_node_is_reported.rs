//! Checks that each node raises an alert for every unreachable member (docs/internals/health.md).

use kingbus_api::alert::Kind;
use kingbus_api::status::Status;

use crate::oracles::Violation;

/// A member is considered unreachable after 4 s. This is checked once a second, on a clock that may
/// run 10% slow.
const MISSED_US_MAX: u64 = 6_600_000;

/// Checks a node's alerts. `silent` lists the unreachable members, each with the time from which
/// the node could have noticed.
pub fn an_unreachable_node_is_reported(
    status: &Status,
    now_us: u64,
    silent: impl Iterator<Item = (u64, u64)>,
) -> Result<(), Violation> {
    for (id, since_us) in silent.filter(|(_, since_us)| since_us + MISSED_US_MAX <= now_us) {
        let name = Kind::NodeUnreachable.name();
        let mut alerts = status.alerts.iter();
        if !alerts.any(|alert| alert.name == name && alert.node == Some(id)) {
            let ms = (now_us - since_us) / 1_000;
            let text = format!(
                "node {} has no alert for node {id}, unreachable for {ms} ms",
                status.node
            );
            return Err(Violation::new("an_unreachable_node_is_reported", text));
        }
    }
    Ok(())
}
