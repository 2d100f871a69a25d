//! Promise 5, for nodes: checks that what is purged is determined by the log and consists of whole
//! binlog files, and a node is never missing anything else.

use std::collections::BTreeSet;

use kingbus_api::status::Status;
use kingbus_base::types::{Index, SegmentId};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::base::Base;
use kingbus_log::state::index::Row;

use crate::engine::PerNode;
use crate::oracles::{OneHistory, StateMachineSafety, Violation};

/// The purge history of the cluster.
#[derive(Debug)]
pub struct Purges {
    /// Each purge entry with the first entry that it retained, both ascending.
    points: Vec<(Index, Index)>,
    nodes: PerNode<Node>,
}

#[derive(Clone, Debug)]
struct Node {
    /// The first entry of its log.
    first: Index,
    /// First entries of the snapshots that it restored.
    restored: BTreeSet<Index>,
}

impl Purges {
    pub(crate) fn new() -> Purges {
        let node = || Node {
            first: Index(1),
            restored: BTreeSet::new(),
        };
        Purges {
            points: Vec::new(),
            nodes: PerNode::new(node),
        }
    }

    /// Returns the first entry of a node's log.
    pub fn first(&self, node: usize) -> Index {
        self.nodes[node].first
    }

    /// Checks that the base of an applied purge entry matches the log.
    pub(crate) fn applied(
        &mut self,
        node: usize,
        entry: Index,
        base: &Base,
        known: (&StateMachineSafety, &OneHistory),
    ) -> Result<(), Violation> {
        is_right(base, known)?;
        let first = base.first();
        let last = self.points.last().copied().unwrap_or_default();
        if entry > last.0 && first > last.1 {
            self.points.push((entry, first));
        }
        let known = &mut self.nodes[node].first;
        *known = first.max(*known);
        Ok(())
    }

    /// Checks a snapshot that replaces a node's log.
    pub(crate) fn restored(
        &mut self,
        node: usize,
        base: &Base,
        known: (&StateMachineSafety, &OneHistory),
    ) -> Result<(), Violation> {
        is_right(base, known)?;
        self.nodes[node].first = base.first();
        self.nodes[node].restored.insert(base.first());
        Ok(())
    }

    /// Checks a node's recovered state.
    pub(crate) fn recovered(&mut self, node: usize, applied: &Applied) -> Result<(), Violation> {
        self.first_is_right(node, applied.index, applied.first())?;
        self.nodes[node].first = applied.first();
        Ok(())
    }

    /// Checks the first entry and the purged set in a node's status.
    pub(crate) fn status(
        &self,
        node: usize,
        status: &Status,
        history: &OneHistory,
    ) -> Result<(), Violation> {
        self.first_is_right(node, Index(status.applied), Index(status.first))?;
        let mut due = history.executed_before(Index(status.first));
        due.union(&history.skipped_before(Index(status.applied + 1)));
        if status.first > 1 && status.purged != due {
            return wrong(format!(
                "node {} reports {} as purged, but the set before entry {} is {due}",
                node + 1,
                status.purged,
                status.first
            ));
        }
        Ok(())
    }

    /// Checks that a node's log starts at its last applied purge, or at a snapshot that it
    /// restored.
    fn first_is_right(&self, node: usize, applied: Index, first: Index) -> Result<(), Violation> {
        let upto = self.points.partition_point(|(entry, _)| *entry <= applied);
        let due = upto.checked_sub(1).map_or(Index(1), |at| self.points[at].1);
        if first == due || first > due && self.nodes[node].restored.contains(&first) {
            return Ok(());
        }
        wrong(format!(
            "the log of node {} starts at entry {first} with entry {applied} applied, expected {due}",
            node + 1
        ))
    }

    /// Checks a deletion of index rows before an entry.
    pub fn rows_forgotten(&self, node: usize, before: Index) -> Result<(), Violation> {
        let first = self.nodes[node].first;
        if before <= first {
            return Ok(());
        }
        wrong(format!(
            "node {} drops the entries before {before}, but its log starts at {first}",
            node + 1
        ))
    }

    /// Checks a deletion of the segments before `before`. `named` is the first segment of the log
    /// according to the node's disk.
    pub(crate) fn segments_forgotten(
        &self,
        node: usize,
        before: SegmentId,
        named: SegmentId,
        rows: &[Row],
    ) -> Result<(), Violation> {
        let first = self.nodes[node].first;
        if named < before {
            return wrong(format!(
                "node {} deletes the segments before {before}, but its log on disk starts at {named}",
                node + 1
            ));
        }
        let lost = |row: &&Row| row.index >= first && row.span.segment < before;
        match rows.iter().find(lost) {
            None => Ok(()),
            Some(row) => wrong(format!(
                "node {} deletes segment {} with entry {}, but its log starts at {first}",
                node + 1,
                row.span.segment,
                row.index
            )),
        }
    }
}

/// Checks that a base contains exactly what was executed before its first entry.
fn is_right(
    base: &Base,
    (state, history): (&StateMachineSafety, &OneHistory),
) -> Result<(), Violation> {
    let due = history.executed_before(base.first());
    let is = &base.applied;
    let term = state.term(is.index);
    if is.executed == due && is.purged == due && term == Some(base.term.0) {
        return Ok(());
    }
    wrong(format!(
        "the base at entry {} of term {} has {} (purged {}), the log {due} and term {term:?}",
        is.index, base.term, is.executed, is.purged
    ))
}

fn wrong<T>(text: String) -> Result<T, Violation> {
    Err(Violation::new("purged_is_a_function_of_the_log", text))
}
