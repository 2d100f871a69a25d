//! Checks that a membership change cannot stall the cluster: it leaves a quorum that is running, and
//! promotes only a learner that has caught up (docs/internals/members.md).

use kingbus_base::types::NodeId;
use kingbus_log::members::Members;

use crate::oracles::Violation;
use crate::oracles::configurations::text;

/// Checks a leader's proposal of these members. It has had time to learn which nodes are `down`.
pub fn check_quorum_is_left(members: &Members, down: &[NodeId]) -> Result<(), Violation> {
    let ids = members.voters().chain(members.outgoing());
    let running: Vec<NodeId> = ids.filter(|id| !down.contains(id)).collect();
    match members.is_quorum(&running) {
        true => Ok(()),
        false => wrong(format!(
            "{} is proposed while {down:?} are down",
            text(members)
        )),
    }
}

/// Checks a leader's proposal to promote a learner that is missing `lag_bytes` of committed entries.
pub fn check_promotion(id: NodeId, lag_bytes: u64, segment_bytes: u64) -> Result<(), Violation> {
    match lag_bytes <= segment_bytes / 4 {
        true => Ok(()),
        false => wrong(format!(
            "node {id} is promoted while it lags by {lag_bytes} bytes"
        )),
    }
}

/// Checks a leader's report that a change is complete. The operator may now stop the removed nodes, so the
/// voters that `know` of its commit must be a quorum.
pub fn check_completion(members: &Members, know: &[NodeId]) -> Result<(), Violation> {
    if members.is_quorum(know) {
        return Ok(());
    }
    wrong(format!(
        "only {know:?} know that {} is committed",
        text(members)
    ))
}

fn wrong(text: String) -> Result<(), Violation> {
    Err(Violation::new("a_membership_change_is_safe", text))
}
