//! Implements Raft's storage interface. It holds the terms of all entries and the metadata of
//! recent ones, with spans instead of payloads. Older entries are fetched from the index; see
//! [`RaftLog::take_wanted`].

use std::cell::RefCell;
use std::collections::VecDeque;

use kingbus_base::types::{Index, Term};
use kingbus_log::state::index::{Content, Row};
use kingbus_log::state::meta::Meta;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, StorageError};
use serde::Serialize;

use super::envelope::{MESSAGE_ENTRIES_MAX, set_entry_span};
use super::fingerprint;

/// Maximum number of entries in one fetch from the index.
pub(crate) const FETCH_ROWS_MAX: usize = 256;

/// Maximum payload bytes in one append message, unless a single entry is larger.
pub(crate) const MESSAGE_BYTES_MAX: u64 = 1 << 20;

/// The log without payloads.
#[derive(Serialize)]
pub(crate) struct RaftLog {
    #[serde(serialize_with = "fingerprint::message")]
    hard: HardState,
    #[serde(serialize_with = "fingerprint::message")]
    conf: ConfState,
    /// First index of each term, ascending.
    terms: Vec<(Index, Term)>,
    /// Metadata of the entries `first..first + metas.len()`.
    metas: VecDeque<Meta>,
    first: Index,
    /// The snapshot that the log starts from, built from the applied state. `None` if nothing has
    /// been purged.
    #[serde(skip)]
    base: Option<Snapshot>,
    /// Fetches that Raft has requested.
    wanted: RefCell<Vec<Wanted>>,
    /// Fetched rows, made available to the next call of `entries`.
    fetched: Vec<Row>,
}

/// A request for older entries that Raft wants to send.
#[derive(Serialize)]
pub(crate) struct Wanted {
    /// First index.
    pub from: Index,
    /// One past the last.
    pub to: Index,
    pub context: FetchContext,
}

/// Tells Raft what the entries were fetched for.
#[derive(Serialize)]
pub(crate) struct FetchContext(
    #[serde(serialize_with = "fingerprint::context")] pub(super) GetEntriesContext,
);

impl RaftLog {
    /// Creates a log that starts from `base`, with `metas` as the entries after `applied`.
    pub(super) fn new(
        hard: HardState,
        conf: ConfState,
        terms: Vec<(Index, Term)>,
        applied: Index,
        metas: VecDeque<Meta>,
        base: Option<Snapshot>,
    ) -> RaftLog {
        RaftLog {
            hard,
            conf,
            terms,
            metas,
            first: applied.next(),
            base,
            wanted: RefCell::default(),
            fetched: Vec::new(),
        }
    }

    /// Returns the last index.
    pub(crate) fn last(&self) -> Index {
        Index(self.first.0 + self.metas.len() as u64 - 1)
    }

    /// Returns the first index whose metadata is in memory.
    pub(crate) fn first_in_memory(&self) -> Index {
        self.first
    }

    /// Returns the first index of each term, in ascending order.
    pub(crate) fn terms(&self) -> &[(Index, Term)] {
        &self.terms
    }

    /// Appends an entry, replacing any entries at and after its index.
    pub(super) fn append(&mut self, meta: Meta) {
        let index = meta.row.index;
        assert!(
            self.first <= index && index <= self.last().next(),
            "the log has no gap"
        );
        self.metas.truncate((index.0 - self.first.0) as usize);
        while self.terms.last().is_some_and(|(first, _)| *first >= index) {
            self.terms.pop();
        }
        if self
            .terms
            .last()
            .is_none_or(|(_, term)| *term < meta.row.term)
        {
            self.terms.push((index, meta.row.term));
        }
        self.metas.push_back(meta);
    }

    /// Returns an entry's metadata if it is in memory.
    pub(crate) fn meta(&self, index: Index) -> Option<&Meta> {
        let at = index.0.checked_sub(self.first.0)?;
        self.metas.get(at as usize)
    }

    /// Returns the total body size of the last `entries` entries, counting only those in memory.
    pub(crate) fn recent_bytes(&self, entries: u64) -> u64 {
        let recent = self.metas.iter().rev().take(entries as usize);
        recent.map(|meta| u64::from(meta.row.span.len)).sum()
    }

    /// Returns the metadata of the entry being applied, so that its row can be marked void,
    /// together with the terms.
    pub(super) fn being_applied(&mut self, index: Index) -> (&mut Meta, &[(Index, Term)]) {
        let at = (index.0 - self.first.0) as usize;
        (&mut self.metas[at], &self.terms)
    }

    /// Evicts the metadata of all but the newest `keep` applied entries.
    pub(super) fn forget(&mut self, applied: Index, keep: usize) {
        let first_kept = (applied.0 + 1).saturating_sub(keep as u64);
        while self.first.0 < first_kept {
            self.metas.pop_front();
            self.first = self.first.next();
        }
    }

    /// Returns the number of fetched rows available to Raft.
    pub(crate) fn fetched(&self) -> usize {
        self.fetched.len()
    }

    /// Makes `base` the start of the log and discards everything before it.
    pub(super) fn compact(&mut self, base: Snapshot) {
        let first = Index(base.get_metadata().index + 1);
        while self.first < first {
            self.metas.pop_front().expect("what is purged was applied");
            self.first = self.first.next();
        }
        let gone = self.terms.partition_point(|(begin, _)| *begin < first);
        self.terms.drain(..gone.saturating_sub(1));
        self.base = Some(base);
    }

    /// Replaces the whole log with `base`.
    pub(super) fn restore(&mut self, base: Snapshot) {
        let at = base.get_metadata();
        self.first = Index(at.index + 1);
        self.terms = vec![(Index(at.index), Term(at.term))];
        self.metas.clear();
        self.base = Some(base);
    }

    /// Returns the size of the snapshot that the log starts from.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.base.as_ref().map_or(0, |base| base.data.len() as u64)
    }

    /// Returns the index of the log's first entry.
    fn begin(&self) -> u64 {
        let base = self.base.as_ref();
        base.map_or(1, |base| base.get_metadata().index + 1)
    }

    /// Returns the fetches that Raft has requested since the last call.
    pub(super) fn take_wanted(&mut self) -> Vec<Wanted> {
        self.wanted.take()
    }

    /// Makes fetched rows available to Raft. An empty list withdraws them.
    pub(super) fn offer(&mut self, rows: Vec<Row>) {
        self.fetched = rows;
    }

    fn fetched_entries(&self, low: u64, high: u64, max: Option<u64>) -> Option<Vec<Entry>> {
        let at = self.fetched.iter().position(|row| row.index.0 == low)?;
        let rows = self.fetched[at..]
            .iter()
            .take_while(|row| row.index.0 < high);
        Some(limited(rows, max))
    }
}

/// Converts rows to entries: always the first, and as many more as fit in `max`. Converts all of
/// them if `max` is `None`.
fn limited<'a>(rows: impl Iterator<Item = &'a Row>, max: Option<u64>) -> Vec<Entry> {
    let entries_max = max.map_or(usize::MAX, |_| MESSAGE_ENTRIES_MAX);
    let max = max.unwrap_or(u64::MAX);
    let mut bytes = 0u64;
    let mut entries = Vec::new();
    for row in rows {
        bytes = bytes.saturating_add(u64::from(row.span.len));
        if (!entries.is_empty() && bytes > max) || entries.len() == entries_max {
            break;
        }
        entries.push(entry_of(row));
    }
    entries
}

fn entry_of(row: &Row) -> Entry {
    let mut entry = Entry {
        index: row.index.0,
        term: row.term.0,
        ..Entry::default()
    };
    match row.content {
        Content::Empty => {}
        Content::Command | Content::Chunk(_) => set_entry_span(&mut entry, row.span),
        Content::Members => {
            entry.set_entry_type(EntryType::EntryConfChangeV2);
            set_entry_span(&mut entry, row.span);
        }
    }
    entry
}

impl raft::Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard.clone(), self.conf.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        assert!(
            high <= self.last().0 + 1,
            "Raft requests only existing entries"
        );
        if low < self.begin() {
            return Err(Error::Store(StorageError::Compacted));
        }
        let max = max_size.into();
        if low >= self.first.0 {
            let from = (low - self.first.0) as usize;
            let to = (high - self.first.0) as usize;
            return Ok(limited(
                self.metas.range(from..to).map(|meta| &meta.row),
                max,
            ));
        }
        if let Some(entries) = self.fetched_entries(low, high, max) {
            return Ok(entries);
        }
        assert!(context.can_async(), "unapplied entries stay in memory");
        let to = Index(high.min(low + FETCH_ROWS_MAX as u64));
        self.wanted.borrow_mut().push(Wanted {
            from: Index(low),
            to,
            context: FetchContext(context),
        });
        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index > self.last().0 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        if index + 1 < self.begin() {
            return Err(Error::Store(StorageError::Compacted));
        }
        let at = self.terms.partition_point(|(first, _)| first.0 <= index);
        Ok(if at == 0 { 0 } else { self.terms[at - 1].1.0 })
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.begin())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().0)
    }

    /// Raft does not restore a snapshot in which the receiver is not a member, so a node that
    /// joined later is added to it as a learner.
    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let none = Error::Store(StorageError::SnapshotTemporarilyUnavailable);
        let mut snapshot = self.base.clone().ok_or(none)?;
        let members = snapshot.mut_metadata().mut_conf_state();
        let mut inside = members.voters.iter().chain(&members.learners);
        if !inside.any(|id| *id == to) && !members.voters_outgoing.contains(&to) {
            members.learners.push(to);
        }
        Ok(snapshot)
    }
}
