//! Checks that ingest pauses while the nodes with free space are not a quorum, because a purge has to
//! write before it deletes (docs/internals/purge.md, "Full disks").

use kingbus_base::types::NodeId;
use kingbus_log::members::Members;

use crate::oracles::Violation;

/// Checks a leader's proposal of binlog. It has had time to learn of the `nearly_full` disks.
pub fn space_is_left_for_a_purge(
    members: &Members,
    nearly_full: &[NodeId],
) -> Result<(), Violation> {
    let ids = members.iter().map(|member| member.id);
    let others: Vec<NodeId> = ids.filter(|id| !nearly_full.contains(id)).collect();
    if nearly_full.is_empty() || members.is_quorum(&others) {
        return Ok(());
    }
    let text = format!("binlog is accepted, although the disks of {nearly_full:?} are nearly full");
    Err(Violation::new("space_is_left_for_a_purge", text))
}
