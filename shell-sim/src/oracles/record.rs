//! Parses the records that a node writes to its log, for the oracles.

use bytes::Bytes;
use kingbus_base::types::SegmentId;
use kingbus_base::version::Version;
use kingbus_log::state::base::Base;
use kingbus_log::{Kind, LogStart, RecordHeader, Recovered};

/// A record that was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Entry(Entry),
    /// Term and vote.
    HardState {
        term: u64,
        /// The node voted for, or 0 for none.
        vote: u64,
    },
    /// A snapshot: the log restarts after the entry with this index and term.
    Begins {
        /// The last entry that the snapshot covers.
        index: u64,
        term: u64,
    },
}

/// An entry as described by its record header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub index: u64,
    pub term: u64,
    /// CRC32C of its body.
    pub crc: u32,
}

impl Record {
    /// Parses records from their headers and bodies.
    pub(super) fn parse_all(written: &[(RecordHeader, Bytes)]) -> Vec<Record> {
        let records = written
            .iter()
            .filter_map(|(header, body)| match header.kind {
                Kind::Entry => Some(Record::Entry(Entry {
                    index: header.index.0,
                    term: header.term.0,
                    crc: header.body_crc,
                })),
                Kind::HardState => Some(Record::HardState {
                    term: header.term.0,
                    vote: header.index.0,
                }),
                Kind::LogStart => begins(header.segment, body),
                Kind::Seal | Kind::Padding => None,
            });
        records.collect()
    }
}

/// Only a snapshot names its own segment as the first of the log.
fn begins(segment: SegmentId, body: &[u8]) -> Option<Record> {
    let beginning = LogStart::decode(body, Version::LAST);
    let beginning = beginning.expect("a node reads what it writes");
    let base = beginning.base.filter(|_| beginning.first == segment)?;
    Some(Record::Begins {
        index: base.applied.index.0,
        term: base.term.0,
    })
}

/// Returns the base from the first `LogStart` record among these.
pub(super) fn base_in(written: &[(RecordHeader, Bytes)]) -> Option<Base> {
    let begins = |(header, _): &&(RecordHeader, Bytes)| header.kind == Kind::LogStart;
    let (_, body) = written.iter().find(begins)?;
    LogStart::decode(body, Version::LAST).ok()?.base
}

/// Returns the terms of a recovered log. Entries before its first one get the committed terms.
pub(super) fn terms_of(recovered: &Recovered, committed: &[u64]) -> Vec<u64> {
    let last = recovered.applied.index.0 + recovered.metas.len() as u64;
    let before = recovered.terms.first().map_or(1, |(first, _)| first.0);
    let mut terms = committed[..before as usize - 1].to_vec();
    for (number, (first, term)) in recovered.terms.iter().enumerate() {
        let next = recovered
            .terms
            .get(number + 1)
            .map_or(last + 1, |(next, _)| next.0);
        terms.extend((first.0..next).map(|_| term.0));
    }
    terms
}
