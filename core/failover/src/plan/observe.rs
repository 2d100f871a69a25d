//! Schedules the observations, and derives what must be remembered from them.

use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::{Cause, Phase, Promotion, Stage};
use kingbus_mysql::Details;
use tracing::debug;

use super::Planner;
use crate::servers::{Reach, Watch};
use crate::view::Stream;

/// The pause between two visits while all is well, and while it is not.
const CALM_MS: u64 = 2_000;
const ALERT_MS: u64 = 250;

/// The pause for a server that writes are waiting for. It grows to [`ALERT_MS`] as the step drags on.
const URGENT_MS: u64 = 10;

/// The pause after a failed login, which a server may count against the account or the host.
const REFUSED_MS: u64 = 1_000;

const RESOLVE_MS: u64 = 5_000;

impl Planner<'_> {
    /// Starts and stops watching servers, and updates what is derived from their observations.
    pub(super) fn track_servers(&mut self) {
        let view = self.view;
        let is_watched = view.manages_servers() || self.may_be_grouped();
        let all = view.definitions().filter(|_| is_watched);
        let all: Vec<Server> = all.map(SourceDefinition::server).collect();
        self.state.servers.retain(|server, _| all.contains(server));
        self.state
            .setbacks
            .failed
            .retain(|server, _| all.contains(server));
        for server in all {
            let topology = self.topology();
            let derived = topology.current(&server).map(|seen| {
                let channel = topology.own_channel(&server, seen);
                let is_failing =
                    channel.is_some_and(|one| one.error().is_some()) && view.stream != Stream::Down;
                (
                    topology.errant(&server, seen),
                    channel.map(|one| one.name.clone()),
                    is_failing,
                    topology.was_promoted(&server, seen),
                )
            });
            let watch = self
                .state
                .servers
                .entry(server.clone())
                .or_insert_with(|| Watch {
                    writable_until: view.now,
                    ..Watch::default()
                });
            if let Some((errant, channel, is_failing, was_promoted)) = derived {
                let judged_at = std::mem::replace(&mut watch.judged_at, watch.finished_at);
                if judged_at != watch.finished_at && !was_promoted {
                    watch.confirmed_errant = watch.errant.intersection(&errant);
                }
                (watch.errant, watch.own_channel) = (errant, channel);
                watch.failing_since = is_failing.then(|| watch.failing_since.unwrap_or(view.now));
            }
            self.judge(&server);
        }
        let source = view
            .source()
            .and_then(|source| self.state.servers.get(&source));
        if let Some(watch) = source
            && let Some((seen, asked_at)) = watch.current().zip(watch.asked_at)
            && !view.is_refused
        {
            let liveness = &mut self.state.liveness;
            if view.applied.executed.contains_set(&seen.executed) {
                liveness.proven(view, asked_at, watch.finished_at);
            } else {
                liveness.lags(&seen.executed, watch.finished_at);
            }
        }
    }

    fn judge(&mut self, server: &Server) {
        let topology = self.topology();
        let Some(seen) = topology.current(server).cloned() else {
            return;
        };
        let mismatch = topology.mismatch(server, &seen);
        if let Some(watch) = self.state.servers.get_mut(server)
            && watch.mismatch != mismatch
        {
            debug!(
                %server,
                ?mismatch,
                uuid = %seen.uuid,
                executed = %seen.executed,
                "judged a server's data"
            );
            watch.mismatch = mismatch;
        }
    }

    /// Whether a source without candidates is worth watching. A member of a replication group delivers
    /// transactions under the group's UUID, and delivers nothing once it has left.
    fn may_be_grouped(&self) -> bool {
        let applied = self.view.applied;
        let own = applied
            .catalog
            .identity
            .as_ref()
            .map(|identity| identity.server_uuid);
        let has_foreign = applied.executed.tsids().any(|tsid| Some(tsid.uuid) != own);
        !applied.catalog.flavor().is_mariadb()
            && has_foreign
            && applied.last.is_none()
            && self.view.stream != Stream::Down
    }

    /// Visits every idle server whose observation is due.
    pub(super) fn observe(&mut self) {
        let servers = self.state.servers.iter();
        let due =
            servers.filter(|(server, watch)| watch.running.is_none() && self.is_due(server, watch));
        for server in due.map(|(server, _)| server.clone()).collect::<Vec<_>>() {
            self.visit(&server, None);
        }
    }

    fn is_due(&self, server: &Server, watch: &Watch) -> bool {
        let requested_at = self.state.request.as_ref().map(|request| request.at);
        if watch.asked_at.is_none() || watch.asked_at < requested_at {
            return true;
        }
        let is_grouped = watch.seen.as_ref().is_some_and(|seen| seen.group.is_some());
        let pause_ms = match watch.reach {
            _ if server.is_service() => RESOLVE_MS,
            _ if !self.view.manages_servers() && !is_grouped => return false,
            Reach::Answered(_) if !self.is_awaited(server) => REFUSED_MS,
            Reach::Answered(_) | Reach::Silent(_) if self.is_awaited(server) => ALERT_MS,
            _ if self.is_awaited(server) => (self.step_ms() / 10).clamp(URGENT_MS, ALERT_MS),
            Reach::Silent(_) if self.view.intents.demoted(server).is_some() => ALERT_MS,
            _ if self.is_alert() || self.topology().awaits_fence(server) => ALERT_MS,
            _ if self.has_dry_run() => ALERT_MS,
            _ => CALM_MS,
        };
        self.view.ms_since(watch.finished_at) >= pause_ms
    }

    /// Whether the current step is waiting for this server to change.
    fn is_awaited(&self, server: &Server) -> bool {
        let intents = self.view.intents;
        let is_source = Some(server) == self.view.source().as_ref();
        let is_stale = !self
            .watch(server)
            .is_some_and(|watch| watch.is_as_of(self.state.progress.since));
        match &intents.operation {
            Some(operation) => {
                operation.to == *server
                    || is_source && is_stale && operation.phase > Phase::Preparing
            }
            None => {
                let is_promoting =
                    |one: &Promotion| one.stage == Stage::Promoting && one.origin.is_some();
                is_source
                    && intents.promotion.as_ref().is_some_and(|one| {
                        is_promoting(one) || self.topology().current(server).is_none()
                    })
            }
        }
    }

    fn is_alert(&self) -> bool {
        let (view, intents) = (self.view, self.view.intents);
        let is_down = view.stream == Stream::Down && !view.applied.catalog.paused;
        let awaits_promotion =
            view.policy().after_ms.is_some() && self.chooser().problem().is_some();
        is_down || awaits_promotion || intents.operation.is_some() || intents.promotion.is_some()
    }

    fn has_dry_run(&self) -> bool {
        self.state
            .request
            .as_ref()
            .is_some_and(|request| request.switchover.is_dry_run)
    }

    pub(super) fn details(&self, server: &Server) -> Details {
        let (intents, sessions) = (self.view.intents, self.needs_sessions(server));
        let is_source = Some(server) == self.view.source().as_ref();
        let phase = intents.operation.as_ref().map(|operation| operation.phase);
        let is_leaving =
            is_source && phase > Some(Phase::Preparing) || self.topology().awaits_fence(server);
        Details {
            sessions,
            transactions: sessions
                || is_leaving
                || intents.demoted(server).is_some_and(|one| one.offline),
            commit_lock: !is_leaving && self.view.manages_servers(),
            // An audit log shows this check as an attempt to stop replication, so it waits until it matters.
            backup_lock: !is_source && (self.state.request.is_some() || self.is_alert()),
            liveness: self.is_alert() && (is_source || is_leaving),
            misdated: self.watch(server).is_some_and(|watch| !watch.is_redated),
            follows_upgrade: self.state.follows_upgrade,
            tables: (self.needs_tables(server)).then(|| self.topology().next_slice(server)),
            events: is_source && !self.view.is_changing_source(),
        }
    }

    /// Listing the tables can be slow, so it is never done while writes are stopped.
    fn needs_tables(&self, server: &Server) -> bool {
        let view = self.view;
        let operation = view.intents.operation.as_ref();
        let takes_writes = view.stream != Stream::Down
            && view.intents.promotion.is_none()
            && operation.is_none_or(|operation| operation.phase == Phase::Preparing);
        let requested_at = self.state.request.as_ref().map(|request| request.at);
        takes_writes
            && !view.candidates().is_empty()
            && self.topology().is_listing_due(server, requested_at)
    }

    /// Whether the client sessions of this server can hold up a fence.
    fn needs_sessions(&self, server: &Server) -> bool {
        let intents = self.view.intents;
        let is_preparing = |cause, phase| cause == Cause::Switchover && phase == Phase::Preparing;
        let is_next = intents
            .operation
            .as_ref()
            .is_some_and(|one| is_preparing(one.cause, one.phase))
            || self.has_dry_run();
        let seen = self.topology().current(server);
        match intents.demoted(server) {
            Some(_) => seen.is_none_or(|seen| seen.is_writable() || seen.waiting_commits() > 0),
            None => is_next && Some(server) == self.view.source().as_ref(),
        }
    }
}
