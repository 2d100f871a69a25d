//! Handles the gaps in the files of a dump by position. The source omitted those
//! transactions, because they precede the start of the stream or are stored in an earlier file.

use bytes::Bytes;
use kingbus_api::dump::{Gaps, OnAbandoned};
use kingbus_api::dump_errors::DumpError;
use kingbus_base::types::{Coordinate, Index, Span};
use kingbus_binlog::event::{
    Checksum, Header, for_mid_file_start, make_gap_incident, make_rotate, parse_previous_gtids,
};
use kingbus_log::state::index::{BinlogFile, ChunkRow};
use serde::Serialize;

use super::start_position::Start;
use super::{Cursor, CursorEffect, FIRST_POSITION, ReadRequest, Step, View};

/// A search for the first transaction in or after a file.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Lookahead {
    ordinal: u64,
    next: Index,
    /// The end of the file's events so far.
    position: u64,
    has_gap: bool,
}

/// What precedes the first transaction of the requested file.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) enum LeadingGap {
    #[default]
    None,
    /// A gap. The next transaction has this timestamp.
    Until(u32),
    /// There is no transaction yet.
    Unknown,
}

impl Lookahead {
    pub(super) fn new(file: &BinlogFile) -> Lookahead {
        Lookahead {
            ordinal: file.ordinal,
            next: file.first,
            position: FIRST_POSITION,
            has_gap: false,
        }
    }
}

impl Cursor {
    pub(super) fn find_leading_gap(
        &mut self,
        mut search: Lookahead,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> Step {
        while search.next <= view.visible() {
            let Some(row) = self.row(search.next, view) else {
                self.start = Start::LeadingGap(search);
                return self.ask_rows(search.next, view, effects);
            };
            let resume = Start::LeadingGap(search);
            search.next = search.next.next();
            let Some(chunk) = row.chunk() else { continue };
            if chunk.file_ordinal == search.ordinal {
                search.has_gap |= search.position < chunk.start_position;
                search.position = chunk.end_position;
            } else if !search.has_gap {
                return Step::Progressed;
            }
            if !chunk.gtids.is_empty() {
                if search.has_gap {
                    let Some(timestamp) = self.timestamp_at(row.span, chunk.events_from, effects)
                    else {
                        self.start = resume;
                        return Step::Wait;
                    };
                    self.leading_gap = LeadingGap::Until(timestamp);
                }
                return Step::Progressed;
            }
        }
        self.leading_gap = LeadingGap::Unknown;
        Step::Progressed
    }

    /// Returns a time after the transactions that are missing from the start of the file, if any are.
    pub(super) fn take_gap_end_s(
        &mut self,
        file: &BinlogFile,
        previous: &[u8],
        view: &View<'_>,
    ) -> Option<u64> {
        match std::mem::take(&mut self.leading_gap) {
            LeadingGap::None => None,
            LeadingGap::Until(timestamp) => Some(timestamp.into()),
            LeadingGap::Unknown => {
                let checksum = if file.checksum {
                    Checksum::Crc32
                } else {
                    Checksum::None
                };
                let mut before = parse_previous_gtids(previous, checksum).ok()?;
                let executed = &view.applied.executed;
                if view.applied.catalog.flavor().is_mariadb() {
                    before = executed.executed_by(&before);
                }
                view.unix_s.filter(|_| !before.contains_set(executed))
            }
        }
    }

    /// Ends a dump by position before it passes GTIDs that the store has skipped. As at a hole in a file, a
    /// position cannot show that the client has them. Returns whether it has ended the dump.
    pub(super) fn refuse_at_skipped(
        &mut self,
        chunk: &ChunkRow,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> bool {
        let Some(started_at) = self.started_at else {
            return false;
        };
        let passed = started_at..(chunk.file_ordinal, chunk.end_position);
        let mut gaps = view.applied.catalog.safeguards.gaps.iter();
        let missing = || view.applied.skipped.minus(&self.request.executed);
        if self.request.on_abandoned != OnAbandoned::Refuse
            || !gaps.any(|gap| passed.contains(&gap.at))
            || missing().is_empty()
        {
            return false;
        }
        let text = format!(
            "The source has transactions that are not in its binlog, and this client may be missing them. \
             Resume by GTID, or run FLUSH BINARY LOGS on the source and then reload this client. kingbus \
             could not get '{}'",
            missing()
        );
        self.ended = true;
        effects.push(CursorEffect::Refuse(DumpError::InvalidPosition, text));
        true
    }

    /// Handles a gap before this chunk, if there is one. Returns false if the chunk cannot be sent yet.
    pub(super) fn cross_gap(
        &mut self,
        span: Span,
        chunk: &ChunkRow,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> bool {
        let position = chunk.start_position;
        if !self.is_by_position() || chunk.begins_file || position <= self.position {
            return true;
        }
        let (file, gaps) = match (&self.begins_in, &self.announced) {
            (Some((ordinal, file)), _) if *ordinal == chunk.file_ordinal => {
                (file.clone(), self.first_file_gaps)
            }
            (_, Some(file)) if file.ordinal == chunk.file_ordinal => {
                (file.name.clone(), self.request.gaps.in_later_file())
            }
            _ => return true,
        };
        let checksum = self.announced.as_ref().is_some_and(|file| file.checksum);
        match gaps {
            Gaps::Refuse => {
                self.refuse_hole(&file, position, effects);
                return false;
            }
            Gaps::Ignore => {}
            Gaps::Skip => {
                let Some(file) = self.announced.clone().filter(|_| !self.request.by_gtid) else {
                    return true;
                };
                let Some(entry) = self.read_entry(file.span, effects) else {
                    return false;
                };
                let mut head = make_rotate(view.server_id, &file.name, position, checksum);
                head.extend(for_mid_file_start(file.header_in(&entry).0));
                self.send(Bytes::from(head), None, view, effects);
                self.position = position;
            }
            Gaps::Announce => {
                let Some(timestamp) = self.timestamp_at(span, chunk.events_from, effects) else {
                    return false;
                };
                let incident = make_gap_incident(view.server_id, timestamp, position, checksum);
                self.send(Bytes::from(incident), None, view, effects);
                effects.push(CursorEffect::GapAnnounced(Coordinate { file, position }));
                self.position = position;
            }
        }
        true
    }

    /// Returns the timestamp of an entry's event, once the entry has been read.
    fn timestamp_at(
        &mut self,
        span: Span,
        offset: u32,
        effects: &mut Vec<CursorEffect>,
    ) -> Option<u32> {
        let entry = self.read_entry(span, effects)?;
        Some(Header::parse(&entry[offset as usize..]).map_or(0, |head| head.timestamp))
    }

    fn read_entry(&mut self, span: Span, effects: &mut Vec<CursorEffect>) -> Option<Bytes> {
        let Some((_, entry)) = self.header.take().filter(|(read, _)| *read == span) else {
            self.ask(ReadRequest::Header(span), effects);
            return None;
        };
        Some(entry)
    }
}
