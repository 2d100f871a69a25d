//! Checks log matching (Raft, section 5.3): if two logs have an entry with the same index and term,
//! they are identical up to that entry.

use std::collections::BTreeMap;

use crate::oracles::logs::{Logs, View};
use crate::oracles::record::Entry;
use crate::oracles::{Violation, number};

/// Every entry that was ever written.
#[derive(Debug, Default)]
pub(crate) struct LogMatching {
    /// Maps index and term to the body's checksum and the previous entry's term.
    entries: BTreeMap<(u64, u64), (u32, u64)>,
    /// Entries written only by a sole voter, with that node.
    of_lone_voters: BTreeMap<(u64, u64), usize>,
}

impl LogMatching {
    /// Checks an entry that a node writes. `alone` is true if the node is the only voter.
    pub(crate) fn wrote(
        &mut self,
        node: usize,
        entry: Entry,
        alone: bool,
        logs: &Logs,
    ) -> Result<(), Violation> {
        let Entry { index, term, crc } = entry;
        let log = logs.of(node);
        let before = log.written.term_at(index - 1).expect("there is no gap");
        if !alone {
            self.of_lone_voters.remove(&(index, term));
        } else if !self.entries.contains_key(&(index, term)) {
            self.of_lone_voters.insert((index, term), node);
        }
        let known = self.entries.entry((index, term)).or_insert((crc, before));
        // A sole voter may lose its term in a crash and reuse it, as long as no other node has seen
        // that term.
        let is_durable = log.durable.term_at(index) == Some(term);
        if alone && !is_durable && !logs.is_elsewhere(node, entry) {
            *known = (crc, before);
        }
        let (known_crc, known_before) = *known;
        if (known_crc, known_before) == (crc, before) {
            return Ok(());
        }
        wrong(format!(
            "entry {index} of term {term} is {crc:08x} after term {before} on node {}, and \
             {known_crc:08x} after term {known_before} elsewhere",
            number(node)
        ))
    }

    /// Checks a recovered log: each entry was once written after the same predecessor, and none has
    /// a term higher than the recovered term.
    pub(crate) fn recovered(&mut self, node: usize, found: &View) -> Result<(), Violation> {
        // A learner may write the replacements of these entries before the voter does.
        let is_lost = |(_, term): &(u64, u64), of: &mut usize| *of == node && *term > found.term;
        for (lost, _) in self.of_lone_voters.extract_if(.., is_lost) {
            self.entries.remove(&lost);
        }
        let mut before = 0;
        for (index, entry_term) in (1..).zip(found.terms.iter().copied()) {
            let known = self.entries.get(&(index, entry_term));
            let matches = known.is_some_and(|(_, known_before)| *known_before == before);
            if !matches || entry_term > found.term {
                return wrong(format!(
                    "node {} recovers entry {index} of term {entry_term} after one of term {before}, \
                     in term {}",
                    number(node),
                    found.term
                ));
            }
            before = entry_term;
        }
        Ok(())
    }
}

fn wrong<T>(text: String) -> Result<T, Violation> {
    Err(Violation::new("log_matching", text))
}
