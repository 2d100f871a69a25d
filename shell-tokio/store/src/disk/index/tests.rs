//! Tests the index on real files.

use kingbus_base::types::{SegmentId, Span, Term};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::index::Content;
use proptest::prelude::*;

use super::*;

/// A volume size that a few items fill.
const SMALL: u32 = 2_000;

fn small(directory: &Path) -> Index {
    Index::with_volumes_of(directory, SMALL).expect("opened")
}

fn row(index: u64) -> IndexOp {
    IndexOp::Row(Row {
        index: LogIndex(index),
        term: Term(1),
        span: Span {
            segment: SegmentId(1),
            offset: index * 100,
            len: 40,
        },
        content: Content::Empty,
    })
}

fn file(ordinal: u64, first: u64) -> IndexOp {
    IndexOp::File(BinlogFile {
        ordinal,
        name: format!("binlog.{ordinal:06}"),
        raise: 0,
        first: LogIndex(first),
        span: Span {
            segment: SegmentId(1),
            offset: 120,
            len: 400,
        },
        events_from: 60,
        format_len: 122,
        header_len: 197,
        mark: Default::default(),
        checksum: true,
        log_bytes: first * 100,
    })
}

#[test]
fn rows_and_files_are_found_by_index() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut index = small(directory.path());
    index
        .put(&(1..=600).map(row).collect::<Vec<_>>())
        .expect("put");
    index.put(&[file(1, 3), file(2, 300)]).expect("put");
    let rows = |from, to, max| -> Vec<u64> {
        let rows = index.rows(LogIndex(from), LogIndex(to), max).expect("read");
        rows.iter().map(|row| row.index.0).collect()
    };
    assert_eq!(rows(255, 260, 100), [255, 256, 257, 258, 259]);
    assert_eq!(rows(599, 700, 100), [599, 600]);
    assert_eq!(rows(10, 500, 2), [10, 11]);
    let at = |at| {
        index
            .file(LogIndex(at))
            .expect("read")
            .map(|file| file.ordinal)
    };
    assert_eq!(
        (at(2), at(3), at(299), at(300), at(9999)),
        (None, Some(1), Some(1), Some(2), Some(2))
    );
    assert_eq!(index.checkpoint(LogIndex(9)), Ok(None));
}

fn executed(last: u64) -> GtidSet {
    if last == 0 {
        return GtidSet::new();
    }
    format!("8b8b8b8b-8b8b-8b8b-8b8b-8b8b8b8b8b8b:1-{last}")
        .parse()
        .expect("a GTID set")
}

fn checkpoint(index: u64) -> IndexOp {
    IndexOp::Checkpoint(Box::new(Checkpoint {
        applied: Applied {
            index: LogIndex(index),
            executed: executed(index),
            ..Applied::default()
        },
        segment: SegmentId(1),
        offset: 0,
        terms: Vec::new(),
    }))
}

#[test]
fn last_checkpoint_within_a_set_is_found() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut index = small(directory.path());
    let every_tenth: Vec<IndexOp> = (1..=100).map(|n| checkpoint(10 * n)).collect();
    index.put(&every_tenth).expect("put");
    let found = |last, from, to| {
        let found = index.checkpoint_within(&executed(last), LogIndex(from), LogIndex(to));
        found.expect("read").map(|found| found.applied.index.0)
    };
    assert_eq!(found(555, 1, 1_001), Some(550));
    assert_eq!(found(9_999, 1, 1_001), Some(1_000));
    assert_eq!(found(9_999, 1, 1_000), Some(990));
    assert_eq!(found(9, 1, 1_001), None);
    assert_eq!(found(555, 551, 1_001), None);
    assert_eq!(found(555, 7, 7), None);
}

#[test]
fn what_is_purged_is_gone_from_the_index() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut index = small(directory.path());
    index
        .put(&(1..=600).map(row).collect::<Vec<_>>())
        .expect("put");
    let files = [file(1, 3), file(2, 300), file(3, 301)];
    index.put(&files).expect("put");
    index.put(&[IndexOp::Forget(LogIndex(300))]).expect("put");
    let rows = index.rows(LogIndex(0), LogIndex(601), 1).expect("read");
    assert_eq!(rows[0].index, LogIndex(300));
    let files = |from, max| -> Vec<u64> {
        let files = index.files(LogIndex(from), max).expect("read");
        files.iter().map(|file| file.ordinal).collect()
    };
    assert_eq!(files(0, 9), [2, 3]);
    assert_eq!(files(0, 1), [2]);
    assert_eq!(files(301, 9), [3]);
    assert_eq!(index.file(LogIndex(299)), Ok(None));
}

#[test]
fn index_of_the_first_version_is_rebuilt() {
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join(ROCKSDB_MARKER), "MANIFEST-000005").expect("written");
    let opened = Index::open(directory.path());
    assert!(matches!(opened, Err(IndexError::Unusable(_))), "{opened:?}");
}

#[test]
fn flipped_bit_is_noticed_when_it_is_read() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut index = small(directory.path());
    (1..=200).for_each(|number| index.put(&[row(number)]).expect("put"));
    let first = directory.path().join("00000001.volume");
    let mut bytes = fs::read(&first).expect("read");
    bytes[100] ^= 1;
    fs::write(&first, bytes).expect("written");
    let read = index.rows(LogIndex(1), LogIndex(200), 200);
    assert!(matches!(read, Err(IndexError::Unusable(_))), "{read:?}");
}

/// An operation on the index under test.
#[derive(Clone, Debug)]
enum Step {
    /// Puts this many rows at once, optionally with a file and a checkpoint.
    Put {
        rows: u64,
        file: bool,
        checkpoint: bool,
    },
    /// Purges this percentage of all rows.
    Forget(u64),
    /// Restarts the process.
    Reopen,
    /// Crashes the machine, truncating or zeroing the last `lost` bytes.
    Crash { lost: usize, zeros: bool },
    /// Replays the puts from this one on.
    Again(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let put = (1u64..9, any::<bool>(), any::<bool>());
    prop_oneof![
        12 => put.prop_map(|(rows, file, checkpoint)| Step::Put { rows, file, checkpoint }),
        1 => (0u64..100).prop_map(Step::Forget),
        1 => Just(Step::Reopen),
        1 => (0usize..5_000, any::<bool>()).prop_map(|(lost, zeros)| Step::Crash { lost, zeros }),
        1 => (0usize..50).prop_map(Step::Again),
    ]
}

/// All keys of an index, by kind.
type Keys = [Vec<u64>; KINDS];

fn keys(index: &Index) -> Keys {
    let all = LogIndex(u64::MAX);
    let rows = index.rows(LogIndex(0), all, usize::MAX).expect("read");
    let files = index.files(LogIndex(0), usize::MAX).expect("read");
    let mut checkpoints = Vec::new();
    index
        .each(CHECKPOINTS, (LogIndex(0), all), usize::MAX, &mut |value| {
            checkpoints.push(read(value, Checkpoint::decode)?.applied.index.0);
            Ok(())
        })
        .expect("read");
    let rows = rows.iter().map(|row| row.index.0).collect();
    let files = files.iter().map(|file| file.first.0).collect();
    [rows, files, checkpoints]
}

/// Returns the keys in `puts` that are not purged.
fn wanted(puts: &[Vec<IndexOp>], before: u64) -> Keys {
    let mut keys = Keys::default();
    for op in puts.iter().flatten() {
        match op {
            IndexOp::Row(row) if row.index.0 >= before => keys[ROWS].push(row.index.0),
            IndexOp::File(file) if file.first.0 >= before => keys[FILES].push(file.first.0),
            IndexOp::Checkpoint(one) if one.applied.index.0 + 1 >= before => {
                keys[CHECKPOINTS].push(one.applied.index.0);
            }
            _ => {}
        }
    }
    keys
}

proptest! {
    #[test]
    fn index_has_all_that_was_put_up_to_some_put(steps in prop::collection::vec(step(), 1..120)) {
        let directory = tempfile::tempdir().expect("a directory");
        let mut index = small(directory.path());
        let (mut puts, mut next, mut before) = (Vec::<Vec<IndexOp>>::new(), 1, 1);
        for step in steps {
            match step {
                Step::Put { rows, file: begins, checkpoint: due } => {
                    let mut ops = Vec::new();
                    if begins {
                        ops.extend([checkpoint(next - 1), file(next, next)]);
                    }
                    ops.extend((next..next + rows).map(row));
                    next += rows;
                    if due {
                        ops.push(checkpoint(next - 1));
                    }
                    index.put(&ops).expect("put");
                    puts.push(ops);
                }
                Step::Forget(part) => {
                    before = before.max(next * part / 100).max(1);
                    index.put(&[IndexOp::Forget(LogIndex(before))]).expect("put");
                }
                Step::Reopen => index = small(directory.path()),
                Step::Crash { lost, zeros } => {
                    let last = index.volumes.last().expect("one is open");
                    let path = directory.path().join(format!("{:08}.volume", last.number));
                    let mut bytes = fs::read(&path).expect("read");
                    let left = bytes.len().saturating_sub(lost);
                    let len = if zeros { bytes.len() } else { left };
                    bytes.truncate(left);
                    bytes.resize(len, 0);
                    fs::write(&path, bytes).expect("written");
                    index = small(directory.path());
                    index.put(&[IndexOp::Forget(LogIndex(before))]).expect("put");
                    let has = keys(&index);
                    let upto = (0..=puts.len()).rev().find(|upto| has == wanted(&puts[..*upto], before));
                    prop_assert!(upto.is_some(), "not up to any put: {:?}", has);
                    puts.truncate(upto.unwrap_or(0));
                    next = 1 + puts.iter().flatten().fold(0, |last, op| match op {
                        IndexOp::Row(row) => row.index.0,
                        _ => last,
                    });
                }
                Step::Again(from) => {
                    // Startup does the same from the last checkpoint.
                    let again: Vec<IndexOp> = puts.iter().skip(from).flatten().cloned().collect();
                    let is_twice = |op: &IndexOp| matches!(op, IndexOp::Checkpoint(_));
                    let again: Vec<IndexOp> = again.into_iter().filter(|op| !is_twice(op)).collect();
                    index.put(&again).expect("put");
                }
            }
            index.put(&[IndexOp::Forget(LogIndex(before))]).expect("put");
            prop_assert_eq!(keys(&index), wanted(&puts, before));
        }
        let last = wanted(&puts, before)[CHECKPOINTS].last().copied();
        let found = index.checkpoint(LogIndex(u64::MAX)).expect("read");
        prop_assert_eq!(found.map(|found| found.applied.index.0), last);
    }
}

#[test]
fn corrupt_volume_returns_no_wrong_row() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut index = small(directory.path());
    for at in 1..=60 {
        index.put(&[row(at), file(at, at)]).expect("put");
    }
    let rows = |index: &Index| index.rows(LogIndex(1), LogIndex(61), 100);
    let sound = rows(&index).expect("read");
    let first = volume::list(directory.path()).expect("volumes")[0];
    let path = directory.path().join(format!("{first:08}.volume"));
    let mut bytes = fs::read(&path).expect("a volume");
    let mut errors = 0;
    for at in 0..bytes.len() {
        bytes[at] ^= 0x40;
        fs::write(&path, &bytes).expect("written");
        match (rows(&index), index.file(LogIndex(1))) {
            (Ok(rows), Ok(_)) => assert!(rows.iter().all(|row| sound.contains(row)), "byte {at}"),
            (Err(_), _) | (_, Err(_)) => errors += 1,
        }
        bytes[at] ^= 0x40;
    }
    assert!(errors > 100, "{errors}");
}
