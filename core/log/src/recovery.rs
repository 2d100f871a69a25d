//! Recovers a node's state from its segments at startup, as a pure fold over the records.

use std::collections::VecDeque;

use bytes::Bytes;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{DiskId, Index, SegmentId, Span, Term};
use kingbus_base::version::{Unreadable, Version};
use kingbus_binlog::gtid::Uuid;
use raft_proto::eraftpb::{Entry, EntryType};
use serde::{Deserialize, Serialize};

use super::bookmark;
use super::job::record_start;
use super::log_start::LogStart;
use super::record::{
    Kind, PATCHED, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN, SegmentHeader,
};
use super::scan::{Corruption, Read, Tail, scan};
use super::writer::{End, HardState};
use crate::error::LogError;
use crate::state::applied::Applied;
use crate::state::apply::{CheckpointContext, count};
use crate::state::index::{Checkpoint, IndexOp, Row};
use crate::state::meta::{Change, Meta};

/// Maximum segments that startup reads only to catch up the index. A larger backlog is left to the
/// running node.
const BEHIND_MAX: u64 = 1;

/// Reads the segments in ascending order, from the index's last checkpoint or from the start.
#[derive(Debug)]
pub struct Recovery {
    cluster: Uuid,
    from: SegmentId,
    /// Offset of an entry in that segment; the checkpoint covers all entries before it. 0 without a
    /// checkpoint.
    resumes: u64,
    /// Corruption before that entry, which was skipped.
    passed: Option<Corruption>,
    makes_index: bool,
    fold: Fold,
    discard: Vec<SegmentId>,
}

/// The fold over records.
#[derive(Debug)]
struct Fold {
    state: Recovered,
    /// Whether an entry that continues the state has been read. Until then, unconnected entries may
    /// appear: their predecessors were overwritten, and are in an unread segment or under a
    /// repair's padding.
    attached: bool,
    /// Whether a hard state has been read, with no corruption skipped since.
    has_vote: bool,
    /// Whether a log start record has been read.
    has_beginning: bool,
    /// Bytes of log between two checkpoints of the index.
    checkpoint_bytes: u64,
    /// The highest supported version.
    supported_version: Version,
}

/// The state that a node starts with.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Recovered {
    /// State after the last entry known to be committed.
    pub applied: Applied,
    /// The entries after it, ascending.
    pub metas: VecDeque<Meta>,
    /// First index of each term in the log, ascending.
    pub terms: Vec<(Index, Term)>,
    /// Term and vote.
    pub hard: HardState,
    /// Commit index, as far as known.
    pub commit: Index,
    /// Where writing continues.
    pub end: End,
    /// The log's first entry, according to its newest segment. Nothing before it is needed.
    pub begins: Index,
    /// The first segment of the log.
    pub first_segment: SegmentId,
    /// The disk ID in the log's segments; None if there is no log.
    pub disk: Option<DiskId>,
    /// Segments to delete: those before the first, and one whose header was never written.
    pub discard: Vec<SegmentId>,
    /// The position of corruption that was skipped.
    pub passed: Option<(SegmentId, u64)>,
    /// The index is missing the entries from this segment onward. It accepts no writes or read
    /// requests until the node's jobs have completed it.
    pub unindexed: Option<SegmentId>,
    /// The node's notes on corruption and scrub progress; filled in by the shell.
    pub notes: Bytes,
}

impl Recovery {
    /// Resumes from the index's last checkpoint. If there is none, or the entries after it are
    /// gone, the index is rebuilt from the start of the log.
    pub fn new(
        cluster: Uuid,
        checkpoint_bytes: u64,
        beginning: Option<LogStart>,
        checkpoint: Option<Checkpoint>,
        supported_version: Version,
    ) -> Recovery {
        let mut state = Recovered::default();
        let (first, base) = beginning.map_or((SegmentId(0), None), |b| (b.first, b.base));
        state.first_segment = first;
        state.begins = base.as_ref().map_or(Index(1), |base| base.first());
        let base_index = base.as_ref().map_or(Index(0), |base| base.applied.index);
        let usable = |c: &Checkpoint| c.segment >= first && c.applied.index >= base_index;
        let mut from = first;
        let checkpoint = checkpoint.filter(usable);
        let makes_index = checkpoint.is_none();
        let resumes = checkpoint
            .as_ref()
            .map_or(0, |c| c.offset.saturating_sub(RECORD_HEADER_LEN));
        if let Some(checkpoint) = checkpoint {
            from = checkpoint.segment;
            begin(&mut state, checkpoint);
        } else if let Some(base) = base {
            state.commit = base.applied.index;
            state.terms = vec![(base.applied.index, base.term)];
            state.applied = base.state();
        }
        Recovery {
            cluster,
            from,
            makes_index,
            resumes,
            passed: None,
            fold: Fold {
                state,
                attached: false,
                has_vote: false,
                has_beginning: false,
                checkpoint_bytes,
                supported_version,
            },
            discard: Vec::new(),
        }
    }

    /// Resumes from a bookmark instead, if the index is missing or lags far behind it. If this
    /// returns true, nothing that is read may be written to the index.
    pub fn skip_to(
        &mut self,
        bookmark: &[u8],
        read: &mut dyn FnMut(SegmentId, u64, usize) -> Result<Bytes, LogError>,
    ) -> bool {
        let (from, state) = (self.from.max(SegmentId(1)), &mut self.fold.state);
        let Some(checkpoint) = bookmark::checkpoint(bookmark, read)
            .filter(|checkpoint| checkpoint.segment.0 > from.0 + BEHIND_MAX)
        else {
            return false;
        };
        state.unindexed = Some(from);
        (self.from, self.makes_index) = (checkpoint.segment, false);
        self.resumes = checkpoint.offset - RECORD_HEADER_LEN;
        begin(state, checkpoint);
        true
    }

    /// Returns the first segment to read; 0 or 1 means the first that exists.
    pub fn from_segment(&self) -> SegmentId {
        self.from
    }

    /// Whether the index is being rebuilt.
    pub fn makes_index(&self) -> bool {
        self.makes_index
    }

    /// Whether this segment must be read. One before the start of the log is marked for deletion.
    pub fn wants(&mut self, id: SegmentId) -> bool {
        if id < self.fold.state.first_segment {
            self.discard.push(id);
        }
        id >= self.from
    }

    /// Reads one segment of `len` bytes; `last` marks the final one. Passes the missing index
    /// operations to `index`, in order.
    pub fn segment(
        &mut self,
        id: SegmentId,
        len: u64,
        last: bool,
        read: &mut Read<'_>,
        index: &mut dyn FnMut(Vec<IndexOp>),
    ) -> Result<(), Corruption> {
        let mut walk = |fold: &mut Fold, from| {
            scan(
                self.cluster,
                (id, from),
                last,
                read,
                &mut |header, offset, body| fold.record(header, offset, body, index),
            )
        };
        let (tail, has_head) = match walk(&mut self.fold, 0) {
            // The checkpoint covers the entries. `finish` checks that later records supply the hard
            // state and the log start.
            Err(corruption)
                if !corruption.later && id == self.from && corruption.offset < self.resumes =>
            {
                let has_head = corruption.offset > 0;
                self.passed = Some(corruption);
                self.fold.has_vote = injected(Bug::CorruptVotePassed);
                (walk(&mut self.fold, self.resumes)?, has_head)
            }
            tail => (tail?, true),
        };
        if tail != Tail::Nothing && has_head {
            let (segment, offset) = (id, 0);
            let header = read(offset, SEGMENT_HEADER_LEN as usize);
            let header = header.map_err(|error| Unreadable::from(error.to_string()));
            let header = header.and_then(|bytes| SegmentHeader::parse(&bytes));
            let header = header.map_err(|what| Corruption {
                segment,
                offset,
                what: what.to_string(),
                later: what.is_later(),
            })?;
            self.fold.state.disk = Some(header.disk);
        }
        match tail {
            Tail::Nothing => self.discard.push(id),
            Tail::Open(offset, crc) if last => {
                self.fold.state.end = End {
                    segment: id,
                    offset,
                    len,
                    crc,
                    sealed: false,
                };
            }
            Tail::Open(offset, _) => {
                let what = "the segment is not sealed".to_owned();
                return Err(Corruption {
                    segment: id,
                    offset,
                    what,
                    later: false,
                });
            }
            Tail::Sealed(offset) => {
                self.fold.state.end = End {
                    crc: 0,
                    segment: id,
                    offset,
                    len,
                    sealed: !injected(Bug::WrittenBehindSeal),
                };
            }
        }
        Ok(())
    }

    /// Returns the last entry read so far.
    pub(super) fn last(&self) -> Index {
        let state = &self.fold.state;
        Index(state.applied.index.0 + state.metas.len() as u64)
    }

    /// Whether the last segment read is intact up to this offset, or up to its seal.
    pub(super) fn reaches(&self, (segment, offset): (SegmentId, u64)) -> bool {
        let end = &self.fold.state.end;
        end.segment == segment && (end.sealed || end.offset >= offset)
    }

    /// Applies the log up to this committed entry. Returns whether it was read that far.
    pub(super) fn commit(&mut self, last: Index, index: &mut dyn FnMut(Vec<IndexOp>)) -> bool {
        self.fold.apply(last, index);
        self.fold.state.applied.index >= last
    }

    /// Returns the recovered state. `last_row` is the last row of the index. Entries are durable
    /// before they are applied, so a log that ends earlier has lost its tail.
    pub fn finish(mut self, last_row: Option<&Row>) -> Result<Recovered, Corruption> {
        let last = self.last();
        if let Some(corruption) = self.passed {
            if !self.fold.has_vote || !self.fold.has_beginning {
                return Err(corruption);
            }
            self.fold.state.passed = Some((corruption.segment, corruption.offset));
        }
        let state = &self.fold.state;
        // A checkpoint includes its entry even if the record is gone.
        let end = (state.end.segment, state.end.offset);
        let is_gone = |row: &&Row| record_start(row.span) >= end;
        if let Some(row) = last_row.filter(|row| row.index > last || is_gone(row)) {
            let what = format!(
                "the index has entry {}, but the Raft log ends before it",
                row.index
            );
            return Err(Corruption {
                segment: row.span.segment,
                offset: row.span.offset,
                what,
                later: false,
            });
        }
        // The ID of a discarded segment is never reused.
        let discarded = self.discard.iter().max().copied().unwrap_or_default();
        if discarded > self.fold.state.end.segment {
            self.fold.state.end = End {
                segment: discarded,
                offset: 0,
                len: 0,
                crc: 0,
                sealed: true,
            };
        }
        self.fold.state.discard = self.discard;
        Ok(self.fold.state)
    }
}

/// Initializes the state from a checkpoint. Term and vote do not come from it: a checkpoint may
/// survive when the log loses its non-durable tail, and may itself be lost later. The first segment
/// read starts with them.
fn begin(state: &mut Recovered, checkpoint: Checkpoint) {
    state.commit = checkpoint.applied.index;
    state.applied = checkpoint.applied;
    state.terms = checkpoint.terms;
    state
        .terms
        .retain(|(first, _)| *first <= state.applied.index);
}

impl Fold {
    fn record(
        &mut self,
        header: &RecordHeader,
        offset: u64,
        body: Bytes,
        index: &mut dyn FnMut(Vec<IndexOp>),
    ) -> Result<(), Unreadable> {
        let state = &mut self.state;
        match header.kind {
            Kind::HardState => {
                self.has_vote = true;
                if (header.term.0, header.index.0) != (0, 0) && header.term.0 >= state.hard.term {
                    state.hard = HardState {
                        term: header.term.0,
                        vote: header.index.0,
                    };
                    if injected(Bug::VoteForgottenAtStart) {
                        state.hard.vote = 0;
                    }
                }
            }
            Kind::LogStart => {
                LogStart::decode(&body, self.supported_version)?;
                self.has_beginning = true;
            }
            Kind::Entry => {
                if self.follows(header) {
                    entry(
                        &mut self.state,
                        header,
                        offset,
                        body,
                        self.supported_version,
                    )?;
                }
            }
            Kind::Seal | Kind::Padding => {
                self.attached &= header.entry_type != PATCHED;
            }
        }
        let commit = match injected(Bug::UncommittedAppliedAtStart) {
            true => Index(u64::MAX),
            false => header.commit,
        };
        self.apply(commit, index);
        Ok(())
    }

    /// Whether to process an entry. One that does not connect to the state is harmless if nothing
    /// after the state was committed yet: its predecessors were overwritten.
    fn follows(&mut self, header: &RecordHeader) -> bool {
        let next = Index(self.state.applied.index.next().0 + self.state.metas.len() as u64);
        self.attached |= header.index <= next;
        self.attached || header.commit >= next
    }

    /// Applies the committed entries that have been read.
    fn apply(&mut self, commit: Index, index: &mut dyn FnMut(Vec<IndexOp>)) {
        let state = &mut self.state;
        let last = Index(state.applied.index.0 + state.metas.len() as u64);
        state.commit = state.commit.max(commit.min(last));
        while state.applied.index < state.commit {
            let mut meta = state
                .metas
                .pop_front()
                .expect("commit is at most the last index");
            let place = CheckpointContext {
                terms: &state.terms,
                checkpoint_bytes: self.checkpoint_bytes,
            };
            let ops = count(&mut state.applied, &mut meta, place);
            if !injected(Bug::IndexNotRefilled) {
                index(ops);
            }
        }
    }
}

fn entry(
    state: &mut Recovered,
    header: &RecordHeader,
    offset: u64,
    body: Bytes,
    supported_version: Version,
) -> Result<(), Unreadable> {
    let first = state.applied.index.next();
    let after_last = Index(first.0 + state.metas.len() as u64);
    if header.index > after_last {
        return Err(format!("found entry {}, expected {after_last}", header.index).into());
    }
    // A later record with the same index replaces that entry and all after it, even if the
    // checkpoint already covers the record's entry.
    state
        .metas
        .truncate(header.index.0.saturating_sub(first.0) as usize);
    state
        .terms
        .retain(|(begin, _)| *begin < header.index.max(first));
    if header.index < first {
        return Ok(());
    }
    if state
        .terms
        .last()
        .is_none_or(|(_, term)| *term < header.term)
    {
        state.terms.push((header.index, header.term));
    }
    let span = Span {
        segment: header.segment,
        offset,
        len: header.len,
    };
    let entry_type = match header.entry_type {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        2 => EntryType::EntryConfChangeV2,
        other => {
            return Err(Unreadable::Later(format!(
                "unknown Raft entry type {other}"
            )));
        }
    };
    let mut entry = Entry {
        entry_type,
        data: body,
        ..Entry::default()
    };
    (entry.index, entry.term) = (header.index.0, header.term.0);
    let meta = Meta::of(&entry, span, supported_version)?;
    if let (Change::Members(entry), true) = (&meta.change, injected(Bug::MembersTakenWhenRead)) {
        state.applied.members = entry.members.clone();
    }
    state.metas.push_back(meta);
    Ok(())
}
