//! Issues a cursor's disk reads, one at a time, and handles their results.

use bytes::Bytes;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, Span};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::chunk::Chunk;
use kingbus_log::state::index::{BinlogFile, Checkpoint, Row};
use serde::Serialize;

use super::{Cursor, CursorEffect, Step, View};
use crate::config::{CURSOR_ROWS_MAX, FILES_READ_MAX};
use crate::io::DiskEffect;

/// A cursor's disk read request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum ReadRequest {
    /// The last checkpoint up to which the replica has everything.
    Ahead(Index, Index),
    Rows(Index, Index),
    File(Index),
    /// The files from this entry on, to find one by name.
    Files(Index),
    /// The entry that contains a file's header.
    Header(Span),
    /// An entry, for its table of transactions.
    Table(Span),
    /// An entry, for its events.
    Events(Span),
}

impl ReadRequest {
    /// Builds the disk effect for a replica that has the GTIDs `has`.
    pub(crate) fn effect(self, token: u64, has: &GtidSet) -> DiskEffect {
        match self {
            ReadRequest::Ahead(from, to) => DiskEffect::FindCheckpoint {
                token,
                has: has.clone(),
                from,
                to,
            },
            ReadRequest::Rows(from, to) => DiskEffect::ReadRows {
                token,
                from,
                to,
                rows_max: CURSOR_ROWS_MAX,
            },
            ReadRequest::File(at) => DiskEffect::ReadFile { token, at },
            ReadRequest::Files(from) => DiskEffect::ReadFiles {
                token,
                from,
                files_max: FILES_READ_MAX,
            },
            ReadRequest::Header(span) | ReadRequest::Table(span) | ReadRequest::Events(span) => {
                DiskEffect::ReadBody { token, span }
            }
        }
    }
}

impl Cursor {
    pub(crate) fn ask(&mut self, read: ReadRequest, effects: &mut Vec<CursorEffect>) -> Step {
        self.pending_read = Some(read);
        effects.push(CursorEffect::Read(read));
        Step::Wait
    }

    pub(super) fn answered(&mut self) -> Option<ReadRequest> {
        self.pending_ticks = 0;
        self.pending_read.take()
    }

    pub(super) fn ask_ahead(&mut self, view: &View<'_>, effects: &mut Vec<CursorEffect>) -> Step {
        // The result remains valid until something is sent.
        self.skipped_rows += 1;
        self.ask(
            ReadRequest::Ahead(self.next, view.visible().next()),
            effects,
        )
    }

    pub(super) fn ask_rows(
        &mut self,
        from: Index,
        view: &View<'_>,
        effects: &mut Vec<CursorEffect>,
    ) -> Step {
        let to = view
            .applied
            .visible()
            .next()
            .min(view.log.first_in_memory());
        assert!(from < to, "evicted entries are in the index");
        self.ask(ReadRequest::Rows(from, to), effects)
    }

    pub(crate) fn checkpoint_read(&mut self, checkpoint: Option<Box<Checkpoint>>) {
        let (Some(ReadRequest::Ahead(..)), Some(checkpoint)) = (self.answered(), checkpoint) else {
            return;
        };
        // Never jump into the middle of a multi-part transaction. It may be the one whose parts are
        // being skipped, or one that was open at the start of the log and then abandoned.
        let mut before = checkpoint.applied.visible();
        if injected(Bug::SearchInsideTransaction) {
            before = checkpoint.applied.index;
        }
        if injected(Bug::SearchOneTooFar) {
            before = before.next();
        }
        if before >= self.next {
            let applied = &checkpoint.applied;
            self.resume_after(before, &applied.executed, applied.transactions());
        }
    }

    pub(crate) fn rows_read(&mut self, rows: Vec<Row>) {
        if let Some(ReadRequest::Rows(from, _)) = self.answered() {
            let first = rows.first().map(|row| row.index);
            assert_eq!(first, Some(from), "the index has every applied entry");
            self.rows = rows.into();
        }
    }

    pub(crate) fn file_read(&mut self, file: Option<BinlogFile>) {
        if let Some(ReadRequest::File(_)) = self.answered() {
            self.file = Some(file.expect("every chunk lies in a binlog file"));
        }
    }

    pub(crate) fn body_read(&mut self, body: Bytes) {
        match self.answered() {
            Some(ReadRequest::Header(span)) => self.header = Some((span, body)),
            Some(ReadRequest::Table(_)) => {
                let chunk = Chunk::parse(&body).expect("what was applied is a chunk");
                self.table = Some(chunk.transactions);
            }
            Some(ReadRequest::Events(span)) => self.events_read(span, body),
            Some(
                ReadRequest::Ahead(..)
                | ReadRequest::Rows(..)
                | ReadRequest::File(_)
                | ReadRequest::Files(_),
            )
            | None => {}
        }
    }
}
