//! Checks that votes, and the entries that a follower acknowledges, are durable when the message is sent
//! (Raft, section 5.3 and figure 2).

use kingbus_base::types::Index;

use crate::oracles::logs::Logs;
use crate::oracles::{Violation, number};

/// Checks a node's acknowledgement of entries up to `index` to the leader of `term`. If the node's
/// durable term is higher, the acknowledgement may cover entries that a later leader has since
/// replaced. That leader was elected without them, so they cannot be considered committed.
pub(crate) fn answers_are_durable(
    node: usize,
    index: Index,
    (term, leader): (u64, Option<usize>),
    logs: &Logs,
) -> Result<(), Violation> {
    let disk = &logs.of(node).durable;
    let (own, of_leader) = (
        disk.term_at(index.0),
        leader.map(|leader| &logs.of(leader).written),
    );
    // The leader's log is the reference only while it is still in that term.
    let due = of_leader
        .filter(|log| log.term == term)
        .and_then(|log| log.term_at(index.0));
    if own.is_some() && due.is_none_or(|due| own == Some(due)) || term < disk.term {
        return Ok(());
    }
    let text = format!(
        "node {} acknowledges entry {index} of term {due:?}, and has {own:?} on its disk",
        number(node)
    );
    Err(Violation::new("answers_are_durable", text))
}

/// Checks a message in which a node votes for `candidate`, who may be the node itself.
pub fn vote_is_durable(
    node: usize,
    term: u64,
    candidate: u64,
    logs: &Logs,
) -> Result<(), Violation> {
    let disk = &logs.of(node).durable;
    if term < disk.term || (term, candidate) == (disk.term, disk.vote) {
        return Ok(());
    }
    let text = format!(
        "node {} votes for node {candidate} in term {term} before that is durable",
        number(node)
    );
    Err(Violation::new("answers_are_durable", text))
}
