//! Tests that the index is rebuilt a few segments at a time, even when a purge has advanced far
//! beyond it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kingbus_base::types::{Index, SegmentId, Term};
use kingbus_binlog::gtid::Uuid;
use kingbus_log::DiskEffect;
use kingbus_log::error::LogError;
use kingbus_log::state::base::Base;
use kingbus_log::state::index::{BinlogFile, Checkpoint, IndexOp, Row};
use kingbus_log::{
    Done, HardState, Job, Layout, LogPosition, RECORD_HEADER_LEN, Recovered, SegmentStart,
    StableLog, Store, Writer,
};
use raft::eraftpb::Entry;

const LAYOUT: Layout = Layout {
    cluster: Uuid([7; 16]),
    segment_bytes: 4_096,
    long_body_bytes: 1_000,
};

/// Each entry has its own segment.
const ENTRIES: u64 = 60;
const PURGED: u64 = 57;

#[derive(Default)]
struct Log {
    files: BTreeMap<SegmentId, Vec<u8>>,
    /// Segments read during the current step.
    read: BTreeSet<SegmentId>,
    rows: Vec<u64>,
}

/// Builds a log whose last segment records a purge, while the purged files still exist.
fn purged_log() -> (Log, StableLog) {
    let (mut log, mut out) = (Log::default(), Vec::new());
    let mut writer = Writer::new(LAYOUT, 6, &Recovered::default());
    let mut base = Base {
        applied: Default::default(),
        term: Term(1),
    };
    base.applied.index = Index(PURGED);
    for index in 1..=ENTRIES {
        while !writer.end_segment(&mut out) {
            writer.written(writer.last_seq());
        }
        let (hard, commit) = (HardState { term: 1, vote: 1 }, Index(index - 1));
        let start = SegmentStart {
            hard,
            commit,
            first_index: Index(index),
            entries_len: 100,
        };
        writer.begin_segment(
            start,
            SegmentId(1),
            (index == ENTRIES).then(|| base.clone()),
            &mut out,
        );
        let entry = Entry {
            term: 1,
            index,
            ..Entry::default()
        };
        writer.append(None, &[entry], commit, true, &mut out);
    }
    writer.written(writer.last_seq());
    for effect in out {
        if let DiskEffect::Write { segment, parts, .. } = effect {
            log.files.entry(segment).or_default().extend(parts.concat());
        }
    }
    let settled = StableLog {
        cluster: LAYOUT.cluster,
        disk: writer.disk().expect("it has written"),
        first: base.first(),
        first_segment: None,
        applied: Index(ENTRIES),
        end: writer.durable(),
        open: writer.segment(),
    };
    (log, settled)
}

impl Store for Log {
    fn segments(&mut self) -> Result<Vec<SegmentId>, LogError> {
        Ok(self.files.keys().copied().collect())
    }

    fn read(&mut self, (segment, offset): LogPosition, len: usize) -> Result<Bytes, LogError> {
        self.read.insert(segment);
        let rest = self.files[&segment].iter().skip(offset as usize);
        Ok(rest.take(len).copied().collect())
    }

    fn put(&mut self, ops: Vec<IndexOp>) -> Result<(), LogError> {
        for op in ops {
            if let IndexOp::Row(row) = op {
                self.rows.push(row.index.0);
            }
        }
        Ok(())
    }

    fn checkpoint(&mut self, _: Index) -> Result<Option<Checkpoint>, LogError> {
        Ok(None)
    }

    fn clear_index(&mut self) -> Result<(), LogError> {
        self.rows.clear();
        Ok(())
    }

    fn resume_index(&mut self) {}

    fn write(&mut self, _: LogPosition, _: &[Bytes]) -> Result<(), LogError> {
        unreachable!("a new index changes no segment")
    }

    fn rows(&mut self, _: Index, _: Index) -> Result<Vec<Row>, LogError> {
        unreachable!("it goes on from checkpoints")
    }

    fn file(&mut self, _: Index) -> Result<Option<BinlogFile>, LogError> {
        unreachable!("it goes on from checkpoints")
    }

    fn keep_notes(&mut self, _: &[u8]) {
        unreachable!("that is another chore")
    }
}

#[test]
fn purged_segments_are_read_once() {
    let (mut log, settled) = purged_log();
    let mut read = None;
    for _ in 0..ENTRIES {
        let job = Job::Reindex {
            read,
            durable: settled.end,
            checkpoint_bytes: 1 << 20,
        };
        match job.carry_out(&settled, &mut log) {
            Done::Reindexed(more) => read = more,
            other => panic!("{other:?}"),
        }
        // At most five segments for this step, plus the newest one to find the log's start.
        let segments = std::mem::take(&mut log.read);
        assert!(segments.len() <= 6, "{segments:?}");
        if read.is_none() {
            break;
        }
    }
    assert_eq!((read, log.rows), (None, (PURGED + 1..=ENTRIES).collect()));
}

/// Reindexes a log whose last entry was overwritten by a new leader and applied, with the last
/// `lost` bytes of that write missing.
fn index_of_a_replaced_entry(lost: usize) -> Done {
    let (mut log, mut out) = (Log::default(), Vec::new());
    let mut writer = Writer::new(LAYOUT, 6, &Recovered::default());
    let start = SegmentStart {
        hard: HardState { term: 2, vote: 1 },
        commit: Index(0),
        first_index: Index(1),
        entries_len: 100,
    };
    writer.begin_segment(start, SegmentId(1), None, &mut out);
    for term in [1, 2] {
        let entry = Entry {
            term,
            index: 1,
            ..Entry::default()
        };
        writer.append(None, &[entry], Index(0), true, &mut out);
        writer.written(writer.last_seq());
    }
    let mut bytes = Vec::new();
    for effect in out {
        if let DiskEffect::Write { parts, .. } = effect {
            bytes.extend(parts.concat());
        }
    }
    let kept = bytes.len() - lost;
    bytes[kept..].fill(0);
    log.files.insert(writer.segment(), bytes);
    let settled = StableLog {
        cluster: LAYOUT.cluster,
        disk: writer.disk().expect("it has written"),
        first: Index(1),
        first_segment: None,
        applied: Index(1),
        end: writer.durable(),
        open: writer.segment(),
    };
    let job = Job::Reindex {
        read: None,
        durable: settled.end,
        checkpoint_bytes: 1 << 20,
    };
    job.carry_out(&settled, &mut log)
}

#[test]
fn a_lost_write_does_not_bring_back_the_entry_that_it_replaced() {
    let done = index_of_a_replaced_entry(0);
    assert!(matches!(done, Done::Reindexed(None)), "{done:?}");
    for lost in [RECORD_HEADER_LEN / 2, RECORD_HEADER_LEN] {
        let done = index_of_a_replaced_entry(lost as usize);
        assert!(matches!(done, Done::Stuck(..)), "{lost}: {done:?}");
    }
}
