//! What operators are told (docs/internals/health.md): each node says which members say nothing.

use kingbus_core::api::finding::Kind;
use kingbus_core::api::status::Status;

use super::Violation;

/// A member is missed after 4 s, which are looked for once a second, by a clock that may be slow by a tenth.
const MISSED_US_MAX: u64 = 6_600_000;

/// A node says how the cluster is. Since the given times it could know that these members say nothing.
pub fn a_silent_node_is_found(
    status: &Status,
    now_us: u64,
    silent: impl Iterator<Item = (u64, u64)>,
) -> Result<(), Violation> {
    for (id, since_us) in silent.filter(|(_, since_us)| since_us + MISSED_US_MAX <= now_us) {
        let name = Kind::NodeUnreachable.name();
        let mut findings = status.findings.iter();
        if !findings.any(|finding| finding.name == name && finding.node == Some(id)) {
            let ms = (now_us - since_us) / 1_000;
            let text = format!(
                "node {} does not miss node {id}, silent for {ms} ms",
                status.node
            );
            return Err(Violation::new("a_silent_node_is_found", text));
        }
    }
    Ok(())
}
