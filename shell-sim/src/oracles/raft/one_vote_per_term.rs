//! Checks that a node votes at most once per term (Raft, section 5.2), even across restarts.

use std::collections::BTreeMap;

use kingbus_base::types::NodeId;

use crate::oracles::{Violation, number};

/// The votes that nodes have granted.
#[derive(Debug, Default)]
pub struct OneVoteATerm {
    votes: BTreeMap<(usize, u64), u64>,
    /// Votes of nodes whose disks have since been wiped.
    forgotten: BTreeMap<(usize, u64), u64>,
}

impl OneVoteATerm {
    /// Checks a vote that a node grants.
    pub fn votes(&mut self, node: usize, term: u64, candidate: u64) -> Result<(), Violation> {
        match self.votes.insert((node, term), candidate) {
            Some(before) if before != candidate => {
                let node = number(node);
                let text =
                    format!("node {node} votes for {before} and for {candidate} in term {term}");
                Err(Violation::new("one_vote_per_term", text))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Records that a node lost its disk, and with it its votes.
    pub(crate) fn wiped(&mut self, node: usize) {
        let lost = self.votes.extract_if(.., |(voter, _), _| *voter == node);
        self.forgotten.extend(lost);
    }

    /// Returns the nodes that voted for a node in a term, including itself.
    pub(crate) fn voters_for(&self, node: usize, term: u64) -> Vec<NodeId> {
        let own = number(node);
        let voted = self.votes.iter().chain(&self.forgotten);
        let voted = voted.filter(|((_, in_term), whom)| *in_term == term && **whom == own);
        let voted = voted.map(|((voter, _), _)| NodeId(number(*voter)));
        voted.chain([NodeId(own)]).collect()
    }
}
