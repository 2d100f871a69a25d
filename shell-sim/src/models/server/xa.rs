//! Models XA transactions, whose two phases are logged whether or not the server is read-only.

use std::collections::BTreeMap;

use kingbus_source::Reply;

use super::commits::Work;
use super::variables::WAIT_POINT;
use super::{Server, Session, SessionId, Version, rows};

/// What a session's XA transaction is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Active,
    Preparing,
    Committing,
}

/// The XA state of a server. A transaction is identified by the session that began it.
#[derive(Debug, Default)]
pub(super) struct Xa {
    /// When each prepared transaction first wrote. They survive their sessions and a crash.
    prepared: BTreeMap<SessionId, u64>,
    /// `Com_xa_start`, `Com_xa_prepare` and `Com_xa_rollback`.
    pub(super) counters: [u64; 3],
}

impl Server {
    /// Forgets a prepared transaction, as a replicated `XA COMMIT` or an operator does.
    pub fn resolve_xa(&mut self, id: SessionId) {
        self.xa.prepared.remove(&id);
    }

    pub(super) fn has_prepared_xa(&self) -> bool {
        !self.xa.prepared.is_empty()
    }

    pub(super) fn xa_statement(&mut self, id: SessionId, verb: &str) -> Option<Option<Work>> {
        if let Some(at) = ["START", "PREPARE", "ROLLBACK"]
            .iter()
            .position(|one| *one == verb)
        {
            self.xa.counters[at] += 1;
        }
        let flush = Some(Work::Flushing { holds_lock: false });
        let (phase, work) = match verb {
            "START" | "END" => (Some(Phase::Active), None),
            "PREPARE" => (Some(Phase::Preparing), flush),
            "COMMIT" => (Some(Phase::Committing), flush),
            "ROLLBACK" => (None, Some(Work::RollingBack)),
            _ => return None,
        };
        let session = self.session(id);
        (session.xa, session.is_in_transaction) = (phase, phase == Some(Phase::Active));
        Some(work)
    }

    /// MySQL 5.7 does not hold `XA PREPARE` at the wait point `AFTER_COMMIT`.
    pub(super) fn skips_semi_sync(&self, id: SessionId) -> bool {
        self.options.version == Version::V5_7
            && self.variable(WAIT_POINT) == "AFTER_COMMIT"
            && self.sessions[&id].xa == Some(Phase::Preparing)
    }

    /// Ends a phase that has been logged. MySQL 5.7 keeps a prepared transaction attached to its session.
    pub(super) fn end_xa_phase(&mut self, id: SessionId, wrote_ms: Option<u64>) {
        match self.session(id).xa.take() {
            Some(Phase::Preparing) => {
                self.xa.prepared.extend(wrote_ms.map(|ms| (id, ms)));
                self.session(id).wrote_ms =
                    wrote_ms.filter(|_| self.options.version == Version::V5_7);
            }
            Some(Phase::Committing) => self.resolve_xa(id),
            Some(Phase::Active) | None => {}
        }
    }

    /// Executes `SHOW ENGINE INNODB STATUS`, with the lines that matter to failover.
    pub(super) fn innodb_status(&self) -> Reply {
        let is_prepared = |one: &Session| match one.work {
            // MySQL 5.7 logs `XA PREPARE` before InnoDB prepares the transaction.
            Some(Work::Committing(_)) if one.xa == Some(Phase::Preparing) => {
                Some(self.options.version != Version::V5_7)
            }
            Some(Work::Committing(_)) => {
                (self.variable(WAIT_POINT) == "AFTER_SYNC").then_some(true)
            }
            // Such a session is attached to one of the prepared transactions.
            None if !one.is_in_transaction => None,
            // A write that has only just started has no undo record yet.
            Some(Work::Writing { .. }) if !one.is_in_transaction => None,
            Some(_) | None => Some(false),
        };
        let open = self
            .sessions
            .values()
            .filter_map(|one| Some((is_prepared(one)?, one.wrote_ms?)));
        let mut text = "LIST OF TRANSACTIONS FOR EACH SESSION:".to_owned();
        for (is_prepared, wrote_ms) in self.xa.prepared.values().map(|ms| (true, *ms)).chain(open) {
            let state = if is_prepared {
                "ACTIVE (PREPARED)"
            } else {
                "ACTIVE"
            };
            let age_s = (self.now_ms - wrote_ms) / 1_000;
            text += &format!("\n---TRANSACTION 1, {state} {age_s} sec\nundo log entries 1");
        }
        text += "\nEND OF INNODB MONITOR OUTPUT";
        rows(&["Status"], vec![vec![text]])
    }
}
