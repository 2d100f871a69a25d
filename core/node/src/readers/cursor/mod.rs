//! Tracks and advances one replica's position in the stream.
//!
//! A cursor iterates over the index rows. It skips the GTIDs that the replica has, one by one,
//! until none of them can occur any more. At the start, and after skipping many consecutive rows,
//! it looks up the last checkpoint up to which the replica has everything, and jumps there.

mod announce;
mod chunk;
mod disk_reads;
mod gaps;
mod gtid_position;
mod in_flight;
mod large_transactions;
mod sent_gtids;
mod start_position;
mod usage;

use std::collections::VecDeque;

use bytes::Bytes;
use kingbus_api::abandonment::Abandoned;
use kingbus_api::dump::{DumpRequest, Gaps, OnAbandoned};
use kingbus_api::dump_errors::DumpError;
use kingbus_api::states::ReplicaState;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Coordinate, Index, Slice, Span, TICK_MS, Tick};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_log::chunk::{Part, Transaction};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::index::{BinlogFile, Content, Row};
use serde::Serialize;

pub(crate) use self::disk_reads::ReadRequest;
use self::gaps::LeadingGap;
use self::in_flight::InFlight;
use self::sent_gtids::Sent;
pub(crate) use self::start_position::FIRST_POSITION;
use self::start_position::Start;
pub(crate) use self::usage::CursorUsage;
use crate::config::{CONTACT_LOST_MS, CURSOR_SKIPPED_ROWS_MAX, REPLICA_CREDIT_BYTES};
use crate::consensus::{Consensus, RaftLog};
use crate::ingest::Ingest;
use crate::state::NodeState;

/// A cursor's read-only view of its node.
pub(crate) struct View<'a> {
    pub(crate) applied: &'a Applied,
    pub(crate) log: &'a RaftLog,
    pub(crate) now: Tick,
    pub(crate) unix_s: Option<u64>,
    pub(crate) server_id: u32,
    /// Whether this node is the leader.
    pub(crate) is_leader: bool,
    /// The source's own transactions (for MariaDB, all), and when it was queried.
    pub(crate) source_gtids: Option<(&'a GtidSet, Tick)>,
}

impl<'a> View<'a> {
    pub(crate) fn new(
        node: &'a NodeState,
        consensus: &'a Consensus,
        ingest: &'a Ingest,
    ) -> View<'a> {
        View {
            applied: &node.applied,
            log: consensus.log(),
            now: node.now,
            unix_s: node.unix_s(),
            server_id: node.config.server_id,
            is_leader: consensus.is_leader(),
            source_gtids: ingest.source_gtids(),
        }
    }

    /// Returns the GTIDs with the source's UUID that a client has and the cluster does not.
    fn ahead(&self, executed: &GtidSet) -> GtidSet {
        match &self.applied.catalog.identity {
            Some(identity) => {
                let own = executed.of_uuid(identity.server_uuid);
                own.minus(&self.applied.executed)
            }
            None => GtidSet::new(),
        }
    }

    /// Returns the last entry that may be served.
    fn visible(&self) -> Index {
        match injected(Bug::ServedUncommitted) {
            true => self.log.last(),
            false => self.applied.visible(),
        }
    }
}

/// An effect that a cursor requests.
#[derive(Debug)]
pub(crate) enum CursorEffect {
    /// Send generated events, then stored ones. If both are empty, this signals that the replica is
    /// caught up.
    Send { head: Bytes, body: Option<Slice> },
    /// Read from the disk.
    Read(ReadRequest),
    /// The client was sent an incident for the gap before this position.
    GapAnnounced(Coordinate),
    /// End the dump with this error.
    Refuse(DumpError, String),
    /// End the dump so that the client can try another node.
    Close,
    /// A non-blocking dump has reached the end.
    Eof,
}

/// The state of one replica's dump.
#[derive(Debug, Serialize)]
pub(crate) struct Cursor {
    /// The dump request. Sent GTIDs are added to its executed set for as long as that matters.
    pub(crate) request: DumpRequest,
    /// GTIDs that the replica has and that may still occur in the log.
    pub(crate) remaining: GtidSet,
    start: Start,
    leading_gap: LeadingGap,
    first_file_gaps: Gaps,
    /// The domains of a MariaDB client's position that were not stored when the dump started.
    foreign_domains: Vec<u32>,
    /// Whether the dump started from such a position.
    is_by_gtid_position: bool,
    /// When the dump was requested.
    requested_at: Tick,
    /// The file ordinal and the position, if the client requested a position in the middle of a
    /// file.
    pub(crate) begins_inside: Option<(u64, u64)>,
    /// The ordinal and name of the file that the client requested, until the first jump.
    pub(crate) begins_in: Option<(u64, String)>,
    /// The next entry to process.
    pub(crate) next: Index,
    /// Rows from the index, ascending.
    rows: VecDeque<Row>,
    /// Rows skipped since the last send.
    skipped_rows: usize,
    /// Where to resume the search for the last part of the transaction at `next`.
    probe: Option<Index>,
    /// Parts up to here belong to complete transactions.
    complete_until: Index,
    /// The next file to announce, once it has been read from the index.
    pub(crate) file: Option<BinlogFile>,
    /// The entry that starts a file and contains its header, or the one after a gap.
    pub(crate) header: Option<(Span, Bytes)>,
    /// The file most recently announced to the replica.
    pub(crate) announced: Option<BinlogFile>,
    /// The replica has been sent the end of the announced file, and considers the next file to be
    /// the current one.
    pub(crate) rotated: bool,
    /// Position in the announced file up to which everything has been sent or skipped.
    pub(crate) position: u64,
    /// Something has been skipped since the last event.
    skipped: bool,
    /// Number of transactions before `next`. Maintained only if the client requested SCNs.
    transactions: u64,
    /// The SCN that the client currently has, if it requested SCNs.
    announced_scn: Option<Scn>,
    /// The transactions of the entry at `next`, if some of them must be skipped.
    pub(crate) table: Option<Vec<Transaction>>,
    credit: i64,
    /// The bytes that it may still send, while it is [paced](super::pacing).
    allowance: Option<i64>,
    in_flight: InFlight,
    /// The GTIDs sent in this dump, if it started from a GTID set.
    sent: Option<Sent>,
    /// More entries followed the last send.
    has_more: bool,
    /// The replica was caught up at the last tick.
    caught_up: bool,
    /// When the replica was last caught up, or when the dump started.
    pub(crate) caught_up_at: Tick,
    /// The position that a semi-sync replica has acknowledged.
    pub(crate) acknowledged: Option<Coordinate>,
    last_sent: Tick,
    pending_read: Option<ReadRequest>,
    /// How long the disk read has been pending.
    pending_ticks: u64,
    pub(crate) ended: bool,
    /// The number of abandonments that the dump allows for, unless it wants the stored bytes.
    pub(crate) abandonments: Option<usize>,
    /// What a dump from a binlog position must not reach.
    barred: Option<Box<Abandoned>>,
    /// The file ordinal and the position at which such a dump has started.
    started_at: Option<(u64, u64)>,
}

/// Whether the cursor made progress.
pub(crate) enum Step {
    Progressed,
    Wait,
}

impl Cursor {
    /// Creates a cursor for a replica whose GTID set includes everything that has been purged.
    pub(crate) fn new(request: DumpRequest, view: &View<'_>) -> Cursor {
        let mut cursor = Cursor {
            remaining: GtidSet::new(),
            start: Start::Found,
            leading_gap: LeadingGap::None,
            first_file_gaps: request.gaps,
            foreign_domains: Vec::new(),
            is_by_gtid_position: request.is_by_gtid_position(),
            requested_at: view.now,
            begins_inside: None,
            begins_in: None,
            next: Index(1),
            rows: VecDeque::new(),
            skipped_rows: 0,
            probe: None,
            complete_until: Index(0),
            file: None,
            header: None,
            announced: None,
            rotated: false,
            position: 0,
            skipped: false,
            transactions: 0,
            announced_scn: None,
            table: None,
            credit: REPLICA_CREDIT_BYTES as i64,
            allowance: None,
            in_flight: InFlight::default(),
            sent: Some(Sent::default()),
            has_more: false,
            caught_up: false,
            caught_up_at: view.now,
            acknowledged: None,
            last_sent: view.now,
            pending_read: None,
            pending_ticks: 0,
            ended: false,
            abandonments: match request.on_abandoned {
                OnAbandoned::Send => None,
                OnAbandoned::Refuse => Some(view.applied.catalog.safeguards.abandonments.len()),
                OnAbandoned::Decode(known) => Some(known),
            },
            barred: view.applied.abandoned().barring(&request).map(Box::new),
            started_at: None,
            request,
        };
        if let Some(coordinate) = cursor.request.place.take() {
            let from = view.applied.first();
            cursor.resume_after(Index(from.0 - 1), &GtidSet::new(), 0);
            cursor.start = Start::Named { coordinate, from };
            cursor.sent = None;
            return cursor;
        }
        cursor.begin(view);
        if cursor.is_by_gtid_position || !view.ahead(&cursor.request.executed).is_empty() {
            cursor.start = Start::Ahead { again: view.now };
        }
        cursor
    }

    /// Starts at the first transaction that the client is missing.
    fn begin(&mut self, view: &View<'_>) {
        let applied = view.applied;
        if self.request.executed.contains_set(&applied.executed) {
            self.resume_after(view.visible(), &applied.executed, applied.transactions());
        } else {
            let before = Index(applied.first().0 - 1);
            self.resume_after(before, &applied.purged, applied.purged_transactions());
            self.skipped_rows = CURSOR_SKIPPED_ROWS_MAX;
        }
    }

    /// Resumes after entry `before`. `executed` and `transactions` are the GTIDs and the
    /// transaction count up to that entry; the replica has all of them.
    fn resume_after(&mut self, before: Index, executed: &GtidSet, transactions: u64) {
        self.next = before.next();
        self.transactions = transactions;
        self.remaining = self.request.executed.minus(executed);
        if injected(Bug::KnownForgotten) {
            self.remaining = GtidSet::new();
        }
        self.skipped = !self.request.executed.is_empty();
        self.begins_in = None;
    }

    /// Returns the first entry that the cursor will read. If a file's header still has to be sent,
    /// that is the file's first entry, even if the dump resumes later in the file.
    pub(crate) fn reads(&self) -> Index {
        let file = self.file.as_ref();
        file.map_or(self.next, |file| self.next.min(file.first))
    }

    /// Returns the first entry that must be retained. Data still in flight is read again if the
    /// connection is lost.
    pub(crate) fn needs(&self) -> Index {
        let in_flight = self.in_flight.first(self.caught_up);
        in_flight.map_or(self.reads(), |entry| entry.min(self.reads()))
    }

    pub(crate) fn is_by_position(&self) -> bool {
        self.sent.is_none()
    }

    pub(crate) fn is_ahead(&self) -> bool {
        matches!(self.start, Start::Ahead { .. })
    }

    pub(crate) fn state(&self, view: &View<'_>) -> ReplicaState {
        if matches!(self.pending_read, Some(ReadRequest::Ahead(..)))
            || !matches!(self.start, Start::Found)
        {
            ReplicaState::Locating
        } else if self.at_end(view) {
            ReplicaState::Waiting
        } else {
            ReplicaState::Streaming
        }
    }

    /// Whether everything available has been sent.
    pub(crate) fn at_end(&self, view: &View<'_>) -> bool {
        self.next > view.visible()
    }

    /// Returns the cluster's GTIDs that the client is missing, as far as this node knows, or `None`
    /// if it started from a binlog position.
    pub(crate) fn missing_gtids(&self, view: &View<'_>) -> Option<GtidSet> {
        if self.at_end(view) {
            return Some(GtidSet::new());
        }
        let sent = self.sent.as_ref()?;
        let mut missing_gtids = view.applied.executed.minus(&self.request.executed);
        sent.subtract_from(&mut missing_gtids);
        missing_gtids.subtract(&view.applied.purged);
        Some(missing_gtids)
    }

    /// Whether a disk read that the cursor needs has stalled.
    pub(crate) fn is_stuck(&self) -> bool {
        self.pending_ticks * TICK_MS > CONTACT_LOST_MS
    }

    pub(crate) fn drained(&mut self, bytes: u64) {
        self.credit = (self.credit + bytes as i64).min(REPLICA_CREDIT_BYTES as i64);
        self.in_flight.drained(bytes);
    }

    /// Adds to its allowance. `None` ends the pacing.
    pub(crate) fn allow(&mut self, bytes: Option<u64>) {
        let left = self.allowance.unwrap_or(0);
        let added = bytes.map(|bytes| left.saturating_add_unsigned(bytes));
        // What is in flight keeps the link busy, so nothing is saved up until half of that has drained.
        let bytes_max = (self.credit - REPLICA_CREDIT_BYTES as i64 / 2).max(0);
        self.allowance = added.map(|bytes| bytes.min(bytes_max));
    }

    /// Advances as far as the credit and the loaded data allow.
    pub(crate) fn advance(&mut self, view: &View<'_>, effects: &mut Vec<CursorEffect>) {
        if !self.foreign_domains.is_empty() {
            self.check_foreign_domains(view, effects);
        }
        while self.pending_read.is_none() && !self.ended {
            match self.step(view, effects) {
                Step::Progressed => {}
                Step::Wait => break,
            }
        }
    }

    /// Sends a heartbeat if nothing has been sent for the period that the replica requested. No
    /// heartbeat is sent while a disk read is pending, so that a replica times out and tries
    /// another node if the read never completes.
    pub(crate) fn tick(&mut self, view: &View<'_>, effects: &mut Vec<CursorEffect>) {
        self.caught_up = self.at_end(view);
        if self.caught_up {
            self.caught_up_at = view.now;
        }
        if self.pending_read.is_some() {
            self.pending_ticks += 1;
            return;
        }
        let period = self.request.heartbeat_ms;
        let ends = injected(Bug::HeartbeatsEnd) && self.requested_at.after_ms(30_000) < view.now;
        let due = period > 0 && !ends && self.last_sent.after_ms(period) <= view.now;
        // A transaction can be split in the middle of an event, so nothing may be sent between its
        // parts.
        let inside = self.next <= self.complete_until;
        if due && !inside && self.announced.is_some() && !self.ended && self.credit > 0 {
            let head = self.heartbeat(self.position, view);
            self.send(head, None, view, effects);
        }
    }

    fn step(&mut self, view: &View<'_>, effects: &mut Vec<CursorEffect>) -> Step {
        if self.credit <= 0 {
            return Step::Wait;
        }
        if !matches!(self.start, Start::Found) {
            return self.find_start(view, effects);
        }
        if self.next > view.visible() {
            return self.end_step(view, effects);
        }
        if self.allowance.is_some_and(|bytes| bytes <= 0) {
            return Step::Wait;
        }
        if self.skipped_rows == CURSOR_SKIPPED_ROWS_MAX {
            return self.ask_ahead(view, effects);
        }
        if self.probe.is_some() {
            // The loaded rows are those of the look-ahead and do not include `next`.
            return self.probe_step(view, effects);
        }
        let Some(row) = self.row(self.next, view) else {
            return self.ask_rows(self.next, view, effects);
        };
        let Content::Chunk(chunk) = &row.content else {
            return self.skip_row();
        };
        if chunk.void {
            return self.skip_row();
        }
        let (span, chunk) = (row.span, chunk.clone());
        match chunk.part {
            Part::Whole => {}
            Part::First | Part::Middle | Part::Last if self.next <= self.complete_until => {}
            Part::First => return self.probe_step(view, effects),
            // The remainder of an abandoned transaction.
            Part::Middle | Part::Last => return self.skip_row(),
        }
        self.chunk_step(span, &chunk, view, effects)
    }

    /// Handles the end of the stream. The replica is still told the current file and position.
    fn end_step(&mut self, view: &View<'_>, effects: &mut Vec<CursorEffect>) -> Step {
        if !self.rows.is_empty() {
            self.rows = VecDeque::new();
        }
        let Some(file) = &view.applied.file else {
            return Step::Wait;
        };
        let position = view.applied.complete_position();
        let Some(announcement) = self.announce(file.ordinal, position, view, effects) else {
            return Step::Wait;
        };
        // An unfinished transaction may start after a gap, which a dump by position has not crossed yet.
        if self.sent.is_some() || view.applied.open.is_none() {
            self.position = position;
        }
        self.send(announcement.head, None, view, effects);
        let clock = self.clock(file.ordinal, 0, view);
        self.send(clock, None, view, effects);
        if self.skipped {
            self.skipped = false;
            let head = self.skip_marker(self.position, view);
            self.send(head, None, view, effects);
        }
        if std::mem::take(&mut self.has_more) && effects.is_empty() {
            // The remaining entries held nothing for a replica. Tell its connection that it is
            // caught up.
            let (head, body) = (Bytes::new(), None);
            effects.push(CursorEffect::Send { head, body });
        }
        if self.request.non_block {
            self.ended = true;
            effects.push(CursorEffect::Eof);
        }
        Step::Wait
    }

    fn skip_row(&mut self) -> Step {
        self.next = self.next.next();
        self.skipped_rows += 1;
        Step::Progressed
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
