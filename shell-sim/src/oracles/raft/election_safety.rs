//! Checks election safety (Raft, section 5.2): at most one leader per term.

use std::collections::BTreeMap;

use crate::oracles::{Violation, number};

/// The leader of each term.
#[derive(Debug, Default)]
pub struct ElectionSafety {
    leaders: BTreeMap<u64, usize>,
}

impl ElectionSafety {
    /// Checks a message that a node sends as leader of `term`. Returns whether it is the first.
    pub(crate) fn leads(&mut self, node: usize, term: u64) -> Result<bool, Violation> {
        match self.leaders.insert(term, node) {
            None => Ok(true),
            Some(before) if before == node => Ok(false),
            Some(before) => {
                let (one, other) = (number(before), number(node));
                let text = format!("term {term} has leaders {one} and {other}");
                Err(Violation::new("election_safety", text))
            }
        }
    }

    /// Returns the leader of the highest term.
    pub fn leader(&self) -> Option<usize> {
        self.leaders.values().next_back().copied()
    }

    pub(crate) fn leader_of(&self, term: u64) -> Option<usize> {
        self.leaders.get(&term).copied()
    }

    /// Returns the highest term that has a leader, and that leader.
    pub fn last(&self) -> Option<(u64, usize)> {
        let last = self.leaders.iter().next_back();
        last.map(|(term, node)| (*term, *node))
    }
}
