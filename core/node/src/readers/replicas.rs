//! Manages the binlog dumps running on this node.

use std::collections::BTreeMap;

use kingbus_api::dump::DumpRequest;
use kingbus_api::dump_errors::{DumpError, FATAL_ERROR_READING_BINLOG, purged_text};
use kingbus_api::report::ReplicaReport;
use kingbus_api::status::ReplicaStatus;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Coordinate, Index, ReplicaId, Span, TICK_MS};
use kingbus_binlog::gtid::GtidSet;
use serde::Serialize;

use super::cursor::{Cursor, CursorEffect, CursorUsage, View};
use crate::Node;
use crate::port::{Effect, ReplicaEffect, ReplicaInput};

/// Cursors by connection.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Replicas {
    cursors: BTreeMap<ReplicaId, Cursor>,
    /// The first entry that any replica needed at the last tick, which is reported to the leader.
    /// Initially 0, which pins everything.
    pub(crate) slowest: Index,
}

impl Replicas {
    /// Returns the first entry that any replica needs, or the maximum index if there are no
    /// replicas.
    pub(crate) fn needs(&self) -> Index {
        let needs = self.cursors.values().map(Cursor::needs);
        needs.min().unwrap_or(Index(u64::MAX))
    }
}

impl Replicas {
    /// Returns the oldest entry needed and the client that needs it.
    pub(crate) fn slowest_client(&self) -> Option<(Index, &str)> {
        let needs = self.cursors.values();
        let needs = needs.map(|cursor| (cursor.needs(), &*cursor.request.client));
        needs.min()
    }

    /// Returns the number of dumps.
    pub(crate) fn dumps(&self) -> usize {
        self.cursors.len()
    }

    /// Returns the field-wise maximum memory usage over all dumps.
    pub(crate) fn held(&self) -> CursorUsage {
        let held = self.cursors.values().map(Cursor::held);
        held.fold(CursorUsage::default(), CursorUsage::max_each)
    }
}

impl Node {
    pub(crate) fn replica_input(&mut self, input: ReplicaInput) {
        match input {
            ReplicaInput::Dump { replica, request } => self.dump_asked(replica, request),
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

    fn dump_asked(&mut self, replica: ReplicaId, request: DumpRequest) {
        if !self.freshness.serves() {
            return self
                .out
                .push_back(Effect::Replica(ReplicaEffect::Close { replica }));
        }
        let missing = self.applied.purged.minus(&request.executed);
        if request.place.is_none() && !missing.is_empty() && !injected(Bug::PurgedNotMissed) {
            let text = purged_text(&request.executed, &missing);
            return self.refuse(replica, DumpError::Purged, text);
        }
        self.end_same_replica(&request);
        let cursor = Cursor::new(request, &self.view());
        self.replicas.cursors.insert(replica, cursor);
    }

    /// Ends the earlier dump of a replica that reconnects, as a MySQL source does.
    fn end_same_replica(&mut self, request: &DumpRequest) {
        let same = |cursor: &Cursor| match (&cursor.request.uuid, &request.uuid) {
            (Some(old), Some(new)) => old == new,
            (None, None) => request.server_id != 0 && cursor.request.server_id == request.server_id,
            (Some(_), None) | (None, Some(_)) => false,
        };
        let old = self
            .replicas
            .cursors
            .iter()
            .find(|(_, cursor)| same(cursor) && !injected(Bug::OldDumpKept))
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
    pub(super) fn send_away(&mut self, replica: ReplicaId, span: Span) {
        self.replicas.cursors.remove(&replica);
        match self.maintenance.flaws.refusal(span) {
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

    fn view(&self) -> View<'_> {
        View {
            applied: &self.applied,
            log: self.log(),
            now: self.now,
            server_id: self.config.server_id,
            leads: self.is_leader(),
            source_has: self.ingest.source_has.as_ref().map(|(has, at)| (has, *at)),
        }
    }

    /// Calls `act` on a replica's cursor if it still exists.
    pub(crate) fn with_cursor(
        &mut self,
        replica: ReplicaId,
        act: impl FnOnce(&mut Cursor, &View<'_>),
    ) {
        if let Some(mut cursor) = self.replicas.cursors.remove(&replica) {
            act(&mut cursor, &self.view());
            self.replicas.cursors.insert(replica, cursor);
        }
    }

    /// Advances all cursors. If this node's data is stale, it closes the dumps instead: those that
    /// are caught up at once, and the others when they catch up or stall.
    pub(crate) fn advance_replicas(&mut self) {
        let serves = self.freshness.serves();
        let distrusted = self.distrusted().is_some();
        let mut acts = Vec::new();
        let mut cursors = std::mem::take(&mut self.replicas.cursors);
        cursors.retain(|replica, cursor| {
            if !distrusted {
                cursor.advance(&self.view(), &mut acts);
                self.carry_out(*replica, cursor, &mut acts);
            }
            let over = !serves && (cursor.at_end(&self.view()) || cursor.is_stuck());
            let ends = distrusted || over;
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
        if injected(Bug::PurgedUnderReader) {
            return;
        }
        let first = self.applied.first();
        let ended = self
            .replicas
            .cursors
            .extract_if(.., |_, c| c.reads() < first);
        let ended: Vec<ReplicaId> = ended.map(|(replica, _)| replica).collect();
        for replica in ended {
            self.reads.forget(replica);
            self.out
                .push_back(Effect::Replica(ReplicaEffect::Close { replica }));
        }
    }

    pub(crate) fn replicas_tick(&mut self) {
        self.replicas.slowest = self.replicas.needs();
        let mut acts = Vec::new();
        let mut cursors = std::mem::take(&mut self.replicas.cursors);
        for (replica, cursor) in &mut cursors {
            cursor.tick(&self.view(), &mut acts);
            self.carry_out(*replica, cursor, &mut acts);
        }
        self.replicas.cursors = cursors;
    }

    fn carry_out(&mut self, replica: ReplicaId, cursor: &mut Cursor, acts: &mut Vec<CursorEffect>) {
        let is_all = cursor.at_end(&self.view());
        for act in acts.drain(..) {
            match act {
                CursorEffect::Send { head, body } => {
                    if let Some(text) =
                        body.and_then(|body| self.maintenance.flaws.refusal(body.span))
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
                CursorEffect::Read(question) => {
                    let has = &cursor.request.executed;
                    self.ask_for(replica, |token| question.effect(token, has));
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

    /// Returns the clients' state for the health report.
    pub(crate) fn replica_reports(&self, replicas_max: usize) -> Vec<ReplicaReport> {
        let view = self.view();
        let cursors = self.replicas.cursors.values().take(replicas_max);
        let reports = cursors.map(|cursor| ReplicaReport {
            client: cursor.request.client.clone(),
            server_id: cursor.request.server_id,
            uuid: cursor.request.uuid.map(|uuid| uuid.to_string()),
            state: cursor.state(&view),
            behind_ms: (self.now.0 - cursor.caught_up_at.0) * TICK_MS,
            sent: cursor.announced.as_ref().map(|file| Coordinate {
                file: file.name.clone(),
                position: cursor.position,
            }),
            acknowledged: cursor.acknowledged.clone(),
            lacks: cursor.missing_gtids(&view),
        });
        reports.collect()
    }

    /// Returns the clients that have been sent everything and have errant GTIDs, with those GTIDs.
    pub(crate) fn replicas_with_more(&self) -> impl Iterator<Item = (String, GtidSet)> {
        let view = self.view();
        let cursors = self.replicas.cursors.values();
        cursors.filter_map(move |cursor| {
            if cursor.remaining.is_empty() || !cursor.at_end(&view) {
                return None;
            }
            let more = cursor.request.executed.minus(&self.applied.executed);
            (!more.is_empty()).then(|| (cursor.request.client.clone(), more))
        })
    }

    pub(crate) fn replica_status(&self) -> Vec<ReplicaStatus> {
        let view = self.view();
        let status = self.replicas.cursors.values().map(|cursor| ReplicaStatus {
            client: cursor.request.client.clone(),
            server_id: cursor.request.server_id,
            uuid: cursor.request.uuid.map(|uuid| uuid.to_string()),
            state: cursor.state(&view),
            ahead: cursor.request.executed.minus(&self.applied.executed),
            sent_index: cursor.next.0 - 1,
            acknowledged: cursor.acknowledged.clone(),
        });
        status.collect()
    }
}
