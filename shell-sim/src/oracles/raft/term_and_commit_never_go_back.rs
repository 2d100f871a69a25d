//! Checks that term, vote and commit index never go backwards (Raft, sections 5.1 and 5.2, figure
//! 2). A node's term only increases, both in memory and on disk. Its vote does not change within a
//! term. Its commit and applied indexes do not decrease while it runs.

use std::collections::BTreeMap;

use kingbus_api::status::Status;

use crate::oracles::Violation;
use crate::oracles::logs::Logs;

/// The values that each node last reported.
#[derive(Debug, Default)]
pub(crate) struct TermAndCommit {
    /// Maps a node to its incarnation, term, commit index and applied index.
    last: BTreeMap<u64, (u64, u64, u64, u64)>,
}

impl TermAndCommit {
    /// Checks a node's status. `life` is the node's incarnation.
    pub(crate) fn status(&mut self, life: u64, status: &Status) -> Result<(), Violation> {
        let now = (life, status.term, status.commit, status.applied);
        let before = self.last.insert(status.node, now);
        match before {
            Some(b) if b.0 == life && (now.1 < b.1 || now.2 < b.2 || now.3 < b.3) => {
                wrong(format!(
                    "node {}: term, commit, applied were {:?} and are {:?}",
                    status.node,
                    (b.1, b.2, b.3),
                    (now.1, now.2, now.3)
                ))
            }
            Some(_) | None if status.applied > status.commit || status.commit > status.last => {
                wrong(format!(
                    "node {}: applied {}, commit {}, last {}",
                    status.node, status.applied, status.commit, status.last
                ))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Checks a term and vote that a node writes.
pub(crate) fn term_and_vote_stay(
    node: usize,
    (term, vote): (u64, u64),
    logs: &Logs,
) -> Result<(), Violation> {
    let written = &logs.of(node).written;
    let vote_stays = written.vote == 0 || written.vote == vote;
    if term > written.term || term == written.term && vote_stays {
        return Ok(());
    }
    wrong(format!(
        "node {} writes term {term} and vote {vote} after term {} and vote {}",
        crate::oracles::number(node),
        written.term,
        written.vote
    ))
}

fn wrong<T>(text: String) -> Result<T, Violation> {
    Err(Violation::new("term_and_commit_never_go_back", text))
}
