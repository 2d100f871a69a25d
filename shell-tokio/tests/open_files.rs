//! Tests the index while the process is out of file descriptors. The limit is process-wide, so this
//! test has its own binary.

use std::thread;
use std::time::Duration;

use kingbus_base::types::{Index as LogIndex, SegmentId, Span, Term};
use kingbus_log::state::index::{Content, IndexOp, Row};
use kingbus_store::disk::index::Index;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const SHORTAGE: Duration = Duration::from_millis(100);

/// Starts `work` during a temporary shortage of file descriptors.
fn without_files<T>(work: impl FnOnce() -> T) -> T {
    let before = getrlimit(Resource::Nofile);
    let none = Rlimit {
        current: Some(0),
        ..before
    };
    setrlimit(Resource::Nofile, none).expect("a lower limit");
    thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(SHORTAGE);
            setrlimit(Resource::Nofile, before).expect("the former limit");
        });
        work()
    })
}

#[test]
fn too_many_open_files_delay_the_index_and_do_not_fail_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path().join("index");
    let row = Row {
        index: LogIndex(1),
        term: Term(1),
        span: Span {
            segment: SegmentId(1),
            offset: 100,
            len: 40,
        },
        content: Content::Empty,
    };
    let mut index = without_files(|| Index::open(&directory)).expect("made");
    without_files(|| index.put(&[IndexOp::Row(row.clone())])).expect("put");
    drop(index);
    let index = without_files(|| Index::open(&directory)).expect("opened");
    assert_eq!(without_files(|| index.last_row()), Ok(Some(row)));
    let index = without_files(|| Index::recreate(&directory)).expect("made anew");
    assert_eq!(index.last_row(), Ok(None));
}
