//! Issues a cursor's disk reads, one at a time, and handles their results.

use bytes::Bytes;
use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{Index, Span};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::chunk::Chunk;
use kingbus_log::state::index::{BinlogFile, Checkpoint, Row};
use serde::Serialize;

use super::{Act, Cursor, Step, View};
use crate::config::{CURSOR_ROWS_MAX, FILES_READ_MAX};
use crate::port::DiskEffect;

/// A cursor's disk read request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Question {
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

impl Question {
    /// Builds the disk effect for a replica that has the GTIDs `has`.
    pub(crate) fn effect(self, token: u64, has: &GtidSet) -> DiskEffect {
        match self {
            Question::Ahead(from, to) => DiskEffect::FindCheckpoint {
                token,
                has: has.clone(),
                from,
                to,
            },
            Question::Rows(from, to) => DiskEffect::ReadRows {
                token,
                from,
                to,
                rows_max: CURSOR_ROWS_MAX,
            },
            Question::File(at) => DiskEffect::ReadFile { token, at },
            Question::Files(from) => DiskEffect::ReadFiles {
                token,
                from,
                files_max: FILES_READ_MAX,
            },
            Question::Header(span) | Question::Table(span) | Question::Events(span) => {
                DiskEffect::ReadBody { token, span }
            }
        }
    }
}

impl Cursor {
    pub(crate) fn ask(&mut self, question: Question, acts: &mut Vec<Act>) -> Step {
        self.asked = Some(question);
        acts.push(Act::Ask(question));
        Step::Wait
    }

    pub(super) fn answered(&mut self) -> Option<Question> {
        self.asked_ticks = 0;
        self.asked.take()
    }

    pub(super) fn ask_ahead(&mut self, view: &View<'_>, acts: &mut Vec<Act>) -> Step {
        // The result remains valid until something is sent.
        self.passed_rows += 1;
        self.ask(Question::Ahead(self.next, view.visible().next()), acts)
    }

    pub(super) fn ask_rows(&mut self, from: Index, view: &View<'_>, acts: &mut Vec<Act>) -> Step {
        let to = view
            .applied
            .visible()
            .next()
            .min(view.log.first_in_memory());
        assert!(from < to, "what is not in memory is in the index");
        self.ask(Question::Rows(from, to), acts)
    }

    pub(crate) fn checkpoint_read(&mut self, checkpoint: Option<Box<Checkpoint>>) {
        let (Some(Question::Ahead(..)), Some(checkpoint)) = (self.answered(), checkpoint) else {
            return;
        };
        // Never jump into the middle of a multi-part transaction. It may be the one whose parts are
        // being skipped, or one that was open at the start of the log and then abandoned.
        let mut before = checkpoint.applied.visible();
        if planted(Bug::SearchInsideTransaction) {
            before = checkpoint.applied.index;
        }
        if planted(Bug::SearchOneTooFar) {
            before = before.next();
        }
        if before >= self.next {
            let applied = &checkpoint.applied;
            self.go_on_after(before, &applied.executed, applied.transactions());
        }
    }

    pub(crate) fn rows_read(&mut self, rows: Vec<Row>) {
        if let Some(Question::Rows(from, _)) = self.answered() {
            let first = rows.first().map(|row| row.index);
            assert_eq!(first, Some(from), "the index has every applied entry");
            self.rows = rows.into();
        }
    }

    pub(crate) fn file_read(&mut self, file: Option<BinlogFile>) {
        if let Some(Question::File(_)) = self.answered() {
            self.file = Some(file.expect("every chunk lies in a binlog file"));
        }
    }

    pub(crate) fn body_read(&mut self, body: Bytes) {
        match self.answered() {
            Some(Question::Header(span)) => self.header = Some((span, body)),
            Some(Question::Table(_)) => {
                let chunk = Chunk::parse(&body).expect("what was applied is a chunk");
                self.table = Some(chunk.transactions);
            }
            Some(Question::Events(span)) => self.events_read(span, body),
            Some(
                Question::Ahead(..) | Question::Rows(..) | Question::File(_) | Question::Files(_),
            )
            | None => {}
        }
    }
}
