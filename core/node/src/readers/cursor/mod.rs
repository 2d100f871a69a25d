//! The place of one replica in the stream, and how it moves.
//!
//! A cursor walks the rows of the index. GTIDs the replica has are passed over one by one until none of
//! them can come any more. Where it starts, and after it has passed over many rows in sequence, it asks for
//! the last checkpoint up to which the replica has everything, and jumps there.

mod chunk;
mod held;
mod parts;
mod place;
mod question;
mod sent;
mod undrained;

use std::collections::VecDeque;

use bytes::Bytes;
use kingbus_api::dump::DumpRequest;
use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{Coordinate, Index, Slice, Span, TICK_MS, Tick};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_log::chunk::{Part, Transaction};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::index::{BinlogFile, Content, Row};
use serde::Serialize;

pub(crate) use self::held::Held;
pub(crate) use self::place::FIRST_POSITION;
use self::place::Start;
pub(crate) use self::question::Question;
use self::sent::Sent;
use self::undrained::Undrained;
use crate::config::{CONTACT_LOST_MS, CURSOR_PASSED_ROWS_MAX, REPLICA_CREDIT_BYTES};
use crate::raft::raft_log::RaftLog;

/// What a cursor sees of its node.
pub(crate) struct View<'a> {
    pub(crate) applied: &'a Applied,
    pub(crate) log: &'a RaftLog,
    pub(crate) now: Tick,
    pub(crate) server_id: u32,
    /// Whether this node leads.
    pub(crate) leads: bool,
    /// What the source has of its own, and when it was asked.
    pub(crate) source_has: Option<(&'a GtidSet, Tick)>,
}

impl View<'_> {
    /// What a client has of the source's own transactions, and the store does not. Only since version 2 is
    /// the source asked for what it has.
    fn ahead(&self, executed: &GtidSet) -> GtidSet {
        match &self.applied.catalog.identity {
            Some(identity) if self.applied.speaks >= Version::SECOND => {
                let own = executed.of_uuid(identity.server_uuid);
                own.minus(&self.applied.executed)
            }
            Some(_) | None => GtidSet::new(),
        }
    }

    /// The last entry that may be served.
    fn visible(&self) -> Index {
        match planted(Bug::ServedUncommitted) {
            true => self.log.last(),
            false => self.applied.visible(),
        }
    }
}

/// What a cursor wants done.
#[derive(Debug)]
pub(crate) enum Act {
    /// Send events made here, then stored ones. There may be none of either: then it says that this was all.
    Send { head: Bytes, body: Option<Slice> },
    /// Ask the disk.
    Ask(Question),
    /// End the dump with this error.
    Refuse(String),
    /// End the dump: another node can do more for the client.
    Close,
    /// A non-blocking dump is at its end.
    Eof,
}

/// One replica's place.
#[derive(Debug, Serialize)]
pub(crate) struct Cursor {
    /// What it wants. What it is sent is added to the set it has, as long as that matters.
    pub(crate) request: DumpRequest,
    /// GTIDs the replica has that may still come.
    pub(crate) remaining: GtidSet,
    start: Start,
    /// When the dump was asked for.
    asked_at: Tick,
    /// The file in which the client begins at a place that it named, and where in it, if not at its head.
    pub(crate) begins_inside: Option<(u64, u64)>,
    /// That file's number and name, until something is jumped over.
    pub(crate) begins_in: Option<(u64, String)>,
    /// The entry to look at next.
    pub(crate) next: Index,
    /// Rows from the index, ascending.
    rows: VecDeque<Row>,
    /// Rows passed over since something was sent.
    passed_rows: usize,
    /// Where the search for the last part of the transaction at `next` goes on.
    probe: Option<Index>,
    /// Parts up to here belong to complete transactions.
    complete_until: Index,
    /// The file to be announced next, once the disk has named it.
    pub(crate) file: Option<BinlogFile>,
    /// An entry that begins a file.
    pub(crate) header: Option<(Span, Bytes)>,
    /// The file that the replica was told of last.
    pub(crate) announced: Option<BinlogFile>,
    /// The replica was sent the end of the announced file, and takes the next one's name for the present.
    pub(crate) rotated: bool,
    /// Position in the announced file up to which everything was sent or passed over.
    pub(crate) position: u64,
    /// Something was passed over since the last event.
    skipped: bool,
    /// How many transactions come before `next`, where somebody wants to know.
    transactions: u64,
    /// What the clock of a client shows that has one.
    told: Option<Scn>,
    /// The transactions of the entry at `next`, when some of them are to be passed over.
    pub(crate) table: Option<Vec<Transaction>>,
    credit: i64,
    undrained: Undrained,
    /// What this dump sent, if it began after a GTID set.
    sent: Option<Sent>,
    /// There was more behind what was sent last.
    lacks: bool,
    /// Everything there was at the last tick was sent.
    caught_up: bool,
    /// When that was so last, or the dump began.
    pub(crate) caught_up_at: Tick,
    /// Up to where it has everything, as a semi-synchronous replica says.
    pub(crate) acknowledged: Option<Coordinate>,
    last_sent: Tick,
    asked: Option<Question>,
    /// For so many ticks.
    asked_ticks: u64,
    pub(super) ended: bool,
}

/// Whether a step was made.
pub(crate) enum Step {
    Made,
    Wait,
}

impl Cursor {
    /// A cursor for a replica whose set contains everything that was purged.
    pub(crate) fn new(request: DumpRequest, view: &View<'_>) -> Cursor {
        let mut cursor = Cursor {
            remaining: GtidSet::new(),
            start: Start::Found,
            asked_at: view.now,
            begins_inside: None,
            begins_in: None,
            next: Index(1),
            rows: VecDeque::new(),
            passed_rows: 0,
            probe: None,
            complete_until: Index(0),
            file: None,
            header: None,
            announced: None,
            rotated: false,
            position: 0,
            skipped: false,
            transactions: 0,
            told: None,
            table: None,
            credit: REPLICA_CREDIT_BYTES as i64,
            undrained: Undrained::default(),
            sent: Some(Sent::default()),
            lacks: false,
            caught_up: false,
            caught_up_at: view.now,
            acknowledged: None,
            last_sent: view.now,
            asked: None,
            asked_ticks: 0,
            ended: false,
            request,
        };
        if let Some(place) = cursor.request.place.take() {
            let from = view.applied.first();
            cursor.go_on_after(Index(from.0 - 1), &GtidSet::new(), 0);
            cursor.start = Start::Named { place, from };
            cursor.sent = None;
            return cursor;
        }
        cursor.begin(view);
        if !view.ahead(&cursor.request.executed).is_empty() {
            cursor.start = Start::Ahead { again: view.now };
        }
        cursor
    }

    /// Begins with the first transaction that the client lacks.
    fn begin(&mut self, view: &View<'_>) {
        let applied = view.applied;
        if self.request.executed.contains_set(&applied.executed) {
            self.go_on_after(view.visible(), &applied.executed, applied.transactions());
        } else {
            let before = Index(applied.first().0 - 1);
            self.go_on_after(before, &applied.purged, applied.purged_transactions());
            self.passed_rows = CURSOR_PASSED_ROWS_MAX;
        }
    }

    /// Goes on after entry `before`, up to which these were executed, so many transactions. All of them the
    /// replica has.
    fn go_on_after(&mut self, before: Index, executed: &GtidSet, transactions: u64) {
        self.next = before.next();
        self.transactions = transactions;
        self.remaining = self.request.executed.minus(executed);
        if planted(Bug::KnownForgotten) {
            self.remaining = GtidSet::new();
        }
        self.skipped = !self.request.executed.is_empty();
        self.begins_in = None;
    }

    /// The first entry it will read. A file whose header is still to be sent it reads from its first one on,
    /// also when it goes on behind it.
    pub(crate) fn reads(&self) -> Index {
        let file = self.file.as_ref();
        file.map_or(self.next, |file| self.next.min(file.first))
    }

    /// The first entry that it needs: what it may not have got yet is read again when its connection is lost.
    pub(crate) fn needs(&self) -> Index {
        let undrained = self.undrained.first(self.caught_up);
        undrained.map_or(self.reads(), |entry| entry.min(self.reads()))
    }

    pub(crate) fn state(&self, view: &View<'_>) -> &'static str {
        if matches!(self.asked, Some(Question::Ahead(..))) || !matches!(self.start, Start::Found) {
            "locating"
        } else if self.at_end(view) {
            "waiting"
        } else {
            "streaming"
        }
    }

    /// Whether everything there is was sent.
    pub(crate) fn at_end(&self, view: &View<'_>) -> bool {
        self.next > view.visible()
    }

    /// GTIDs of the store that the client has not got from anybody, as far as this node knows. None: it began
    /// at a place that it named.
    pub(crate) fn lacking(&self, view: &View<'_>) -> Option<GtidSet> {
        if self.at_end(view) || planted(Bug::LackingForgotten) {
            return Some(GtidSet::new());
        }
        let sent = self.sent.as_ref()?;
        let mut lacking = view.applied.executed.minus(&self.request.executed);
        sent.subtract_from(&mut lacking);
        lacking.subtract(&view.applied.purged);
        Some(lacking)
    }

    /// Whether the disk does not answer what it needs to go on.
    pub(crate) fn is_stuck(&self) -> bool {
        self.asked_ticks * TICK_MS > CONTACT_LOST_MS
    }

    pub(crate) fn drained(&mut self, bytes: u64) {
        self.credit = (self.credit + bytes as i64).min(REPLICA_CREDIT_BYTES as i64);
        self.undrained.drained(bytes);
    }

    /// Moves on as far as credit and what is known allow.
    pub(crate) fn advance(&mut self, view: &View<'_>, acts: &mut Vec<Act>) {
        while self.asked.is_none() && !self.ended {
            match self.step(view, acts) {
                Step::Made => {}
                Step::Wait => break,
            }
        }
    }

    /// Sends a heartbeat when nothing was sent for the time the replica asked for. A replica for which there
    /// is more hears nothing while that cannot be found: it is to look for another node.
    pub(crate) fn tick(&mut self, view: &View<'_>, acts: &mut Vec<Act>) {
        self.caught_up = self.at_end(view);
        if self.caught_up {
            self.caught_up_at = view.now;
        }
        if self.asked.is_some() {
            self.asked_ticks += 1;
            return;
        }
        let period = self.request.heartbeat_ms;
        let ends = planted(Bug::HeartbeatsEnd) && self.asked_at.after_ms(30_000) < view.now;
        let due = period > 0 && !ends && self.last_sent.after_ms(period) <= view.now;
        // Parts of a transaction are cut inside of events: nothing may come between them.
        let inside = self.next <= self.complete_until;
        if due && !inside && self.announced.is_some() && !self.ended && self.credit > 0 {
            let head = self.heartbeat(self.position, view);
            self.send(head, None, view, acts);
        }
    }

    fn step(&mut self, view: &View<'_>, acts: &mut Vec<Act>) -> Step {
        if self.credit <= 0 && !planted(Bug::CreditIgnored) {
            return Step::Wait;
        }
        if !matches!(self.start, Start::Found) {
            return self.find_start(view, acts);
        }
        if self.next > view.visible() {
            return self.end_step(view, acts);
        }
        if self.passed_rows == CURSOR_PASSED_ROWS_MAX {
            return self.ask_ahead(view, acts);
        }
        if self.probe.is_some() {
            // The rows at hand are those ahead, not the one at `next`.
            return self.probe_step(view, acts);
        }
        let Some(row) = self.row(self.next, view) else {
            return self.ask_rows(self.next, view, acts);
        };
        let Content::Chunk(chunk) = &row.content else {
            return self.pass();
        };
        if chunk.void {
            return self.pass();
        }
        let (span, chunk) = (row.span, chunk.clone());
        match chunk.part {
            Part::Whole => {}
            Part::First | Part::Middle | Part::Last if self.next <= self.complete_until => {}
            Part::First => return self.probe_step(view, acts),
            // What is left of a transaction that was given up.
            Part::Middle | Part::Last => return self.pass(),
        }
        self.chunk_step(span, &chunk, view, acts)
    }

    /// Nothing more to send: the replica still learns the file, and where in it the stream stands.
    fn end_step(&mut self, view: &View<'_>, acts: &mut Vec<Act>) -> Step {
        if !self.rows.is_empty() {
            self.rows = VecDeque::new();
        }
        let Some(file) = &view.applied.file else {
            return Step::Wait;
        };
        let position = view.applied.complete_position();
        let Some(announcement) = self.announce(file.ordinal, position, view, acts) else {
            return Step::Wait;
        };
        self.position = position;
        self.send(announcement.head, None, view, acts);
        let clock = self.clock(file.ordinal, 0, view);
        self.send(clock, None, view, acts);
        if self.skipped {
            self.skipped = false;
            let head = self.heartbeat(self.position, view);
            self.send(head, None, view, acts);
        }
        if std::mem::take(&mut self.lacks) && acts.is_empty() {
            // What was behind it is nothing for a replica. Its connection is told that this was all.
            let (head, body) = (Bytes::new(), None);
            acts.push(Act::Send { head, body });
        }
        if self.request.non_block {
            self.ended = true;
            acts.push(Act::Eof);
        }
        Step::Wait
    }

    fn pass(&mut self) -> Step {
        self.next = self.next.next();
        self.passed_rows += 1;
        Step::Made
    }

    fn row<'a>(&'a self, index: Index, view: &'a View<'_>) -> Option<&'a Row> {
        match view.log.meta(index) {
            Some(meta) => Some(&meta.row),
            None => {
                let first = self.rows.front()?.index;
                let row = self.rows.get(index.0.checked_sub(first.0)? as usize)?;
                assert_eq!(row.index, index, "rows have no gap");
                Some(row)
            }
        }
    }
}
