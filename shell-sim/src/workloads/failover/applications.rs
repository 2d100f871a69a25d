//! Plays the applications: two write to the server that a node names, and one to any that lets it. Further
//! clients can arrive at a fixed rate, each for one write.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::status::Status;
use kingbus_source::Reply;

use super::checks::{Checks, checks};
use super::{ARRIVAL_MS, CANCELS, CLIENT_TIMEOUT_MS};
use crate::engine::trace::Note;
use crate::engine::{Env, PerNode, Workload};
use crate::models::fleet::{APPLICATION, ServerId};
use crate::models::server::{SessionId, Slots};
use crate::oracles::Verdict;
use crate::rng::Rng;

const PAUSE_US_MAX: u64 = 1_200_000;
pub(super) const XA_RECOVERY_MS: u64 = 3_000;

/// The share of writes that reuse a connection without asking for the writer.
const REUSE_PPM: u64 = 400_000;

type Connection = (ServerId, SessionId);

pub(super) struct Applications {
    /// The connection of each, and the time of its next write.
    clients: [(Option<Connection>, u64); 3],
    /// The connections that wait for a reply, and when they give up.
    waiting: BTreeMap<Connection, u64>,
    /// The connections that are closed after one statement.
    one_shot: BTreeSet<Connection>,
    next_arrival_us: u64,
    writers: PerNode<Option<ServerId>>,
    rng: Rng,
}

impl Workload for Applications {
    fn on_status(&mut self, _: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        self.writers[node] = status.writer.as_deref().map(ServerId::at);
        Ok(())
    }
}

impl Applications {
    pub(crate) fn new(seed: u64) -> Applications {
        Applications {
            clients: Default::default(),
            waiting: BTreeMap::new(),
            one_shot: BTreeSet::new(),
            next_arrival_us: 0,
            writers: PerNode::default(),
            rng: Rng::new(seed, "applications", 0),
        }
    }

    pub(crate) fn tick(&mut self, env: &mut Env<'_>) -> Verdict {
        self.waiting.retain(|&(server, session), deadline_us| {
            let host = &mut env.servers[server];
            if env.now_us > *deadline_us && host.is_running() && CANCELS.get(env.settings) > 0 {
                env.probes.hit("commit_canceled");
                host.mysql.cancel_commit(session);
            }
            if host.is_running()
                && let Some(reply) = host.mysql.reply(session)
            {
                answered(env, (server, session), &reply);
                return false;
            }
            if env.now_us > *deadline_us {
                host.mysql.disconnect(session);
            }
            host.mysql.is_connected(session)
        });
        for (client, (connection, next_us)) in self.clients.into_iter().enumerate() {
            let is_busy = connection.is_some_and(|own| self.waiting.contains_key(&own));
            if !is_busy && next_us <= env.now_us && !checks(env).has_converged() {
                let connection = self.write(env, client > 0, connection).or(connection);
                self.clients[client] = (connection, env.now_us + self.rng.below(PAUSE_US_MAX));
            }
        }
        self.arrive(env);
        for (server, session) in self
            .one_shot
            .extract_if(.., |own| !self.waiting.contains_key(own))
        {
            env.servers[server].mysql.disconnect(session);
        }
        Ok(())
    }

    /// Sends a new client to the primary, as a load balancer would that only a promotion redirects.
    fn arrive(&mut self, env: &mut Env<'_>) {
        let interval_ms = ARRIVAL_MS.get(env.settings);
        let has_started =
            checks(env).intents().last_id > 0 || checks(env).intents().source.uuid.is_some();
        if interval_ms == 0
            || !has_started
            || env.now_us < self.next_arrival_us
            || env.timeline.is_healed()
        {
            return;
        }
        self.next_arrival_us = env.now_us + interval_ms * 1_000;
        let server = env.servers.primary;
        let host = &mut env.servers[server];
        env.probes
            .hit_if(host.mysql.free_slots() != Slots::Free, "client_turned_away");
        if let Some(session) = host.log_in(APPLICATION) {
            let reply = host.mysql.write(session, 0);
            self.one_shot.insert((server, session));
            self.await_reply(env, (server, session), reply, 0);
        }
    }

    /// Starts a write if a server is available, and returns its connection.
    fn write(
        &mut self,
        env: &mut Env<'_>,
        asks_a_node: bool,
        mut old: Option<Connection>,
    ) -> Option<Connection> {
        let server = if !asks_a_node {
            let is_writable = |server: &ServerId| env.servers[*server].mysql.is_writable();
            let writable = Vec::from_iter(env.servers.ids().filter(is_writable));
            *writable.get(self.rng.below(writable.len() as u64) as usize)?
        } else if let Some((server, _)) = old.filter(|_| self.rng.chance(REUSE_PPM)) {
            server
        } else {
            let node = env.node_on(self.rng.below(env.machines.len() as u64) as usize);
            self.writers[node].filter(|_| env.is_awake(node))?
        };
        if let Some((other, session)) = old.take_if(|(other, _)| *other != server) {
            env.servers[other].mysql.disconnect(session);
        }
        let host = &mut env.servers[server];
        let session = match old {
            Some((_, session)) if host.is_running() && host.mysql.is_idle(session) => session,
            Some(_) | None => host.log_in(APPLICATION)?,
        };
        let reply = host.mysql.write(session, *self.rng.pick(&[0, 0, 0, 30]));
        self.await_reply(env, (server, session), reply, 0);
        Some((server, session))
    }

    /// Waits for a statement that is meant to take `ms`.
    fn await_reply(&mut self, env: &mut Env<'_>, on: Connection, reply: Option<Reply>, ms: u64) {
        if let Some(reply) = reply {
            return answered(env, on, &reply);
        }
        let timeout_ms = ms + CLIENT_TIMEOUT_MS.get(env.settings);
        self.waiting.insert(on, env.now_us + timeout_ms * 1_000);
    }
}

fn answered(env: &mut Env<'_>, (server, session): Connection, reply: &Reply) {
    if let (Reply::Done, Some(gtid)) = (reply, env.servers[server].mysql.committed(session)) {
        env.after(0, move |checks: &mut Checks, env| {
            checks.acknowledged(env, server, gtid)
        });
    }
}

pub(super) fn write_slowly(env: &mut Env<'_>, server: ServerId, user: &'static str, ms: u64) {
    env.after(0, move |this: &mut Applications, env| {
        if let Some(session) = env.servers[server].log_in(user) {
            let reply = env.servers[server].mysql.write(session, ms);
            this.await_reply(env, (server, session), reply, ms);
        }
        Ok(())
    });
}

pub(super) fn grant(env: &mut Env<'_>, server: ServerId) {
    env.after(0, move |this: &mut Applications, env| {
        if let Some(session) = env.servers[server].log_in(APPLICATION) {
            let reply = env.servers[server].mysql.grant(session);
            this.one_shot.insert((server, session));
            this.await_reply(env, (server, session), reply, 0);
        }
        Ok(())
    });
}

/// Writes in a transaction that commits after `ms`. With XA, it is prepared after half of that.
pub(super) fn write_in_transaction(env: &mut Env<'_>, server: ServerId, ms: u64, is_xa: bool) {
    let host = &mut env.servers[server];
    let Some(session) = host.log_in(APPLICATION) else {
        return;
    };
    host.execute(session, if is_xa { "XA START 'x'" } else { "BEGIN" });
    if host.mysql.write(session, 0) != Some(Reply::Done) {
        host.mysql.disconnect(session);
    } else if is_xa {
        execute_after(env, ms / 2, (server, session), "XA PREPARE 'x'");
        execute_after(env, ms, (server, session), "XA COMMIT 'x'");
        recover_xa_after(env, ms + XA_RECOVERY_MS, (server, session));
    } else {
        execute_after(env, ms, (server, session), "COMMIT");
    }
}

fn execute_after(env: &mut Env<'_>, ms: u64, (server, session): Connection, sql: &'static str) {
    env.after(ms * 1_000, move |this: &mut Applications, env| {
        let host = &mut env.servers[server];
        if !host.is_running() || !host.mysql.is_idle(session) {
            host.mysql.disconnect(session);
            return Ok(());
        }
        let reply = host.execute(session, sql);
        let waits = reply.is_none() && sql.starts_with("XA");
        env.probes.hit_if(waits, "xa_phase_waits");
        env.note(Note::Text(format!("{server}: {sql} -> {reply:?}")));
        this.await_reply(env, (server, session), reply, 0);
        Ok(())
    });
}

/// Plays the transaction manager. It retries, because a phase that waits for semi-sync survives a kill.
fn recover_xa_after(env: &mut Env<'_>, ms: u64, (server, session): Connection) {
    env.after(ms * 1_000, move |_: &mut Applications, env| {
        let mysql = &mut env.servers[server].mysql;
        mysql.kill_session(session);
        if mysql.has_session(session) {
            recover_xa_after(env, XA_RECOVERY_MS, (server, session));
        } else {
            mysql.resolve_xa(session);
        }
        Ok(())
    });
}
