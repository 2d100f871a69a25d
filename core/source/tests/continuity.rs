//! Tests how a source proves that its history continues the stored one.

use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_fixtures::binlog::{Binlog, UUID};
use kingbus_log::state::meta::{LastTransaction, Tail};
use kingbus_source::{Assembler, History, HistoryMismatch, StoredFile};

/// Returns a binlog with one transaction that, as on MySQL 5.7, has no commit timestamp.
fn with_row(len: usize) -> (Binlog, Gtid) {
    let mut binlog = Binlog::new(true);
    binlog.committed_us = |_| None;
    let gtid = binlog.transaction(&[len]);
    (binlog, gtid)
}

fn end_of(binlog: &Binlog) -> StoredFile {
    StoredFile {
        name: binlog.file.clone(),
        ordinal: 1,
        raise: 0,
        of_source: true,
        mark: binlog.mark(),
        position: binlog.position,
        last: None,
        has_unverified_last: false,
        newest_existing: None,
    }
}

/// Feeds events to a new connection, and returns what ended it.
fn mismatch(stored: StoredFile, has: &GtidSet, events: &[Vec<u8>]) -> Option<HistoryMismatch> {
    let history = History::new(UUID, has.clone(), GtidSet::new(), stored.last);
    let mut assembler = Assembler::new(Epoch(1), Some(stored), history);
    let failure = events
        .iter()
        .try_for_each(|event| assembler.event(event))
        .err()?;
    Some(
        failure
            .mismatch
            .unwrap_or_else(|| panic!("{}", failure.text)),
    )
}

#[test]
fn reused_gtid_is_detected_by_content() {
    for len in [40, 300_000] {
        let (original, gtid) = with_row(len);
        let last = Some(LastTransaction {
            gtid,
            committed_us: 0,
            tail: Some(Tail::of(&original.stream[3..].concat())),
            is_large: false,
        });
        let resend = |source: &Binlog| {
            mismatch(
                StoredFile {
                    last,
                    ..end_of(&original)
                },
                &GtidSet::new(),
                &source.stream,
            )
        };
        assert_eq!(resend(&original), None);
        assert_eq!(
            resend(&with_row(len + 1).0),
            Some(HistoryMismatch::Lost(GtidSet::of(gtid)))
        );
    }
}

#[test]
fn file_that_no_rotate_leads_to_takes_one_new_connection() {
    for (is_rotated, newest_existing, expected) in [
        (true, None, None),
        (false, None, Some(HistoryMismatch::Unlinked(2))),
        (false, Some(2), None),
    ] {
        let stored = StoredFile {
            newest_existing,
            ..end_of(&Binlog::new(true))
        };
        let (mut source, _) = with_row(40);
        match is_rotated {
            true => source.rotate(),
            false => source.next_file(),
        }
        assert_eq!(mismatch(stored, &GtidSet::new(), &source.stream), expected);
    }
}

#[test]
fn large_last_transaction_is_requested_only_if_the_stream_starts_in_another_file() {
    let (mut source, _) = with_row(40);
    let stored = StoredFile {
        has_unverified_last: true,
        ..end_of(&source)
    };
    assert_eq!(
        mismatch(stored.clone(), &source.executed, &source.stream[..3]),
        None
    );
    source.next_file();
    let next_file = &source.stream[source.stream.len() - 3..];
    assert_eq!(
        mismatch(stored, &source.executed, next_file),
        Some(HistoryMismatch::Unlinked(2))
    );
}
