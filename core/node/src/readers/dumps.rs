//! Manages the binlog dumps running on this node.

use std::collections::BTreeMap;

use kingbus_api::dump::{DumpRequest, ReaderKind};
use kingbus_api::dump_errors::{DumpError, FATAL_ERROR_READING_BINLOG, purged_text};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, ReplicaId, Span, TICK_MS};
use serde::Serialize;

use super::cursor::{Cursor, CursorEffect, CursorUsage, View};
use super::freshness::Freshness;
use super::pacing::{BACKLOG_MS_MIN, PacedReaders, Pacing, Progress};
use crate::consensus::Consensus;
use crate::disk_reads::Reads;
use crate::ingest::Ingest;
use crate::io::{Effect, Event, ReplicaEffect, ReplicaInput};
use crate::maintenance::Maintenance;
use crate::state::{Effects, NodeState};

/// Cursors by connection.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Replicas {
    pub(super) cursors: BTreeMap<ReplicaId, Cursor>,
    pacing: Pacing,
    paced: Option<PacedReaders>,
}

impl Replicas {
    /// Returns the first entry that any replica needs, or the maximum index if there are no
    /// replicas.
    pub(crate) fn needs(&self) -> Index {
        let needs = self.pinning().map(Cursor::needs);
        needs.min().unwrap_or(Index(u64::MAX))
    }

    /// Whether a client waits because it has GTIDs of the source that this node does not.
    pub(crate) fn is_any_ahead(&self) -> bool {
        self.cursors.values().any(Cursor::is_ahead)
    }

    /// Returns the oldest entry needed and the client that needs it.
    pub(crate) fn slowest_client(&self) -> Option<(Index, &str)> {
        let needs = self.pinning();
        let needs = needs.map(|cursor| (cursor.needs(), &*cursor.request.client));
        needs.min()
    }

    /// Returns the cursors that are listed as replicas.
    pub(crate) fn clients(&self) -> impl Iterator<Item = &Cursor> {
        self.cursors
            .values()
            .filter(|cursor| cursor.request.reader == ReaderKind::Client)
    }

    /// Returns the cursors that keep binlog from being purged.
    fn pinning(&self) -> impl Iterator<Item = &Cursor> {
        self.cursors
            .values()
            .filter(|cursor| cursor.request.reader != ReaderKind::Background)
    }

    /// Returns the number of dumps.
    pub(crate) fn dumps(&self) -> usize {
        self.cursors.len()
    }

    /// Returns the field-wise maximum memory usage over all dumps.
    pub(crate) fn usage(&self) -> CursorUsage {
        let usage = self.cursors.values().map(Cursor::usage);
        usage.fold(CursorUsage::default(), CursorUsage::max_each)
    }
}

/// Starts, advances and ends binlog dumps.
pub(crate) struct DumpHandler<'a> {
    pub(crate) replicas: &'a mut Replicas,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a Consensus,
    pub(crate) ingest: &'a Ingest,
    pub(crate) freshness: &'a Freshness,
    pub(crate) maintenance: &'a Maintenance,
    pub(crate) reads: &'a mut Reads,
    pub(crate) out: &'a mut Effects,
}

impl DumpHandler<'_> {
    fn cursor_view(&self) -> View<'_> {
        View::new(self.node, self.consensus, self.ingest)
    }

    pub(crate) fn handle_input(&mut self, input: ReplicaInput) {
        match input {
            ReplicaInput::Dump { replica, request } => self.start_dump(replica, request),
            ReplicaInput::Drained { replica, bytes } => {
                self.with_cursor(replica, |cursor, _| cursor.drained(bytes));
            }
            ReplicaInput::Closed { replica } => {
                self.replicas.cursors.remove(&replica);
                self.reads.forget(replica);
            }
            ReplicaInput::Acknowledged { replica, at } => {
                self.with_cursor(replica, |cursor, _| {
                    if cursor.acknowledged.is_none() || !injected(Bug::AcknowledgementForgotten) {
                        cursor.acknowledged = Some(at);
                    }
                });
            }
        }
    }

    fn start_dump(&mut self, replica: ReplicaId, mut request: DumpRequest) {
        if !self.freshness.serves() {
            return self
                .out
                .push_back(Effect::Replica(ReplicaEffect::Close { replica }));
        }
        if let Some(text) = self.node.applied.abandoned().refusal(&request) {
            return self.refuse(replica, DumpError::Abandoned, text);
        }
        // A GTID position has to be resolved first.
        if !request.is_by_gtid_position() {
            request.skip_beyond_limit(&self.node.applied.executed);
            let missing = self.node.applied.purged.minus(&request.executed);
            if request.place.is_none() && !missing.is_empty() {
                let text = purged_text(&request.executed, &missing);
                return self.refuse(replica, DumpError::Purged, text);
            }
        }
        self.end_superseded_dump(&request);
        let cursor = Cursor::new(request, &self.cursor_view());
        self.replicas.cursors.insert(replica, cursor);
    }

    /// Ends the earlier dump of a replica that reconnects, as a MySQL source does.
    fn end_superseded_dump(&mut self, request: &DumpRequest) {
        let same = |cursor: &Cursor| match (&cursor.request.uuid, &request.uuid) {
            (Some(old), Some(new)) => old == new,
            (None, None) => request.server_id != 0 && cursor.request.server_id == request.server_id,
            (Some(_), None) | (None, Some(_)) => false,
        };
        let old = self
            .replicas
            .cursors
            .iter()
            .find(|(_, cursor)| same(cursor))
            .map(|(id, _)| *id);
        if let Some(old) = old {
            self.replicas.cursors.remove(&old);
            self.reads.forget(old);
            self.refuse(
                old,
                DumpError::Superseded,
                "A replica with the same server_uuid/server_id as this replica has connected to the \
                 source"
                    .to_owned(),
            );
        }
    }

    /// Ends a dump that needs an unreadable body. Unless the data is lost, the replica can get it
    /// from another node, or from this one after the repair.
    pub(crate) fn end_unreadable_dump(&mut self, replica: ReplicaId, span: Span) {
        self.replicas.cursors.remove(&replica);
        match self.maintenance.corrupt_ranges().refusal(span) {
            Some(text) => self.refuse(replica, DumpError::DataLost, text),
            None => self
                .out
                .push_back(Effect::Replica(ReplicaEffect::Close { replica })),
        }
    }

    fn refuse(&mut self, replica: ReplicaId, reason: DumpError, text: String) {
        let (code, state) = (FATAL_ERROR_READING_BINLOG, "HY000");
        self.out.push_back(Effect::Replica(ReplicaEffect::Refuse {
            replica,
            reason,
            code,
            state,
            text,
        }));
    }

    /// Calls `act` on a replica's cursor if it still exists.
    pub(crate) fn with_cursor(
        &mut self,
        replica: ReplicaId,
        act: impl FnOnce(&mut Cursor, &View<'_>),
    ) {
        if let Some(mut cursor) = self.replicas.cursors.remove(&replica) {
            act(&mut cursor, &self.cursor_view());
            self.replicas.cursors.insert(replica, cursor);
        }
    }

    /// Advances all cursors. If this node's data is stale, it closes the dumps instead: those that
    /// are caught up at once, and the others when they catch up or stall.
    pub(crate) fn advance(&mut self) {
        let serves = self.freshness.serves();
        let is_untrusted = self.node.untrusted_reason().is_some();
        let abandonments = self.node.applied.catalog.safeguards.abandonments.len();
        let mut effects = Vec::new();
        let mut cursors = std::mem::take(&mut self.replicas.cursors);
        cursors.retain(|replica, cursor| {
            // It is judged again when it reconnects.
            let is_outdated = cursor
                .abandonments
                .is_some_and(|known| known != abandonments);
            if !is_untrusted && !is_outdated {
                cursor.advance(&self.cursor_view(), &mut effects);
                self.execute(*replica, cursor, &mut effects);
            }
            let over = !serves && (cursor.at_end(&self.cursor_view()) || cursor.is_stuck());
            let ends = is_untrusted || is_outdated || over;
            if ends {
                let replica = *replica;
                self.reads.forget(replica);
                self.out
                    .push_back(Effect::Replica(ReplicaEffect::Close { replica }));
            }
            !ends
        });
        self.replicas.cursors = cursors;
    }

    /// Closes the dumps that still need entries that were just purged. When they reconnect, they
    /// get an error that names what is missing.
    pub(crate) fn end_purged_cursors(&mut self) {
        let first = self.node.applied.first();
        self.close_dumps(|cursor| cursor.reads() < first);
    }

    /// Does the same for the clients that are missing GTIDs which the store has just skipped. A sink's tables
    /// become stale instead, and a client by position is refused when it gets there.
    pub(crate) fn end_cursors_at_gap(&mut self) {
        let skipped = &self.node.applied.skipped;
        self.close_dumps(|cursor| {
            cursor.request.reader == ReaderKind::Client
                && !cursor.is_by_position()
                && !cursor.request.executed.contains_set(skipped)
        });
    }

    fn close_dumps(&mut self, is_over: impl Fn(&Cursor) -> bool) {
        let ended = (self.replicas.cursors).extract_if(.., |_, cursor| is_over(cursor));
        let ended: Vec<ReplicaId> = ended.map(|(replica, _)| replica).collect();
        for replica in ended {
            self.reads.forget(replica);
            self.out
                .push_back(Effect::Replica(ReplicaEffect::Close { replica }));
        }
    }

    pub(crate) fn tick(&mut self, progress: Progress) {
        let bytes_s = self.replicas.pacing.tick(progress);
        self.pace(bytes_s);
        let mut effects = Vec::new();
        let mut cursors = std::mem::take(&mut self.replicas.cursors);
        for (replica, cursor) in &mut cursors {
            cursor.tick(&self.cursor_view(), &mut effects);
            self.execute(*replica, cursor, &mut effects);
        }
        self.replicas.cursors = cursors;
    }

    fn pace(&mut self, bytes_s: Option<u64>) {
        // Without a quorum or during a failover, commits wait for something else, perhaps for a reader.
        let intents = &self.node.applied.catalog.failover_state.intents;
        let bytes_s = bytes_s.filter(|_| self.freshness.serves() && intents.operation.is_none());
        if bytes_s.is_none() && self.replicas.paced.is_none() {
            return;
        }
        let cursors = &mut self.replicas.cursors;
        let with_backlog = cursors.iter().filter(|(_, cursor)| {
            cursor.request.reader != ReaderKind::Background
                && cursor.caught_up_at.after_ms(BACKLOG_MS_MIN) <= self.node.now
        });
        let with_backlog = with_backlog.map(|(replica, _)| *replica);
        let paced = bytes_s.map(|bytes_s| PacedReaders::sharing(bytes_s, with_backlog.collect()));
        for (replica, cursor) in cursors {
            let bytes_s = paced.as_ref().and_then(|paced| paced.bytes_s_of(*replica));
            cursor.allow(bytes_s.map(|bytes_s| bytes_s * TICK_MS / 1_000));
        }
        if self.replicas.paced != paced {
            self.replicas.paced.clone_from(&paced);
            self.out
                .push_back(Effect::Event(Event::ReadersPaced(paced)));
        }
    }

    fn execute(
        &mut self,
        replica: ReplicaId,
        cursor: &mut Cursor,
        effects: &mut Vec<CursorEffect>,
    ) {
        let is_all = cursor.at_end(&self.cursor_view());
        for effect in effects.drain(..) {
            match effect {
                CursorEffect::Send { head, body } => {
                    if let Some(text) =
                        body.and_then(|body| self.maintenance.corrupt_ranges().refusal(body.span))
                    {
                        cursor.ended = !injected(Bug::RefusedDumpGoesOn);
                        return self.refuse(replica, DumpError::DataLost, text);
                    }
                    let send = ReplicaEffect::Send {
                        replica,
                        head,
                        body,
                        is_all,
                    };
                    self.out.push_back(Effect::Replica(send));
                }
                CursorEffect::Read(read) => {
                    let has = &cursor.request.executed;
                    self.reads
                        .read_for_replica(self.out, replica, |token| read.effect(token, has));
                }
                CursorEffect::GapAnnounced(end) => {
                    let client = cursor.request.client.clone();
                    self.out
                        .push_back(Effect::Event(Event::GapAnnounced { client, end }));
                }
                CursorEffect::Refuse(reason, text) => self.refuse(replica, reason, text),
                CursorEffect::Close => self
                    .out
                    .push_back(Effect::Replica(ReplicaEffect::Close { replica })),
                CursorEffect::Eof => self
                    .out
                    .push_back(Effect::Replica(ReplicaEffect::Eof { replica })),
            }
        }
    }
}
