//! Keeps a voter's spare connections to the source open, and replaces those that are used or lost.

use kingbus_base::backoff::Backoff;
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::Uuid;
use kingbus_log::state::catalog::SourceDefinition;
use serde::Serialize;

use crate::io::{Effect, SourceEffect, SpareId, SpareOrder, SpareReport};
use crate::state::Effects;

/// A spare serves one dump. The second one covers a takeover that fails before logins work again.
const SPARES: usize = 2;

/// The interval between two checks of a spare, which also keep proxies from closing it.
const CHECK_INTERVAL_MS: u64 = 10_000;

/// A spare that leaves a check unanswered for this long is replaced.
const SILENCE_MS_MAX: u64 = 20_000;

const RETRY_MS_MIN: u64 = 200;
const RETRY_MS_MAX: u64 = 10_000;

/// Having no spare for this long raises an alert.
const MISSING_MS_MAX: u64 = 15_000;

#[derive(Debug, Default, Serialize)]
pub(super) struct Spares {
    /// What all of them were opened for.
    target: Option<(SourceDefinition, Uuid)>,
    /// At most [`SPARES`].
    all: Vec<Spare>,
    last_id: u64,
    retry_at: Tick,
    retry_ms: u64,
    /// The time of the first failure since a spare was last opened, and the latest error.
    failing: Option<(Tick, String)>,
}

#[derive(Debug, Serialize)]
struct Spare {
    id: SpareId,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
enum State {
    Opening,
    /// It last answered at this tick.
    Idle(Tick),
    /// A check has been running since this tick.
    Checking(Tick),
    /// The next connection attempt uses it.
    Reserved,
}

impl Spares {
    /// Sets the source and its server UUID, and closes the spares that were opened for anything else.
    pub(super) fn set_target(
        &mut self,
        target: Option<(&SourceDefinition, Uuid)>,
        out: &mut Effects,
    ) {
        match (&mut self.target, target) {
            (None, None) => {}
            (Some((old, old_server)), Some((new, server)))
                if *old_server == server && is_same_connection(old, new) =>
            {
                old.password.clone_from(&new.password);
            }
            _ => {
                for spare in &self.all {
                    send(out, spare.id, SpareOrder::Close);
                }
                *self = Spares {
                    target: target.map(|(definition, server)| (definition.clone(), server)),
                    last_id: self.last_id,
                    ..Spares::default()
                };
            }
        }
    }

    /// Opens a missing spare, and gives up a silent one. Call it only while the leader is streaming: at
    /// any other time a silent spare may be the last way in, and the leader needs every free connection.
    pub(super) fn replenish(&mut self, now: Tick, out: &mut Effects) {
        let silent = self.find(
            |state| matches!(state, State::Checking(since) if since.after_ms(SILENCE_MS_MAX) <= now),
        );
        if let Some(id) = silent {
            self.discard(id, "the source does not respond".to_owned(), now, out);
        }
        let is_opening = self.find(|state| state == State::Opening).is_some();
        if is_opening || self.all.len() == SPARES || now < self.retry_at {
            return;
        }
        if let Some((definition, _)) = &self.target {
            self.last_id += 1;
            let id = SpareId(self.last_id);
            self.all.push(Spare {
                id,
                state: State::Opening,
            });
            send(out, id, SpareOrder::Open(definition.clone()));
        }
    }

    pub(super) fn keep_alive(&mut self, now: Tick, out: &mut Effects) {
        self.check(CHECK_INTERVAL_MS, now, out);
    }

    /// Checks the spares that have been idle for at least this long.
    pub(super) fn check(&mut self, idle_ms: u64, now: Tick, out: &mut Effects) {
        for spare in &mut self.all {
            if matches!(spare.state, State::Idle(since) if since.after_ms(idle_ms) <= now) {
                spare.state = State::Checking(now);
                send(out, spare.id, SpareOrder::Check);
            }
        }
    }

    pub(super) fn contains(&self, id: SpareId) -> bool {
        self.all.iter().any(|spare| spare.id == id)
    }

    pub(super) fn record(
        &mut self,
        id: SpareId,
        report: &SpareReport,
        now: Tick,
        out: &mut Effects,
    ) {
        let expected = self.target.as_ref().map(|(_, server)| *server);
        match report {
            SpareReport::Opened { server } if Some(*server) != expected => {
                let error = "the address leads to another server than the leader's connection";
                self.discard(id, error.to_owned(), now, out);
            }
            SpareReport::Opened { .. } => {
                self.set_state(id, State::Idle(now));
                self.failing = None;
                self.retry_ms = 0;
            }
            SpareReport::Checked { .. } => self.set_state(id, State::Idle(now)),
            SpareReport::Failed(error) => self.discard(id, error.clone(), now, out),
        }
    }

    /// Sets aside a spare that has just answered, so that no check is running when it is taken.
    pub(super) fn reserve(&mut self, id: SpareId) {
        self.set_state(id, State::Reserved);
    }

    pub(super) fn cancel_reservation(&mut self, now: Tick) {
        if let Some(id) = self.find(|state| state == State::Reserved) {
            self.set_state(id, State::Idle(now));
        }
    }

    pub(super) fn take_reserved(&mut self) -> Option<SpareId> {
        let id = self.find(|state| state == State::Reserved)?;
        self.all.retain(|spare| spare.id != id);
        Some(id)
    }

    /// Returns why there has been no spare for a while.
    pub(super) fn lasting_error(&self, now: Tick) -> Option<&str> {
        let (since, error) = self.failing.as_ref()?;
        let has_none = self.all.iter().all(|spare| spare.state == State::Opening);
        (has_none && since.after_ms(MISSING_MS_MAX) <= now).then_some(error)
    }

    /// Forgets the failures so far, which an outage of the source explains.
    pub(super) fn forget_failures(&mut self) {
        self.failing = None;
        self.retry_at = Tick(0);
        self.retry_ms = 0;
    }

    fn discard(&mut self, id: SpareId, error: String, now: Tick, out: &mut Effects) {
        self.all.retain(|spare| spare.id != id);
        send(out, id, SpareOrder::Close);
        let since = self.failing.as_ref().map_or(now, |(since, _)| *since);
        self.failing = Some((since, error));
        self.retry_ms = Backoff::new(RETRY_MS_MIN, RETRY_MS_MAX).next_ms(self.retry_ms);
        self.retry_at = now.after_ms(self.retry_ms);
    }

    fn find(&self, matches: impl Fn(State) -> bool) -> Option<SpareId> {
        let spare = self.all.iter().find(|spare| matches(spare.state))?;
        Some(spare.id)
    }

    fn set_state(&mut self, id: SpareId, state: State) {
        let spare = self.all.iter_mut().find(|spare| spare.id == id);
        spare.expect("the spare is known").state = state;
    }
}

/// Whether a connection that was opened with the old settings satisfies the new ones. A change of the
/// password reconnects the leader, which is just when it may need a spare.
fn is_same_connection(old: &SourceDefinition, new: &SourceDefinition) -> bool {
    old.host == new.host
        && old.port == new.port
        && old.user == new.user
        && old.compression == new.compression
        && old.encryption == new.encryption
}

fn send(out: &mut Effects, id: SpareId, order: SpareOrder) {
    out.push_back(Effect::Source(SourceEffect::Spare { id, order }));
}
