//! Tests checks and repairs of a log with corruption anywhere: sealed segments are restored, and
//! the open segment, which has the only durable term and vote, is never written.

use std::collections::BTreeMap;

use bytes::Bytes;
use kingbus_base::checksum::crc32c;
use kingbus_base::types::{Index, SegmentId, Term};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::DiskEffect;
use kingbus_log::error::LogError;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::{BinlogFile, Checkpoint, Content, IndexOp, Row};
use kingbus_log::{
    Checked, Done, HardState, Job, Layout, LogPosition, Recovered, RepairCopy, SegmentStart,
    StableLog, Store, Writer,
};
use proptest::prelude::*;
use raft::eraftpb::Entry;

const LAYOUT: Layout = Layout {
    cluster: Uuid([7; 16]),
    segment_bytes: 1_024,
    long_body_bytes: 1_000,
};
const ENTRIES: u64 = 18;

/// The written bytes of the segments, and their index.
#[derive(Default)]
struct Log {
    files: BTreeMap<SegmentId, Vec<u8>>,
    rows: Vec<Row>,
}

fn body() -> Bytes {
    Command::SetClusterVersion(Version::LAST).encode().into()
}

impl Log {
    /// Builds several segments of entries, each preceded by a hard state.
    fn new() -> (Log, StableLog) {
        let (mut log, mut out) = (Log::default(), Vec::new());
        let mut writer = Writer::new(LAYOUT, 6, &Recovered::default());
        let (hard, term, commit) = (HardState { term: 1, vote: 1 }, Term(1), Index(0));
        for index in (1..=ENTRIES).map(Index) {
            let entries_len = LAYOUT.entry_len_max(body().len());
            while !writer.make_room(entries_len, &mut out) {
                writer.written(writer.last_seq());
            }
            if writer.sealed() {
                let start = SegmentStart {
                    hard,
                    commit,
                    first_index: index,
                    entries_len,
                };
                writer.begin_segment(start, SegmentId(1), None, &mut out);
            }
            let entry = Entry {
                term: 1,
                index: index.0,
                data: body(),
                ..Entry::default()
            };
            let span = writer.append(Some(hard), &[entry], commit, true, &mut out)[0];
            log.rows.push(Row {
                index,
                term,
                span,
                content: Content::Command,
            });
        }
        for effect in out {
            if let DiskEffect::Write {
                segment,
                offset,
                parts,
                ..
            } = effect
            {
                log.write((segment, offset), &parts).expect("it is memory");
            }
        }
        writer.written(writer.last_seq());
        let settled = StableLog {
            cluster: LAYOUT.cluster,
            disk: writer.disk().expect("it has written"),
            first: Index(1),
            first_segment: Some(SegmentId(1)),
            applied: Index(ENTRIES),
            end: (writer.segment(), log.files[&writer.segment()].len() as u64),
            open: writer.segment(),
        };
        (log, settled)
    }

    fn checked(&mut self, job: Job, settled: &StableLog) -> Checked {
        match job.carry_out(settled, self) {
            Done::Checked(checked) => *checked,
            other => panic!("{other:?}"),
        }
    }
}

impl Store for Log {
    fn segments(&mut self) -> Result<Vec<SegmentId>, LogError> {
        Ok(self.files.keys().copied().collect())
    }

    fn read(&mut self, (segment, offset): LogPosition, len: usize) -> Result<Bytes, LogError> {
        let rest = self.files[&segment].iter().skip(offset as usize);
        Ok(rest.take(len).copied().collect())
    }

    fn write(&mut self, (segment, offset): LogPosition, parts: &[Bytes]) -> Result<(), LogError> {
        let (file, bytes) = (self.files.entry(segment).or_default(), parts.concat());
        let (from, to) = (offset as usize, offset as usize + bytes.len());
        file.resize(file.len().max(to), 0);
        file[from..to].copy_from_slice(&bytes);
        Ok(())
    }

    fn rows(&mut self, from: Index, to: Index) -> Result<Vec<Row>, LogError> {
        let rows = self
            .rows
            .iter()
            .filter(|row| (from..to).contains(&row.index));
        Ok(rows.cloned().collect())
    }

    fn checkpoint(&mut self, _: Index) -> Result<Option<Checkpoint>, LogError> {
        Ok(None)
    }

    fn file(&mut self, _: Index) -> Result<Option<BinlogFile>, LogError> {
        Ok(None)
    }

    fn clear_index(&mut self) -> Result<(), LogError> {
        unreachable!("the index is sound")
    }

    fn put(&mut self, _: Vec<IndexOp>) -> Result<(), LogError> {
        unreachable!("the index is sound")
    }

    fn resume_index(&mut self) {}

    fn keep_notes(&mut self, _: &[u8]) {}
}

proptest! {
    #[test]
    fn patch_repairs_sealed_segments_and_skips_the_open_one(
        flips in prop::collection::vec(any::<(prop::sample::Index, prop::sample::Index)>(), 1..4),
    ) {
        let (mut log, settled) = Log::new();
        let (first, last) = (Index(1), Index(ENTRIES + 1));
        prop_assert!(settled.open > SegmentId(2));
        prop_assert_eq!(log.checked(Job::Check(first, last), &settled).flaws, []);
        for (segment, byte) in flips {
            let segment = SegmentId(1 + segment.index(log.files.len()) as u64);
            *byte.get_mut(log.files.get_mut(&segment).expect("a segment")) ^= 0x10;
        }
        let open = log.files[&settled.open].clone();
        let repair_copy = |row: &Row| RepairCopy {
            index: row.index,
            term: row.term,
            crc: crc32c(&body()),
            body: body(),
        };
        let repair_copies = log.rows.iter().map(repair_copy).collect();
        let left = log.checked(Job::Patch(first, last, repair_copies), &settled).flaws;
        prop_assert!(left.iter().all(|corrupt_range| corrupt_range.reaches == settled.open), "{:?}", left);
        prop_assert!(log.files[&settled.open] == open);
    }
}
