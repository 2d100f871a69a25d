//! Handles the gaps in a file that a client has requested by name. The source omitted those
//! transactions, because they precede the start of the stream or are stored in an earlier file.

use bytes::Bytes;
use kingbus_api::dump::Gaps;
use kingbus_base::types::{Coordinate, Index, Span};
use kingbus_binlog::event::{Checksum, Header, make_gap_incident, parse_previous_gtids};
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

    /// Handles a gap before this chunk, if there is one. Returns false if the chunk cannot be sent yet.
    pub(super) fn cross_gap(
        &mut self,
        span: Span,
        chunk: &ChunkRow,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> bool {
        let Some((ordinal, file)) = &self.begins_in else {
            return true;
        };
        let position = chunk.start_position;
        if *ordinal != chunk.file_ordinal || chunk.begins_file || position <= self.position {
            return true;
        }
        let file = file.clone();
        match self.request.gaps {
            Gaps::Refuse => {
                self.refuse_hole(&file, position, effects);
                return false;
            }
            Gaps::Ignore => {}
            Gaps::Skip => self.skipped = true,
            Gaps::Announce => {
                let checksum = self.announced.as_ref().is_some_and(|file| file.checksum);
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
        let Some((_, body)) = self.header.take().filter(|(read, _)| *read == span) else {
            self.ask(ReadRequest::Header(span), effects);
            return None;
        };
        Some(Header::parse(&body[offset as usize..]).map_or(0, |head| head.timestamp))
    }
}
