//! Checks that a leader is a voter in its own configuration, or an outgoing voter in a joint one
//! (Raft, section 6). A learner never leads.

use crate::oracles::Violation;
use crate::oracles::configurations::{Configurations, id, text};

/// Checks a node's first message as leader of a term.
pub(crate) fn a_leader_is_a_voter(
    node: usize,
    term: u64,
    members: &Configurations,
) -> Result<(), Violation> {
    let own = id(node);
    let mut known = members.in_step(node, members.applied_by(node));
    if known.any(|m| m.voters().chain(m.outgoing()).any(|voter| voter == own)) {
        return Ok(());
    }
    let text = format!(
        "node {own} leads term {term}, of {}",
        text(members.of(node))
    );
    Err(Violation::new("a_leader_is_a_voter", text))
}
