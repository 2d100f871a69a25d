//! Selects what a replica is sent from a chunk: everything, nothing, or only the transactions that
//! it is missing.

use bytes::Bytes;
use kingbus_api::dump_errors::DumpError;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Slice, Span};
use kingbus_binlog::event::make_scn_event;
use kingbus_binlog::scn::Scn;
use kingbus_log::chunk::Part;
use kingbus_log::state::index::ChunkRow;

use super::{Cursor, CursorEffect, ReadRequest, Step, View};

impl Cursor {
    /// Sends or skips the chunk at `next`.
    pub(super) fn chunk_step(
        &mut self,
        span: Span,
        chunk: &ChunkRow,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> Step {
        if let Some(barred) = &self.barred {
            let announced = self.announced.as_ref().map(|file| &file.name);
            let file = announced.or(self.begins_in.as_ref().map(|(_, name)| name));
            if let Some(text) = barred.refusal_in(file.map_or("", String::as_str), &chunk.gtids) {
                self.ended = true;
                effects.push(CursorEffect::Refuse(DumpError::Abandoned, text));
                return Step::Wait;
            }
        }
        if self.refuse_at_skipped(chunk, view, effects)
            || !self.cross_gap(span, chunk, view, effects)
        {
            return Step::Wait;
        }
        if let Some(only) = &self.request.only {
            self.remaining.union(&chunk.gtids.minus(only));
        }
        let inside = self
            .begins_inside
            .filter(|(file, _)| *file == chunk.file_ordinal);
        // A client that requests a file by name gets its header and its end, even if it has
        // everything in between.
        let begins_here = self.begins_in.as_ref();
        let begins_here = begins_here.is_some_and(|(file, _)| *file == chunk.file_ordinal);
        let nothing_new = if begins_here && (chunk.begins_file || chunk.rotates) {
            false
        } else if chunk.gtids.is_empty() {
            self.announced.is_none() && self.begins_in.is_none()
        } else {
            self.remaining.contains_set(&chunk.gtids)
        };
        let new_file = chunk.begins_file && self.announced.is_some();
        if nothing_new && !new_file {
            return self.skip_chunk(chunk, view, effects);
        }
        let some_known = chunk.part == Part::Whole && self.remaining.intersects(&chunk.gtids);
        if some_known && self.table.is_none() {
            return self.ask(ReadRequest::Table(span), effects);
        }
        let start = chunk.start_position;
        let Some(announcement) = self.announce(chunk.file_ordinal, start, view, effects) else {
            return Step::Wait;
        };
        // The chunk with the requested position may have been skipped.
        let before = inside.map_or(0, |(_, position)| {
            position.clamp(start, chunk.end_position) - start
        }) as u32;
        let mut head = announcement.head;
        // Nothing has been skipped in a file that starts here.
        self.skipped &= !chunk.begins_file;
        self.position = chunk.end_position;
        self.in_flight.at(self.next);
        for slice in self.slices(span, chunk) {
            self.skipped |= slice.from > chunk.events_from;
            // The announcement may already contain the file's header.
            let from = slice
                .from
                .max(chunk.events_from + announcement.header_len.max(before));
            if from < slice.to {
                // A replica tracks its position from event lengths and heartbeats.
                if std::mem::take(&mut self.skipped) {
                    let marker =
                        self.skip_marker(start + u64::from(from - chunk.events_from), view);
                    head = [head, marker].concat().into();
                }
                let passed = self.passed_before(from, chunk);
                // At MariaDB's BINLOG_CHECKPOINT, for example, the SCN would take the client back.
                let is_control_before_known =
                    slice.to < chunk.events_to && self.passed_before(slice.to, chunk) == passed;
                let clock = match chunk.part {
                    Part::Whole if is_control_before_known => Bytes::new(),
                    Part::Whole | Part::First => self.clock(chunk.file_ordinal, passed, view),
                    Part::Middle | Part::Last => Bytes::new(),
                };
                if !clock.is_empty() {
                    head = [head, clock].concat().into();
                }
                self.send(
                    std::mem::take(&mut head),
                    Some(Slice { from, ..slice }),
                    view,
                    effects,
                );
            }
        }
        self.send(head, None, view, effects);
        self.rotated = chunk.rotates;
        let is_all = self.table.take().is_none();
        self.count(chunk);
        if self.request.clock {
            // The client counts the transactions that it receives.
            let scn = Scn::new(
                view.applied.generation(chunk.file_ordinal),
                self.transactions,
            );
            self.announced_scn = is_all.then_some(scn);
        }
        self.next = self.next.next();
        self.has_more = !self.at_end(view);
        self.skipped_rows = 0;
        Step::Progressed
    }

    /// Skips a chunk that the replica already has. If a jump ended in a different file, that file
    /// is still announced.
    fn skip_chunk(
        &mut self,
        chunk: &ChunkRow,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> Step {
        if self.announced.is_some() {
            let start = chunk.start_position;
            let Some(announcement) = self.announce(chunk.file_ordinal, start, view, effects) else {
                return Step::Wait;
            };
            self.send(announcement.head, None, view, effects);
        }
        self.skipped = true;
        self.position = chunk.end_position;
        self.count(chunk);
        self.skip_row()
    }

    /// Adds a chunk's GTIDs to the replica's set and removes them from `remaining`. Once
    /// `remaining` is empty, nothing more will be skipped and the replica's set no longer needs
    /// updating.
    fn count(&mut self, chunk: &ChunkRow) {
        let counts = match chunk.part {
            Part::Whole | Part::Last => true,
            Part::First => injected(Bug::KnownDroppedAtFirstPart),
            Part::Middle => false,
        };
        if counts && self.request.clock {
            self.transactions += chunk.gtids.count();
        }
        if let Some(sent) = self.sent.as_mut().filter(|_| counts) {
            sent.add(&chunk.gtids);
        }
        if counts && !self.remaining.is_empty() {
            self.request.executed.union(&chunk.gtids);
            self.remaining.subtract(&chunk.gtids);
        }
    }

    /// Returns an event with the SCN of the previous transaction, unless the client can derive it
    /// from what it has been sent. `before` is the number of preceding transactions in the chunk at
    /// `next`.
    pub(super) fn clock(&mut self, file: u64, before: u64, view: &View<'_>) -> Bytes {
        if !self.request.clock {
            return Bytes::new();
        }
        let scn = Scn::new(view.applied.generation(file), self.transactions + before);
        if self.announced_scn.replace(scn) == Some(scn) {
            return Bytes::new();
        }
        make_scn_event(scn.0).into()
    }

    /// Returns the number of a chunk's transactions before this offset in its body.
    fn passed_before(&self, from: u32, chunk: &ChunkRow) -> u64 {
        let before = from - chunk.events_from;
        let table = self.table.iter().flatten();
        table.filter(|one| one.offset + one.len <= before).count() as u64
    }

    /// Returns the byte ranges of a chunk that the replica is missing. The last slice extends to
    /// the end of the chunk and may be empty.
    fn slices(&self, span: Span, chunk: &ChunkRow) -> Vec<Slice> {
        let whole = Slice {
            span,
            from: chunk.events_from,
            to: chunk.events_to,
        };
        let Some(table) = &self.table else {
            return vec![whole];
        };
        let mut slices = Vec::new();
        let mut from = whole.from;
        for transaction in table.iter().filter(|t| self.remaining.contains(&t.gtid)) {
            let begin = whole.from + transaction.offset;
            if from < begin {
                slices.push(Slice {
                    span,
                    from,
                    to: begin,
                });
            }
            from = begin + transaction.len;
        }
        slices.push(Slice { from, ..whole });
        slices
    }

    pub(super) fn send(
        &mut self,
        head: Bytes,
        body: Option<Slice>,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) {
        let len = head.len() as i64 + body.map_or(0, |body| i64::from(body.len()));
        if len > 0 {
            self.credit -= len;
            self.allowance = self.allowance.map(|bytes| bytes - len);
            self.in_flight.sent(len as u64);
            self.last_sent = view.now;
            effects.push(CursorEffect::Send { head, body });
        }
    }
}
