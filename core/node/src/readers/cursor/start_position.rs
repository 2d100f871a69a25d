//! Locates the start of a dump that a client requests by binlog file and position.
//!
//! A binary search over the log finds the last entry that starts a transaction before the position.
//! The events are then scanned from there, because the position must be at an event boundary.

use bytes::Bytes;
use kingbus_api::dump::Gaps;
use kingbus_api::dump_errors::{
    DumpError, NO_SUCH_FILE, POSITION_PAST_END, hole_text, inside_of_event_text,
};
use kingbus_base::types::{Coordinate, Index, Span, Tick};
use kingbus_binlog::event::event_len;
use kingbus_log::chunk::Part;
use kingbus_log::state::index::{BinlogFile, ChunkRow, Content};
use kingbus_source::number;
use serde::Serialize;

use super::gaps::Lookahead;
use super::{Cursor, CursorEffect, ReadRequest, Step, View};
use crate::config::{CURSOR_ROWS_MAX, FILES_READ_MAX, POSITION_RETRY_MS, POSITION_WAIT_MS};

/// Position of the first event in a binlog file.
pub(crate) const FIRST_POSITION: u64 = 4;

/// The state of the search for a dump's starting point.
#[derive(Debug, Default, Serialize)]
pub(super) enum Start {
    /// The dump starts at `next`.
    #[default]
    Found,
    /// Searching for the file by name, starting at entry `from`.
    Named { coordinate: Coordinate, from: Index },
    /// Searching for the position within the file.
    Inside(Box<Inside>),
    /// Checking whether the file starts with a gap.
    LeadingGap(Lookahead),
    /// The client has transactions from the source that the cluster does not have. Check again at
    /// this tick.
    Ahead { again: Tick },
    /// The file does not exist.
    NoSuchFile { coordinate: Coordinate },
    /// The position does not exist, but this node may be lagging. Retry at this tick.
    Later { coordinate: Coordinate, again: Tick },
}

/// The state of the search within a file.
#[derive(Debug, Serialize)]
pub(super) struct Inside {
    coordinate: Coordinate,
    ordinal: u64,
    /// This entry starts at or before the position.
    low: Index,
    /// This entry and all later ones start after the position.
    high: Index,
    /// The entry to resume at, if a step of the search needs more rows.
    probe: Option<Index>,
    /// The current event boundary, once the event scan has started.
    at: Option<u64>,
    /// The body of the entry being scanned.
    body: Option<(Span, Bytes)>,
}

impl Start {
    pub(super) fn held_bytes(&self) -> usize {
        match self {
            Start::Inside(inside) => inside.body.as_ref().map_or(0, |(_, body)| body.len()),
            Start::Found
            | Start::Named { .. }
            | Start::LeadingGap(_)
            | Start::Ahead { .. }
            | Start::NoSuchFile { .. }
            | Start::Later { .. } => 0,
        }
    }
}

impl Cursor {
    /// Performs the next step of the search for the dump's starting point.
    pub(super) fn find_start(&mut self, view: &View<'_>, effects: &mut Vec<CursorEffect>) -> Step {
        match std::mem::take(&mut self.start) {
            Start::Found => Step::Progressed,
            Start::Named { coordinate, from } => {
                // The index may not contain the latest file yet.
                let last = view.applied.file.as_ref();
                if let Some(last) = last.filter(|last| is_requested_file(last, &coordinate, view)) {
                    self.found_file(coordinate, last, view);
                    return Step::Progressed;
                }
                self.start = Start::Named { coordinate, from };
                self.ask(ReadRequest::Files(from), effects)
            }
            Start::Inside(inside) => self.find_inside(inside, view, effects),
            Start::LeadingGap(search) => self.find_leading_gap(search, view, effects),
            Start::Ahead { again } if again > view.now => {
                self.start = Start::Ahead { again };
                Step::Wait
            }
            Start::Ahead { .. } if self.is_by_gtid_position => {
                self.gtid_position_step(view, effects)
            }
            Start::Ahead { .. } => self.ahead_step(view, effects),
            Start::NoSuchFile { coordinate } => {
                self.position_not_found(
                    coordinate,
                    (DumpError::NoSuchFile, NO_SUCH_FILE),
                    view,
                    effects,
                );
                Step::Progressed
            }
            Start::Later { coordinate, again } if again > view.now => {
                self.start = Start::Later { coordinate, again };
                Step::Wait
            }
            Start::Later { coordinate, .. } => {
                let from = view.applied.first();
                self.start = Start::Named { coordinate, from };
                Step::Progressed
            }
        }
    }

    /// Handles a client that is ahead of this node. If it read further on another node or on the
    /// source, it waits for this node to catch up. If it has GTIDs that the source never had, it is
    /// refused, because it would skip the transactions that later get those GTIDs.
    fn ahead_step(&mut self, view: &View<'_>, effects: &mut Vec<CursorEffect>) -> Step {
        // The source may have changed in the meantime.
        let gtids = view.ahead(&self.request.executed);
        if gtids.is_empty() {
            self.begin(view);
            return Step::Progressed;
        }
        let source_lacks = view.source_gtids.is_some_and(|(has, probed_at)| {
            probed_at > self.requested_at && !has.contains_set(&gtids)
        });
        if source_lacks {
            self.ended = true;
            effects.push(CursorEffect::Refuse(DumpError::ErrantGtids, format!(
                "Replica has more GTIDs than the source has, using the source's SERVER_UUID: {gtids}. The \
                 source will reuse these GTIDs for other transactions. Commit empty transactions with \
                 these GTIDs on the source, or reload the replica after saving them from its binlog"
            )));
        } else if !view.is_leader && self.requested_at.after_ms(POSITION_WAIT_MS) <= view.now {
            // Only the leader can query the source.
            self.ended = true;
            effects.push(CursorEffect::Close);
        } else {
            let again = Tick(view.now.0 + 1);
            self.start = Start::Ahead { again };
            return Step::Wait;
        }
        Step::Wait
    }

    pub(crate) fn files_read(&mut self, files: Vec<BinlogFile>, view: &View<'_>) {
        let (Some(ReadRequest::Files(_)), Start::Named { coordinate, from }) =
            (self.answered(), std::mem::take(&mut self.start))
        else {
            return;
        };
        let found = files
            .iter()
            .find(|file| is_requested_file(file, &coordinate, view));
        match (found, files.last()) {
            // The file may have been purged during the read.
            (Some(file), _) if file.first >= view.applied.first() => {
                self.found_file(coordinate, file, view);
            }
            (None, Some(last)) if files.len() == FILES_READ_MAX => {
                let from = from.max(last.first.next());
                self.start = Start::Named { coordinate, from };
            }
            (Some(_) | None, _) => self.start = Start::NoSuchFile { coordinate },
        }
    }

    fn found_file(&mut self, coordinate: Coordinate, file: &BinlogFile, view: &View<'_>) {
        self.next = file.first;
        self.begins_in = Some((file.ordinal, file.name.clone()));
        self.started_at = Some((file.ordinal, coordinate.position));
        self.first_file_gaps = self
            .request
            .gaps
            .starting_at(coordinate.position, file.format_len);
        if self.first_file_gaps == Gaps::Announce && !self.request.non_block {
            self.start = Start::LeadingGap(Lookahead::new(file));
        }
        if coordinate.position == FIRST_POSITION {
            return;
        }
        self.start = Start::Inside(Box::new(Inside {
            coordinate,
            ordinal: file.ordinal,
            low: file.first,
            high: view.visible().next(),
            probe: None,
            at: None,
            body: None,
        }));
    }

    fn find_inside(
        &mut self,
        mut inside: Box<Inside>,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> Step {
        let step = match inside.at {
            None if inside.high.0 - inside.low.0 > CURSOR_ROWS_MAX as u64 => {
                self.bisect(&mut inside, view, effects)
            }
            None => {
                self.next = inside.low;
                inside.at = Some(0);
                Step::Progressed
            }
            Some(at) => match self.scan_events(&mut inside, at, view, effects) {
                Ok(step) => step,
                Err(ScanResult::Here) => {
                    self.position = inside.coordinate.position;
                    self.begins_inside = Some((inside.ordinal, self.position));
                    return Step::Progressed;
                }
                Err(ScanResult::InsideOfEvent(begins)) => {
                    self.ended = true;
                    let Coordinate { file, position } = inside.coordinate;
                    let text = inside_of_event_text(&file, position, begins);
                    effects.push(CursorEffect::Refuse(DumpError::InvalidPosition, text));
                    return Step::Wait;
                }
                Err(ScanResult::Hole(begins)) => {
                    self.refuse_hole(&inside.coordinate.file, begins, effects);
                    return Step::Wait;
                }
                Err(ScanResult::Beyond) => {
                    let error = (DumpError::InvalidPosition, POSITION_PAST_END);
                    self.position_not_found(inside.coordinate, error, view, effects);
                    return Step::Progressed;
                }
            },
        };
        self.start = Start::Inside(inside);
        step
    }

    /// Performs one step of the binary search.
    fn bisect(
        &mut self,
        inside: &mut Inside,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> Step {
        let middle = inside.low.0.midpoint(inside.high.0);
        let mut at = inside.probe.take().unwrap_or(Index(middle));
        let before = (inside.ordinal, inside.coordinate.position);
        while at < inside.high {
            let Some(row) = self.row(at, view) else {
                inside.probe = Some(at);
                return self.ask_rows(at, view, effects);
            };
            if let Some(chunk) = first_chunk(&row.content) {
                match (chunk.file_ordinal, chunk.start_position) <= before {
                    true => inside.low = at,
                    false => inside.high = Index(middle),
                }
                return Step::Progressed;
            }
            at = at.next();
        }
        inside.high = Index(middle);
        Step::Progressed
    }

    /// Continues the scan from an event boundary. Returns `Err` with the result when the scan is
    /// finished.
    fn scan_events(
        &mut self,
        inside: &mut Inside,
        at: u64,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> Result<Step, ScanResult> {
        let position = inside.coordinate.position;
        let end = if position == at {
            ScanResult::Here
        } else {
            ScanResult::Beyond
        };
        if self.next > view.visible() {
            return Err(end);
        }
        if self.probe.is_some() {
            return Ok(self.probe_step(view, effects));
        }
        let Some(row) = self.row(self.next, view) else {
            return Ok(self.ask_rows(self.next, view, effects));
        };
        let (span, content) = (row.span, &row.content);
        let Some(chunk) = live(content) else {
            self.next = self.next.next();
            return Ok(Step::Progressed);
        };
        if chunk.file_ordinal != inside.ordinal {
            return Err(end);
        }
        let (start, end) = (chunk.start_position, chunk.end_position);
        if at > 0 && at <= position && position < start {
            return Err(ScanResult::Hole(start));
        }
        let at = match chunk.part {
            Part::Whole => start,
            Part::First if self.next > self.complete_until => {
                inside.at = Some(start);
                return Ok(self.probe_step(view, effects));
            }
            Part::First => start,
            Part::Middle | Part::Last if self.next > self.complete_until => {
                // The remainder of an abandoned transaction.
                self.next = self.next.next();
                return Ok(Step::Progressed);
            }
            Part::Middle | Part::Last => at,
        };
        inside.at = Some(at);
        if at == position && at < end {
            return Err(ScanResult::Here);
        }
        if at > position {
            return Err(ScanResult::InsideOfEvent(at));
        }
        let is_behind = match chunk.part {
            Part::Whole => end <= position,
            Part::First | Part::Middle | Part::Last => at >= end,
        };
        if is_behind {
            inside.at = Some(at.max(end));
            self.next = self.next.next();
            return Ok(Step::Progressed);
        }
        let events = chunk.events_from as usize..chunk.events_to as usize;
        let Some((_, body)) = inside.body.take_if(|(of, _)| *of == span) else {
            return Ok(self.ask(ReadRequest::Events(span), effects));
        };
        let events = &body[events];
        let mut at = at;
        while at < position.min(end) {
            at += event_len(&events[(at - start) as usize..]) as u64;
        }
        inside.at = Some(at);
        if at > position {
            return Err(ScanResult::InsideOfEvent(at));
        }
        if at < end {
            return Err(ScanResult::Here);
        }
        self.next = self.next.next();
        Ok(Step::Progressed)
    }

    /// Refuses the dump because the stored copy of the requested file has a gap before position
    /// `begins`.
    pub(super) fn refuse_hole(&mut self, file: &str, begins: u64, effects: &mut Vec<CursorEffect>) {
        self.ended = true;
        effects.push(CursorEffect::Refuse(
            DumpError::InvalidPosition,
            hole_text(file, begins),
        ));
    }

    /// Receives the body of an entry for the event scan.
    pub(super) fn events_read(&mut self, span: Span, body: Bytes) {
        if let Start::Inside(inside) = &mut self.start {
            inside.body = Some((span, body));
        }
    }

    /// Handles a position that does not exist. The client may have read further on another node or
    /// on the source, so it gets the error only after this node has had time to catch up.
    fn position_not_found(
        &mut self,
        coordinate: Coordinate,
        (reason, text): (DumpError, &str),
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) {
        let until = self.requested_at.after_ms(POSITION_WAIT_MS);
        // Numbers only increase, so an earlier file will never appear or grow.
        let last = view
            .applied
            .file
            .as_ref()
            .and_then(|file| number(&file.name));
        let is_past = number(&coordinate.file).is_some_and(|named| Some(named) < last);
        if self.request.non_block || is_past || until <= view.now {
            self.ended = true;
            effects.push(CursorEffect::Refuse(reason, text.to_owned()));
        } else {
            self.next = view.applied.first();
            let again = view.now.after_ms(POSITION_RETRY_MS);
            self.start = Start::Later { coordinate, again };
        }
    }
}

/// The result of the event scan.
enum ScanResult {
    /// An event starts at the position.
    Here,
    /// The position is inside an event. The next event starts at this offset.
    InsideOfEvent(u64),
    /// The position is in a gap. The stored file resumes at this offset.
    Hole(u64),
    /// The file ends before the position.
    Beyond,
}

/// Whether this is the requested file. An empty name means the first file.
fn is_requested_file(file: &BinlogFile, coordinate: &Coordinate, view: &View<'_>) -> bool {
    match coordinate.file.as_str() {
        "" => view.applied.first_file.as_ref() == Some(&file.name),
        name => file.name == name,
    }
}

/// Returns the entry's chunk unless it is void.
fn live(content: &Content) -> Option<&ChunkRow> {
    match content {
        Content::Chunk(chunk) if !chunk.void => Some(chunk),
        Content::Chunk(_) | Content::Command | Content::Members | Content::Empty => None,
    }
}

/// Returns the entry's chunk if it is not void and starts at an event boundary. The positions of
/// such chunks never decrease along the log; that of an abandoned transaction is repeated.
fn first_chunk(content: &Content) -> Option<&ChunkRow> {
    live(content).filter(|chunk| matches!(chunk.part, Part::Whole | Part::First))
}
