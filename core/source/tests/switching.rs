//! Tests how binlog files are handled when the store resumes from another source, or from one that
//! has lost data.

use kingbus_base::types::Epoch;
use kingbus_binlog::event::{
    Checksum, FileFingerprint, Header, Rotate, checksum_ok, kind, make_rotate,
};
use kingbus_binlog::gtid::{GtidSet, Tsid, Uuid};
use kingbus_fixtures::binlog::{Binlog, UUID};
use kingbus_source::{Assembler, Failure, History, HistoryMismatch, StoredFile};

use super::assembler::{Sink, drain, store_after};

fn stored(name: &str, raise: u64, of_source: bool) -> Option<StoredFile> {
    Some(StoredFile {
        has_unverified_last: false,
        newest_existing: None,
        name: name.to_owned(),
        ordinal: 5,
        raise,
        of_source,
        mark: FileFingerprint::default(),
        position: 4,
        last: None,
    })
}

/// Returns the name, ordinal and number offset of each file started in the store.
fn files(sink: &Sink) -> Vec<(String, u64, u64)> {
    let begins = sink.chunks.iter().filter(|chunk| chunk.begins_file);
    begins
        .map(|chunk| (chunk.file.clone(), chunk.file_ordinal, chunk.raise))
        .collect()
}

/// Returns the file names in the stored ROTATE events.
fn rotates(mut bytes: &[u8], checksum: Checksum) -> Vec<String> {
    let mut names = Vec::new();
    while let Some(head) = Header::parse(bytes) {
        let (event, rest) = bytes.split_at(head.len as usize);
        assert!(checksum == Checksum::None || checksum_ok(event));
        if head.kind == kind::ROTATE {
            names.push(Rotate::parse(event, checksum).unwrap().file);
        }
        bytes = rest;
    }
    names
}

#[test]
fn names_of_another_source_never_go_backwards() {
    for checksum in [true, false] {
        let mut binlog = Binlog::new(checksum);
        binlog.transaction(&[40]);
        binlog.rotate();
        binlog.transaction(&[40]);
        let sink = store_after(&binlog, stored("binlog.000007", 0, false));
        let expected = [
            ("binlog.000008".to_owned(), 6, 7),
            ("binlog.000009".to_owned(), 7, 7),
        ];
        assert_eq!(files(&sink), expected);
        let checksum = match checksum {
            true => Checksum::Crc32,
            false => Checksum::None,
        };
        assert_eq!(rotates(&sink.bytes, checksum), ["binlog.000009"]);
        assert_eq!(sink.bytes.len(), binlog.bytes.len());
    }
}

#[test]
fn a_source_that_is_ahead_keeps_its_names_and_every_byte() {
    let mut binlog = Binlog::new(true);
    for _ in 0..9 {
        binlog.rotate();
    }
    let from = binlog.stream.len();
    binlog.rotate();
    binlog.stream.drain(..from - 3);
    let sink = store_after(&binlog, stored("binlog.000007", 0, false));
    let expected = [
        ("binlog.000010".to_owned(), 6, 0),
        ("binlog.000011".to_owned(), 7, 0),
    ];
    assert_eq!(files(&sink), expected);
    assert!(binlog.bytes.ends_with(&sink.bytes));
}

#[test]
fn a_file_resumes_under_its_assigned_name() {
    let mut binlog = Binlog::new(true);
    binlog.transaction(&[40]);
    binlog.rotate();
    let mut last = stored("binlog.000008", 7, true);
    last.as_mut().unwrap().mark = binlog.mark();
    let sink = store_after(&binlog, last);
    assert_eq!(files(&sink), [("binlog.000009".to_owned(), 6, 7)]);
    assert!(sink.chunks.iter().all(|chunk| chunk.file != binlog.file));
}

#[test]
fn acknowledgements_name_the_sources_own_file() {
    let mut binlog = Binlog::new(true);
    binlog.transaction(&[40]);
    let mut assembler = Assembler::new(
        Epoch(1),
        stored("binlog.000007", 0, false),
        History::default(),
    );
    for event in &binlog.stream {
        assembler.event(event).unwrap();
    }
    assert_eq!(assembler.place(), ("binlog.000001", binlog.position));
}

/// Resumes after `position` in the first file of `stored`, with the events that `binlog` sends.
fn resume(stored: &Binlog, position: u64, binlog: &Binlog) -> Result<Sink, Failure> {
    resume_with(stored, position, binlog, History::default())
}

/// Like `resume`, for a store with these GTIDs.
fn resume_with(
    stored: &Binlog,
    position: u64,
    binlog: &Binlog,
    history: History,
) -> Result<Sink, Failure> {
    let last = StoredFile {
        has_unverified_last: false,
        newest_existing: None,
        name: "binlog.000001".to_owned(),
        ordinal: 1,
        raise: 0,
        of_source: true,
        mark: stored.mark(),
        position,
        last: None,
    };
    let mut assembler = Assembler::new(Epoch(1), Some(last), history);
    let mut sink = Sink::new();
    for event in &binlog.stream {
        assembler.event(event)?;
        drain(&mut assembler, &mut sink);
    }
    Ok(sink)
}

fn is_lost(gone_on: Result<Sink, Failure>) {
    let mismatch = gone_on.err().expect("it is refused").mismatch;
    assert!(
        matches!(mismatch, Some(HistoryMismatch::Lost(_))),
        "{mismatch:?}"
    );
}

#[test]
fn a_file_that_lost_its_end_does_not_go_on_with_something_else() {
    let mut binlog = Binlog::new(true);
    binlog.transaction(&[40]);
    let ends_at = binlog.position;
    assert_eq!(resume(&binlog, 4, &binlog).unwrap().whole, binlog.executed);
    is_lost(resume(&binlog, ends_at, &binlog));
}

#[test]
fn a_file_does_not_end_where_the_store_has_something_else() {
    let mut binlog = Binlog::new(true);
    let ends_at = binlog.position;
    binlog.rotate();
    let rotated_at = binlog.bytes.len() as u64 + 4 - (binlog.position - 4);
    let rotates = |position| {
        let sink = resume(&binlog, position, &binlog)?;
        Ok::<_, Failure>(sink.bytes.len() as u64 - (binlog.position - 4))
    };
    assert_eq!(rotates(ends_at).unwrap(), rotated_at - ends_at);
    // The ROTATE is already stored; the connection was lost before the next file arrived.
    assert_eq!(rotates(rotated_at).unwrap(), 0);
    is_lost(resume(&binlog, rotated_at + 1, &binlog));
    is_lost(resume(&binlog, ends_at + 1, &binlog));
}

#[test]
fn a_control_event_that_the_store_has_is_not_stored_again() {
    let mut binlog = Binlog::new(true);
    binlog.event(kind::INCIDENT, &[1, 0, 0]);
    let ends_at = binlog.position;
    binlog.transaction(&[40]);
    let from = ends_at as usize - 4;
    let sink = resume(&binlog, ends_at, &binlog).unwrap();
    assert_eq!(sink.bytes, binlog.bytes[from..]);
}

/// Returns the stream of a source with a single file, which starts after `before` transactions and
/// contains one more.
fn started_after(before: u64) -> Binlog {
    let mut binlog = Binlog::new(true);
    for _ in 0..before {
        binlog.transaction(&[40]);
    }
    binlog.next_file();
    binlog.stream.drain(..binlog.stream.len() - 3);
    binlog.file = "binlog.000001".to_owned();
    binlog.stream[0] = make_rotate(1, &binlog.file, 4, true);
    binlog.transaction(&[40]);
    binlog
}

fn own(first: u64, last: u64) -> GtidSet {
    let mut set = GtidSet::new();
    set.add_range(Tsid::untagged(UUID), first, last);
    set
}

#[test]
fn a_source_whose_file_begins_without_its_own_transactions_has_lost_them() {
    let stored = started_after(1);
    for (has, begun) in [(3, 2), (2, 0)] {
        let history = History::new(UUID, own(1, has), GtidSet::new(), None);
        let gone_on = resume_with(&stored, 4, &started_after(begun), history);
        let failure = gone_on.err().expect("it is refused");
        let lost = own(begun + 1, has);
        assert!(failure.text.contains(&lost.to_string()), "{}", failure.text);
        assert_eq!(failure.mismatch, Some(HistoryMismatch::Lost(lost)));
    }
    // A different source may start anywhere.
    let has = History::new(Uuid([1; 16]), own(1, 2), GtidSet::new(), None);
    assert!(resume_with(&stored, 4, &started_after(0), has).is_ok());
}

#[test]
fn a_file_replaced_without_loss_is_stored_after_the_old_one() {
    let stored = started_after(0);
    let binlog = started_after(2);
    let history = History::new(UUID, own(1, 2), GtidSet::new(), None);
    let sink = resume_with(&stored, 4, &binlog, history).unwrap();
    assert_eq!(files(&sink), [("binlog.000002".to_owned(), 2, 1)]);
    assert_eq!(sink.whole, own(3, 3));
    // Starting from the file's first byte.
    let header = [&binlog.stream[1][..], &binlog.stream[2]].concat();
    assert!(sink.bytes.starts_with(&header));
}

#[test]
fn purged_gtids_are_distinguished_from_never_logged_ones() {
    let stored = started_after(0);
    let doubtful = own(3, 4);
    let history = || History::new(UUID, own(1, 4), doubtful.clone(), None);
    let missing = resume_with(&stored, 4, &started_after(4), history()).err();
    let missing = missing.expect("it is refused");
    assert_eq!(missing.mismatch, None);
    let text = missing.text;
    assert!(
        text.contains("purged transactions that kingbus needs"),
        "{text}"
    );
    let never = resume_with(&stored, 4, &started_after(2), history()).err();
    let mismatch = never.expect("the connection ends").mismatch;
    assert_eq!(mismatch, Some(HistoryMismatch::NeverSent(doubtful)));
}

#[test]
fn an_empty_closed_file_that_is_refilled_is_stored_after_the_old_one() {
    let mut empty = Binlog::new(true);
    let header_end = empty.position;
    let rotate = empty.stream.len();
    empty.rotate();
    let end = header_end + empty.stream[rotate].len() as u64;
    let mut refilled = Binlog::new(true);
    refilled.transaction(&[40]);
    let sink = resume(&empty, end, &refilled).unwrap();
    let names = Vec::from_iter(files(&sink).into_iter().map(|(name, ..)| name));
    assert_eq!(names, ["binlog.000002"]);
}
