//! Checks that a leader was elected by a quorum (Raft, section 5.2), and in a joint configuration
//! by quorums of both the old and the new voters (section 6).

use crate::oracles::configurations::{Configurations, id, text};
use crate::oracles::{OneVoteATerm, Violation};

/// Checks a node's first message as leader of a term.
pub(crate) fn a_leader_has_a_quorum(
    node: usize,
    term: u64,
    members: &Configurations,
    votes: &OneVoteATerm,
) -> Result<(), Violation> {
    let voted = votes.voters_for(node, term);
    let mut known = members.in_step(node, members.applied_by(node));
    if known.any(|m| m.is_quorum(&voted)) {
        return Ok(());
    }
    let (own, of) = (id(node), text(members.of(node)));
    let text = format!("node {own} leads term {term}, elected by {voted:?} of {of}");
    Err(Violation::new("a_leader_has_a_quorum", text))
}
