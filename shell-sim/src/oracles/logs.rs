//! Reconstructs each node's log from the records that it writes, for the Raft oracles. Keeps two
//! views of each log: as written, and as durable.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kingbus_base::types::{Index, NodeId};
use kingbus_log::Recovered;

use super::record::{Entry, Record, terms_of};
use crate::engine::PerNode;

/// Maps an entry's index and term to the nodes that have it on disk.
pub(super) type Copies = BTreeMap<(u64, u64), Vec<NodeId>>;

/// The logs of all nodes.
#[derive(Debug, Default)]
pub struct Logs {
    nodes: PerNode<Log>,
    /// The terms of the committed entries.
    committed: Vec<u64>,
    /// The number of entries that overwrote others.
    pub overwritten: u64,
    /// The number of those that overwrote an entry that was not yet durable.
    pub overwritten_early: u64,
    /// The number of entries that a node overwrote and later received again.
    pub came_back: u64,
    /// The number of snapshots that a crash interrupted.
    pub interrupted: u64,
}

/// The log of a node.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) written: View,
    pub(super) durable: View,
    /// Writes that are not durable.
    pending: VecDeque<(u64, Vec<Record>)>,
    /// Records that appear to have been lost in crashes. They may still be on disk after the end of
    /// the log, and become valid again if exactly the same preceding bytes are rewritten.
    stale_records: Vec<Record>,
    /// Index and term of overwritten entries.
    replaced: BTreeSet<(u64, u64)>,
    /// Index and term of entries that were durable on a disk that was wiped.
    emptied: BTreeSet<(u64, u64)>,
}

/// A log at one point in time: the terms of entries 1.., and the hard state.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(super) terms: Vec<u64>,
    pub(super) term: u64,
    pub(super) vote: u64,
}

impl View {
    /// Returns the term of an entry, or 0 for index 0.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        match index.checked_sub(1) {
            None => Some(0),
            Some(at) => self.terms.get(at as usize).copied(),
        }
    }

    fn take(&mut self, record: Record, committed: &[u64]) {
        match record {
            Record::Begins { index, .. } => self.terms = committed[..index as usize].to_vec(),
            Record::Entry(Entry { index, term, .. }) => {
                self.terms.truncate(index as usize - 1);
                self.terms.push(term);
            }
            Record::HardState { term, vote } => (self.term, self.vote) = (term, vote),
        }
    }
}

impl Log {
    /// Returns the unsynced records that may appear after a crash, including those lost earlier.
    pub(super) fn unsynced(&self) -> impl Iterator<Item = &Record> {
        let pending = self.pending.iter().flat_map(|(_, records)| records);
        pending.chain(&self.stale_records)
    }

    /// Whether an entry at `index` is written and not durable.
    fn is_pending(&self, index: u64) -> bool {
        let is = |record: &Record| matches!(record, Record::Entry(entry) if entry.index == index);
        self.pending
            .iter()
            .any(|(_, records)| records.iter().any(is))
    }
}

impl Logs {
    /// Records that the next entry is committed.
    pub(super) fn committed(&mut self, term: u64) {
        self.committed.push(term);
    }

    /// Returns the term of a committed entry.
    pub(super) fn committed_term(&self, index: u64) -> Option<u64> {
        let at = (index as usize).checked_sub(1)?;
        self.committed.get(at).copied()
    }

    /// Applies a record to a node's written log.
    pub(super) fn wrote(&mut self, node: usize, record: Record) {
        let log = &mut self.nodes[node];
        if let Record::Entry(Entry { index, term, .. }) = record {
            self.came_back += u64::from(log.replaced.contains(&(index, term)));
            if index <= log.written.terms.len() as u64 {
                self.overwritten += 1;
                self.overwritten_early += u64::from(log.is_pending(index));
                let lost = &log.written.terms[index as usize - 1..];
                log.replaced.extend((index..).zip(lost.iter().copied()));
            }
        }
        log.written.take(record, &self.committed);
    }

    /// Tracks a write that is not yet durable.
    pub(super) fn not_durable(&mut self, node: usize, seq: u64, records: Vec<Record>) {
        self.nodes[node].pending.push_back((seq, records));
    }

    /// Marks a node's writes up to `seq` as durable.
    pub fn synced(&mut self, node: usize, seq: u64) {
        let log = &mut self.nodes[node];
        while let Some((_, records)) = log.pending.pop_front_if(|(first, _)| *first <= seq) {
            records
                .into_iter()
                .for_each(|record| log.durable.take(record, &self.committed));
        }
    }

    /// Records that a node's disk was wiped. Its entries still count as copies: earlier
    /// acknowledgements were valid, and the schedule limits how many disks are lost.
    pub(super) fn wiped(&mut self, node: usize) {
        let old = std::mem::take(&mut self.nodes[node]);
        let log = &mut self.nodes[node];
        log.emptied = old.emptied;
        log.emptied.extend((1..).zip(old.durable.terms));
    }

    /// Converts recovered state to a [`View`].
    pub(super) fn found(&self, recovered: &Recovered) -> View {
        View {
            terms: terms_of(recovered, &self.committed),
            term: recovered.hard.term,
            vote: recovered.hard.vote,
        }
    }

    /// Resets a node's log to what it recovered. Everything else is lost.
    pub(super) fn recovered(&mut self, node: usize, found: View) {
        let log = &mut self.nodes[node];
        let begins = |record: &Record| matches!(record, Record::Begins { .. });
        let mut pending = log.pending.iter().flat_map(|(_, records)| records);
        self.interrupted += u64::from(pending.any(begins));
        log.stale_records
            .extend(log.pending.drain(..).flat_map(|(_, records)| records));
        (log.written, log.durable) = (found.clone(), found);
    }

    pub(super) fn of(&self, node: usize) -> &Log {
        &self.nodes[node]
    }

    /// Whether any other node has written this entry.
    pub(super) fn is_elsewhere(&self, node: usize, entry: Entry) -> bool {
        let others = self.nodes.iter().filter(|(n, _)| *n != node);
        let mut terms = others.map(|(_, log)| log.written.term_at(entry.index));
        terms.any(|term| term == Some(entry.term))
    }

    /// Returns the durable entries that no node has applied, each with the nodes that have it.
    pub(super) fn durable_and_unapplied(&self) -> Copies {
        let first = self.committed.len() as u64 + 1;
        let entries = self.nodes.values().flat_map(|log| {
            let durable = (first..).map_while(|index| Some((index, log.durable.term_at(index)?)));
            durable.chain(log.emptied.range((first, 0)..).copied())
        });
        let copies = |(index, term)| ((index, term), self.durable_copies(Index(index), term));
        entries.map(copies).collect()
    }

    /// Returns the nodes that have an entry on disk.
    pub(super) fn durable_copies(&self, index: Index, term: u64) -> Vec<NodeId> {
        let has = |log: &Log| {
            let now = log.durable.term_at(index.0) == Some(term);
            now || log.emptied.contains(&(index.0, term))
        };
        let nodes = self.nodes.iter();
        nodes
            .filter(|(_, log)| has(log))
            .map(|(node, _)| NodeId(node as u64 + 1))
            .collect()
    }
}
