//! Makes servers read-only.

use std::sync::Arc;

use kingbus_api::failover::Fence;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Demoted, Persisted, Promotion, Stage};
use kingbus_mysql::{Action, Observation, SESSIONS_MAX};

use super::Planner;
use super::conditions::{WriteRisk, write_risk};
use crate::hooks::{Hook, HookEvent};

impl Planner<'_> {
    /// Makes a server read-only, and returns whether it is.
    pub(super) fn fence(&mut self, server: &Server) -> bool {
        if self.view.intents.demoted(server).is_some()
            && let Some((session, seen)) = self.stuck_test_commit(server)
        {
            // An empty transaction does not block the fence, after which only XA could be waiting with it.
            let next = match seen.is_fenced() && !seen.may_commit_xa() {
                true => vec![Action::DisableSemiSync { persist: false }],
                false => self.next_to_fence(server, &seen),
            };
            let actions = [Action::Kill(session)].into_iter().chain(next).collect();
            self.start_change(server, &seen, actions, false);
            return false;
        }
        let Some(seen) = self.settle(server) else {
            return false;
        };
        if seen.is_fenced() {
            return true;
        }
        let actions = self.next_to_fence(server, &seen);
        if !actions.is_empty() {
            self.change(server, &seen, actions);
        }
        false
    }

    /// Returns the holder of a server's lock if it has survived a kill while commits wait for semi-sync.
    /// Nobody may ever acknowledge that test commit, so it has to be released without the lock.
    pub(super) fn stuck_test_commit(&self, server: &Server) -> Option<(u64, Arc<Observation>)> {
        let watch = self.watch(server).filter(|watch| !watch.is_changing())?;
        let (seen, (tried, _)) = (watch.current()?, watch.last_change.as_ref()?);
        let session = seen.lock_holder?;
        let is_stuck = tried.first() == Some(&Action::Kill(session)) && seen.waiting_commits() > 0;
        is_stuck.then(|| (session, seen.clone()))
    }

    fn next_to_fence(&mut self, server: &Server, seen: &Observation) -> Vec<Action> {
        let is_blocked = self
            .watch(server)
            .is_some_and(|watch| watch.is_lock_blocked());
        let can_evict = seen.is_writable() && seen.can_go_offline();
        match self.view.intents.demoted(server) {
            Some(demoted) if can_evict && (is_blocked || demoted.offline || has_xa(seen)) => {
                self.evict(demoted, seen)
            }
            Some(_) | None => fence_actions().into(),
        }
    }

    /// Returns the next step in fencing a former source whose clients hold up `super_read_only`.
    ///
    /// A commit that waits for semi-sync survives KILL, and ends only when semi-sync is disabled. That
    /// would acknowledge it to its client, so every client that may be committing must be disconnected first.
    /// An administrator's idle session may be impossible to kill, and has nothing to be told.
    fn evict(&mut self, demoted: &Demoted, seen: &Observation) -> Vec<Action> {
        if !seen.is_on("offline_mode") {
            if demoted.offline {
                return vec![Action::SetOffline(true)];
            }
            if let Some(next) = self.intents().demoted_mut(&demoted.definition.server()) {
                next.offline = true;
            }
            return Vec::new();
        }
        let Some(sessions) = &seen.sessions else {
            return fence_actions().into();
        };
        let live = sessions.iter().filter(|session| !session.is_killed);
        let kills = live.clone().map(|session| Action::Kill(session.id));
        // A full list may hide further sessions.
        if live.clone().any(|session| session.may_be_committing) || live.count() >= SESSIONS_MAX {
            return kills.collect();
        }
        let release =
            (seen.waiting_commits() > 0).then_some(Action::DisableSemiSync { persist: false });
        kills.chain(release).chain(fence_actions()).collect()
    }

    /// Whether clients are kept away from a former source, because its XA transactions could commit.
    pub(super) fn is_kept_offline(&self, server: &Server) -> bool {
        let is_offline = self
            .view
            .intents
            .demoted(server)
            .is_some_and(|one| one.offline);
        let seen = self.topology().current(server);
        is_offline && seen.is_some_and(|seen| has_xa(seen)) && !self.takes_over_again(server)
    }

    /// Disconnects the clients of such a server, and releases the XA statements that wait for semi-sync,
    /// whose transactions nobody could end otherwise.
    pub(super) fn keep_offline(&mut self, demoted: &Demoted, seen: &Observation) {
        let server = demoted.definition.server();
        if self.settle(&server).is_some() {
            let actions = self.evict(demoted, seen);
            self.change(&server, seen, actions);
        }
    }

    /// Runs the `fence` hook if the replaced source has become unreachable before its fence was complete.
    /// Returns whether the promotion must wait for that.
    pub(super) fn awaits_fence_hook(&mut self, promotion: &Promotion) -> bool {
        let is_due = |origin: &&Server| {
            let demoted = self.view.intents.demoted(origin);
            self.view.hooks.fences
                && promotion.stage == Stage::Connecting
                && demoted.is_some_and(|demoted| demoted.fence == Fence::None)
                && self.watch(origin).is_some_and(|watch| watch.is_silent())
        };
        let Some(origin) = promotion.origin.as_ref().filter(is_due) else {
            return false;
        };
        let result = self.hook(Hook {
            event: HookEvent::Fence,
            operation: promotion.id,
            from: Some(origin.clone()),
            to: self.source(),
        });
        if result == Some(Ok(()))
            && let Some(demoted) = self.intents().demoted_mut(origin)
        {
            demoted.fence = Fence::Hook;
        }
        true
    }

    /// Fences every server but `writer` and the source. Returns one that may still acknowledge writes.
    pub(super) fn fence_others(&mut self, writer: &Server) -> Option<Server> {
        let others = self.topology().others().map(|(server, _)| server.clone());
        self.fence_all(others.filter(|server| server != writer).collect())
    }

    /// The same for the former sources that have not been read-only yet.
    pub(super) fn fence_predecessors(&mut self, writer: &Server) -> Option<Server> {
        let topology = self.topology();
        let others = topology.others().map(|(server, _)| server.clone());
        let former = others.filter(|server| server != writer && topology.awaits_fence(server));
        self.fence_all(former.collect())
    }

    fn fence_all(&mut self, servers: Vec<Server>) -> Option<Server> {
        let mut rival = None;
        for server in servers {
            let is_harmless = match write_risk(self.topology(), &server, self.step_ms()) {
                WriteRisk::None => true,
                WriteRisk::Unknown => false,
                WriteRisk::LateChange => self.settle(&server).is_some(),
                WriteRisk::Unfenced => self.fence(&server),
            };
            if !is_harmless {
                rival.get_or_insert(server);
            }
        }
        rival
    }

    /// Explains why a server is not read-only yet, and what to do about it.
    pub(super) fn fence_error(&self, server: &Server) -> String {
        self.watch(server)
            .map_or_else(String::new, crate::alerts::fence_error)
    }
}

/// Whether a server is known to have XA transactions that a fence would not stop.
pub(super) fn has_xa(seen: &Observation) -> bool {
    seen.open_writes.is_some() && seen.may_commit_xa()
}

/// Whether a server that is kept offline still has clients or waiting commits that kingbus can end.
pub(super) fn needs_eviction(seen: &Observation) -> bool {
    seen.can_go_offline() && (!seen.is_on("offline_mode") || seen.waiting_commits() > 0)
}

fn fence_actions() -> [Action; 2] {
    [Action::Fence, Action::Persist(Persisted::both(true))]
}
