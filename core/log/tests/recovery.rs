//! Tests crash recovery of the Raft log. Whichever unsynced writes survive, recovery finds every
//! durable entry and nothing that was not written. Corruption before the tail is reported, never
//! truncated.

use bytes::Bytes;
use kingbus_base::buffers::BLOCK_BYTES;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::{Index, SegmentId, Span, Term};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::state::catalog::{Command, SemiSync, SourceDefinition, Start};
use kingbus_log::state::index::{Checkpoint, IndexOp, Row};
use kingbus_log::{
    Bookmarks, HardState, Layout, RECORD_HEADER_LEN, Recovered, Recovery, SegmentStart, Writer,
    record_len,
};
use proptest::prelude::*;
use raft::eraftpb::Entry;

use crate::memory_disk::{CLUSTER, Disk};

const LAYOUT: Layout = Layout {
    cluster: CLUSTER,
    segment_bytes: 4096,
    long_body_bytes: 1_000,
};

/// The random ID drawn when the log was first opened, which also determined the disk ID.
const OPENING: u32 = 6;

fn entry(term: u64, index: u64, filler: usize) -> Entry {
    let definition = (filler > 0).then(|| SourceDefinition {
        host: String::new(),
        port: 0,
        user: String::new(),
        password: Sealed(vec![0; filler]),
        start: Start::Earliest,
        semi_sync: SemiSync::Off,
        compression: Default::default(),
        encryption: Default::default(),
    });
    let body = Command::SetSource {
        by: index,
        number: term,
        definition,
    }
    .encode();
    Entry {
        term,
        index,
        data: body.into(),
        ..Entry::default()
    }
}

/// A log being written, and the entries that recovery must find.
struct Log {
    writer: Writer,
    disk: Disk,
    hard: HardState,
    written: Vec<(u64, u64)>,
    durable: Vec<(u64, u64)>,
}

impl Log {
    fn new() -> Log {
        Log {
            writer: Writer::new(LAYOUT, OPENING, &Recovered::default()),
            disk: Disk::default(),
            hard: HardState { term: 1, vote: 1 },
            written: Vec::new(),
            durable: Vec::new(),
        }
    }

    /// Writes `count` entries starting at `from`, overwriting any existing ones.
    fn append(&mut self, from: u64, count: u64, filler: usize) {
        let term = self.hard.term;
        let entries: Vec<Entry> = (from..from + count)
            .map(|i| entry(term, i, filler))
            .collect();
        let len = entries
            .iter()
            .map(|e| LAYOUT.entry_len_max(e.data.len()))
            .sum();
        let mut effects = Vec::new();
        while !self.writer.make_room(len, &mut effects) {
            self.disk.take(std::mem::take(&mut effects));
            self.sync();
        }
        if self.writer.sealed() {
            let start = SegmentStart {
                hard: self.hard,
                commit: Index(0),
                first_index: Index(from),
                entries_len: len,
            };
            self.writer
                .begin_segment(start, SegmentId(1), None, &mut effects);
        }
        self.writer
            .append(Some(self.hard), &entries, Index(0), true, &mut effects);
        self.disk.take(effects);
        self.written.truncate(from as usize - 1);
        self.written
            .extend(entries.iter().map(|e| (e.index, e.term)));
    }

    fn sync(&mut self) {
        self.disk.sync();
        self.writer.written(self.writer.last_seq());
        self.durable.clone_from(&self.written);
    }
}

fn found(recovered: &Recovered) -> Vec<(u64, u64)> {
    recovered
        .metas
        .iter()
        .map(|m| (m.row.index.0, m.row.term.0))
        .collect()
}

#[derive(Clone, Debug)]
enum Act {
    Append {
        back: u64,
        count: u64,
        filler: usize,
    },
    Sync,
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let filler = prop_oneof![4 => 0usize..600, 1 => LAYOUT.long_body_bytes..9_000];
    let append = (0u64..3, 1u64..5, filler).prop_map(|(back, count, filler)| Act::Append {
        back,
        count,
        filler,
    });
    proptest::collection::vec(prop_oneof![3 => append, 2 => Just(Act::Sync)], 1..30)
}

fn run(acts: &[Act]) -> Log {
    let mut log = Log::new();
    for act in acts {
        match act {
            Act::Append {
                back,
                count,
                filler,
            } => {
                let back = (*back).min(log.written.len() as u64);
                // Overwriting the tail implies a new term, and the old tail was already durable.
                if back > 0 {
                    log.sync();
                    log.hard = HardState {
                        term: log.hard.term + 1,
                        vote: 2,
                    };
                }
                log.append(log.written.len() as u64 + 1 - back, *count, *filler);
            }
            Act::Sync => log.sync(),
        }
    }
    log
}

proptest! {
    #[test]
    fn long_bodies_begin_at_blocks_and_so_does_what_follows(acts in acts()) {
        let mut log = run(&acts);
        log.sync();
        let metas = log.disk.recover().expect("nothing is wrong").metas;
        let spans: Vec<Span> = metas.iter().map(|meta| meta.row.span).collect();
        let is_long = |span: &Span| span.len as usize >= LAYOUT.long_body_bytes;
        for span in spans.iter().filter(|span| is_long(span)) {
            prop_assert!(span.offset.is_multiple_of(BLOCK_BYTES));
        }
        for two in spans.windows(2).filter(|two| is_long(&two[0])) {
            let end = two[0].offset + u64::from(two[0].len);
            let next = two[1].offset - RECORD_HEADER_LEN;
            let in_other_segment = two[0].segment != two[1].segment;
            prop_assert!(in_other_segment || next >= end.next_multiple_of(BLOCK_BYTES));
        }
    }

    #[test]
    fn a_crash_loses_no_durable_entry(acts in acts(), seed in any::<u64>()) {
        let mut log = run(&acts);
        let mut state = seed | 1;
        log.disk.crash(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 40) & 1 == 1
        });
        let recovered = log.disk.recover().map_err(|d| TestCaseError::fail(d.to_string()))?;
        let found = found(&recovered);
        // Whatever follows the durable entries is a prefix of the later writes. A tail that
        // overwrites durable entries may or may not have reached the disk.
        let common = log.written.iter().zip(&log.durable).take_while(|(a, b)| a == b).count();
        prop_assert!(found.len() >= common);
        prop_assert!(found == log.written[..found.len().min(log.written.len())]
            || found.iter().zip(&log.durable).all(|(a, b)| a == b));
        let replaced = found.len() > common && log.written.get(common) == found.get(common);
        prop_assert!(replaced || found.len() >= log.durable.len());
    }

    #[test]
    fn a_flipped_bit_before_the_tail_is_corruption(acts in acts(), at in any::<u64>(), bit in 0u8..8) {
        let mut log = run(&acts);
        log.sync();
        // A final record in the segment marks the earlier ones as durable.
        let mut durable = SegmentId(0);
        while durable != log.writer.segment() || log.written.len() < 2 {
            durable = log.writer.segment();
            log.append(log.written.len() as u64 + 1, 1, 0);
            log.sync();
        }
        let before = log.disk.recover().expect("nothing is wrong yet");
        prop_assume!(before.metas.len() > 1);
        let end = before.end.offset - record_len(entry(1, 1, 0).data.len()) - record_len(0);
        let file = log.disk.files.get_mut(&durable.0).expect("the last segment");
        let offset = (at % end) as usize;
        file[offset] ^= 1 << bit;
        match log.disk.recover() {
            Err(corruption) => prop_assert_eq!(corruption.segment, durable),
            // Padding between records holds no data and is not covered by a checksum.
            Ok(after) => prop_assert_eq!(found(&after), found(&before)),
        }
    }
}

#[test]
fn a_segment_of_which_only_the_name_exists_is_discarded() {
    let mut log = run(&[
        Act::Append {
            back: 0,
            count: 2,
            filler: 10,
        },
        Act::Sync,
    ]);
    log.disk
        .files
        .insert(2, vec![0; LAYOUT.segment_bytes as usize]);
    let sealed = {
        let mut effects = Vec::new();
        assert!(!log.writer.make_room(LAYOUT.segment_bytes, &mut effects));
        effects
    };
    log.disk.take(sealed);
    log.disk.sync();
    let recovered = log.disk.recover().expect("no damage");
    assert_eq!(recovered.discard, [SegmentId(2)]);
    assert_eq!(found(&recovered), log.written);
    assert!(recovered.end.sealed);
}

#[test]
fn a_log_of_another_cluster_is_refused() {
    let mut log = run(&[
        Act::Append {
            back: 0,
            count: 1,
            filler: 0,
        },
        Act::Append {
            back: 0,
            count: 1,
            filler: 0,
        },
    ]);
    log.sync();
    log.append(3, 1, 0);
    log.sync();
    let file = &log.disk.files[&1];
    let mut read = |offset: u64, len: usize| {
        let from = (offset as usize).min(file.len());
        Ok(Bytes::copy_from_slice(
            &file[from..(from + len).min(file.len())],
        ))
    };
    let mut recovery = Recovery::new(Uuid([8; 16]), 1 << 20, None, None, Version::LAST);
    let len = file.len() as u64;
    let corruption = recovery
        .segment(SegmentId(1), len, true, &mut read, &mut |_| {})
        .unwrap_err();
    assert!(
        corruption.what.contains("belongs to cluster"),
        "{corruption}"
    );
}

/// After a downgrade, records written by a newer binary must not be mistaken for a torn tail.
#[test]
fn data_from_a_newer_binary_is_neither_corrupt_nor_truncated() {
    let append = Act::Append {
        back: 0,
        count: 3,
        filler: 0,
    };
    let log = run(&[append, Act::Sync]);
    let last = log.disk.recover().expect("no damage").metas.pop_back();
    let record = last.expect("three entries").row.span.offset - RECORD_HEADER_LEN;
    // Offsets of the segment's version and of its last record's kind.
    for (header, at) in [(0, 8), (record, 4)] {
        let mut disk = Disk {
            files: log.disk.files.clone(),
            pending: Vec::new(),
        };
        let file = disk.files.get_mut(&1).expect("the segment");
        let header = &mut file[header as usize..][..RECORD_HEADER_LEN as usize];
        header[at] = 9;
        let crc = crc32c::crc32c(&header[..60]);
        header[60..].copy_from_slice(&crc.to_le_bytes());
        let text = match disk.recover() {
            Err(corruption) if corruption.later => corruption.to_string(),
            other => panic!("a later program's, not {other:?}"),
        };
        assert!(
            text.contains("9") && text.contains("Upgrade kingbus"),
            "{text}"
        );
    }
}

/// The disk may keep a later write and lose an earlier one. If the node resumes at the truncation
/// point with a record of the same length, the stale record must not be accepted after it.
#[test]
fn stale_record_after_a_torn_record_does_not_come_back() {
    written_again(HardState { term: 2, vote: 3 });
}

/// The same holds if it resumes with an identical record: a single voter whose term was lost along
/// with the record becomes leader in that term again.
#[test]
fn stale_record_is_not_accepted_after_an_identical_rewrite() {
    written_again(HardState { term: 1, vote: 1 });
}

fn written_again(hard: HardState) {
    let mut log = run(&[
        Act::Append {
            back: 0,
            count: 3,
            filler: 0,
        },
        Act::Sync,
    ]);
    log.append(4, 1, 440);
    log.append(5, 1, 440);
    let kept = log.disk.pending.pop().expect("the second write");
    log.disk.pending.clear();
    log.disk.pending.push(kept);
    log.disk.sync();
    let recovered = log.disk.recover().expect("a torn tail is no damage");
    assert_eq!(found(&recovered), log.durable);
    log.writer = Writer::new(LAYOUT, OPENING + 1, &recovered);
    log.hard = hard;
    log.append(4, 1, 440);
    log.sync();
    let recovered = log.disk.recover().expect("no damage");
    assert_eq!(found(&recovered), [(1, 1), (2, 1), (3, 1), (4, hard.term)]);
    assert_eq!(recovered.hard, log.hard);
}

/// The log's last record can be lost with no later record to prove that it existed. The index
/// detects this.
#[test]
fn a_log_that_ends_before_its_index_is_corrupt() {
    let mut log = run(&[
        Act::Append {
            back: 0,
            count: 3,
            filler: 0,
        },
        Act::Sync,
    ]);
    let last = log.disk.recover().expect("no damage").metas.pop_back();
    let row = last.expect("three entries").row;
    let recover = |log: &Log, checkpoint| log.disk.recover_with(checkpoint, &[], Some(&row));
    assert_eq!(
        found(&recover(&log, None).expect("no damage")),
        [(1, 1), (2, 1), (3, 1)]
    );
    recover(&log, Some(behind(&row))).expect("no damage");
    let from = (row.span.offset - RECORD_HEADER_LEN) as usize;
    log.disk.files.get_mut(&1).expect("the segment")[from..].fill(0);
    // After a clean shutdown there is a checkpoint after the entry, so no entry has to be read.
    for checkpoint in [None, Some(behind(&row))] {
        let corruption = recover(&log, checkpoint).expect_err("its last record is gone");
        assert_eq!(corruption.segment, SegmentId(1));
        assert!(
            corruption.what.contains("the index has entry 3"),
            "{corruption}"
        );
    }
}

/// Returns the checkpoint after an entry, in a log with a single term.
fn behind(row: &Row) -> Checkpoint {
    let mut applied = Recovered::default().applied;
    applied.index = row.index;
    Checkpoint {
        applied,
        segment: row.span.segment,
        offset: row.span.offset,
        terms: vec![(Index(1), row.term)],
    }
}

#[test]
fn a_bookmark_shortens_recovery_only_if_intact_and_from_this_log() {
    let mut log = Log::new();
    for index in 1..=30 {
        log.append(index, 1, 600);
        log.sync();
    }
    let whole = log.disk.recover().expect("no damage");
    let row = |index: usize| whole.metas[index - 1].row.clone();
    let bookmark = |row: Row| {
        let put = [IndexOp::Checkpoint(Box::new(behind(&row)))];
        let mut bookmarks = Bookmarks::default();
        let first = bookmarks.next(&put).expect("the first of its segment");
        assert_eq!(bookmarks.next(&put), None);
        first
    };
    let start = |checkpoint: Option<usize>, bookmark: &[u8]| {
        let checkpoint = checkpoint.map(|index| behind(&row(index)));
        let found = log
            .disk
            .recover_with(checkpoint, bookmark, None)
            .expect("no damage");
        assert_eq!((found.end, found.hard), (whole.end, whole.hard));
        assert_eq!(found.metas.back().map(|last| &last.row), Some(&row(30)));
        (found.applied.index.0, found.unindexed)
    };
    let right = bookmark(row(28));
    assert_eq!(start(None, &right), (28, Some(SegmentId(1))));
    assert_eq!(start(Some(8), &right), (28, Some(row(8).span.segment)));
    assert_eq!(
        start(Some(24), &right),
        (24, None),
        "little is read at once"
    );
    assert_eq!(start(Some(29), &right), (29, None));

    let (index, term, segment) = (Index(20), Term(2), SegmentId(99));
    let span = Span {
        segment,
        ..row(28).span
    };
    let others = [
        Row { index, ..row(28) },
        Row { term, ..row(28) },
        Row { span, ..row(28) },
    ];
    let spoiled = (0..right.len()).flat_map(|at| {
        let mut flipped = right.clone();
        flipped[at] ^= 1;
        [flipped, right[..at].to_vec()]
    });
    for wrong in others.into_iter().map(bookmark).chain(spoiled) {
        assert_eq!(start(None, &wrong), (0, None));
    }
}

#[test]
fn segment_that_was_sealed_before_a_restart_is_trimmed() {
    let mut log = Log::new();
    log.append(1, 1, 0);
    let mut seal = Vec::new();
    log.writer.end_segment(&mut seal);
    log.disk.take(seal);
    log.sync();
    let recovered = log.disk.recover().expect("no corruption");
    log.disk.put(1, recovered.end.offset, &[7]);
    log.writer = Writer::new(LAYOUT, OPENING + 1, &recovered);
    log.append(2, 1, 0);
    log.sync();
    assert_eq!(log.disk.files[&1][recovered.end.offset as usize], 0);
    assert_eq!(
        found(&log.disk.recover().expect("no corruption")),
        log.written
    );
}

#[test]
fn a_segment_truncated_after_its_last_record_is_sealed() {
    let mut log = Log::new();
    log.append(1, 3, 0);
    log.sync();
    let end = log.disk.recover().expect("no damage").end.offset as usize;
    log.disk
        .files
        .get_mut(&1)
        .expect("the segment")
        .truncate(end);
    log.writer = Writer::new(
        LAYOUT,
        OPENING,
        &log.disk.recover().expect("nothing is missing"),
    );
    // A write would extend a real file.
    log.disk
        .files
        .get_mut(&1)
        .expect("the segment")
        .resize(2 * end, 0);
    log.append(4, 1, 0);
    log.sync();
    assert_eq!(found(&log.disk.recover().expect("no damage")), log.written);
}
