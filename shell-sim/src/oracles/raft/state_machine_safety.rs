//! Checks state machine safety (Raft, section 5.4.3): no two nodes apply different entries at the
//! same index. Also checks that each node applies entries in order, exactly once.

use kingbus_base::checksum::crc32c;
use kingbus_base::types::Index;
use kingbus_log::state::index::{Content, Row};

use crate::engine::PerNode;
use crate::oracles::{Violation, number};

/// The entries applied so far.
#[derive(Debug)]
pub struct StateMachineSafety {
    entries: Vec<Applied>,
    /// The next entry of each node.
    next: PerNode<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Applied {
    term: u64,
    /// CRC32C of its body.
    crc: u32,
    void: bool,
}

impl StateMachineSafety {
    pub(crate) fn new() -> StateMachineSafety {
        StateMachineSafety {
            entries: Vec::new(),
            next: PerNode::new(|| 1),
        }
    }

    /// Checks a node's applied index at startup.
    pub(crate) fn recovered(&mut self, node: usize, applied: Index) -> Result<(), Violation> {
        let committed = self.entries.len() as u64;
        if applied.0 > committed {
            let node = number(node);
            return wrong(format!(
                "node {node} recovers {applied} entries as applied; {committed} are committed"
            ));
        }
        self.next[node] = applied.0 + 1;
        Ok(())
    }

    /// Records that a node restored a snapshot at `index`.
    pub(crate) fn restored(&mut self, node: usize, index: Index) {
        self.next[node] = index.0 + 1;
    }

    /// Checks an entry that a running node applies. Returns whether it is the first node to apply
    /// it.
    pub(crate) fn applied(
        &mut self,
        node: usize,
        row: &Row,
        body: &[u8],
    ) -> Result<bool, Violation> {
        if row.index.0 != self.next[node] {
            let node = number(node);
            return wrong(format!(
                "node {node} applies entry {} out of order",
                row.index
            ));
        }
        self.next[node] += 1;
        let at = row.index.0 as usize - 1;
        if at != self.entries.len() {
            return self.is_known(node, row, body).map(|()| false);
        }
        self.entries.push(Applied::new(row, body));
        Ok(true)
    }

    /// Checks that an entry written to a node's index matches the one applied earlier.
    pub(crate) fn is_known(&self, node: usize, row: &Row, body: &[u8]) -> Result<(), Violation> {
        let applied = Applied::new(row, body);
        let known = self.entries.get(row.index.0 as usize - 1);
        if known == Some(&applied) {
            return Ok(());
        }
        let node = number(node);
        wrong(format!(
            "entry {} on node {node}: {applied:?}, elsewhere {known:?}",
            row.index
        ))
    }

    /// Returns the checksum of an applied entry.
    pub fn crc(&self, index: Index) -> u32 {
        self.entries[index.0 as usize - 1].crc
    }

    /// Returns the term of an applied entry.
    pub(crate) fn term(&self, index: Index) -> Option<u64> {
        let at = (index.0 as usize).checked_sub(1)?;
        self.entries.get(at).map(|entry| entry.term)
    }

    /// Returns the entry that a node applies next.
    pub fn next(&self, node: usize) -> Index {
        Index(self.next[node])
    }

    /// Returns the last entry applied by any node, and its term.
    pub fn last(&self) -> Option<(Index, u64)> {
        let entry = self.entries.last()?;
        Some((Index(self.entries.len() as u64), entry.term))
    }
}

impl Applied {
    fn new(row: &Row, body: &[u8]) -> Applied {
        Applied {
            term: row.term.0,
            crc: crc32c(body),
            void: matches!(&row.content, Content::Chunk(chunk) if chunk.void),
        }
    }
}

fn wrong<T>(text: String) -> Result<T, Violation> {
    Err(Violation::new("state_machine_safety", text))
}
