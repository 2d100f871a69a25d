//! Plays the applications: two write to the server that a node names, and one to any that lets it.

use kingbus_source::Reply;

use super::World;
use super::servers::APPLICATION;
use crate::models::server::SessionId;

const PAUSE_MS_MAX: u64 = 1_200;

const XA_RECOVERY_MS: u64 = 3_000;

/// The share of writes that reuse a connection without asking for the writer.
const REUSE_PPM: u64 = 400_000;

/// A client with one connection.
pub(super) struct Application {
    follows_writer: bool,
    connection: Option<(usize, SessionId)>,
    /// When its write began, if it is waiting for the reply.
    writing_ms: Option<u64>,
    next_ms: u64,
}

impl Application {
    pub(super) fn all() -> Vec<Application> {
        let new = |follows_writer| Application {
            follows_writer,
            connection: None,
            writing_ms: None,
            next_ms: 0,
        };
        [true, true, false].map(new).into()
    }
}

impl World {
    pub(super) fn run_applications(&mut self) {
        for at in 0..self.applications.len() {
            let application = &self.applications[at];
            match (application.connection, application.writing_ms) {
                (Some((server, session)), Some(since_ms)) => {
                    self.await_write(at, server, session, since_ms)
                }
                _ if application.next_ms <= self.now_ms => self.begin_write(at),
                _ => {}
            }
        }
    }

    fn begin_write(&mut self, at: usize) {
        self.applications[at].next_ms = self.now_ms + self.rng.below(PAUSE_MS_MAX);
        let chosen = match self.applications[at].follows_writer {
            true => match self.applications[at].connection {
                Some((server, _)) if self.rng.chance(REUSE_PPM) => Some(server),
                Some(_) | None => self.ask_for_writer(),
            },
            false => {
                let all = (0..self.machines.len())
                    .filter(|server| self.machines[*server].server.is_writable());
                let writable: Vec<usize> = all.collect();
                (!writable.is_empty()).then(|| *self.rng.pick(&writable))
            }
        };
        let Some(server) = chosen.filter(|server| self.machines[*server].is_running()) else {
            return;
        };
        let application = &mut self.applications[at];
        let is_stale = |(old, session): &mut (usize, SessionId)| {
            *old != server || !self.machines[*old].server.is_connected(*session)
        };
        if let Some((old, session)) = application.connection.take_if(is_stale) {
            self.machines[old].server.disconnect(session);
        }
        let model = &mut self.machines[server].server;
        application.connection = application
            .connection
            .or_else(|| Some((server, model.connect(APPLICATION, "").ok()?)));
        if let Some((_, session)) = application.connection {
            let reply = model.write(session, *self.rng.pick(&[0, 0, 0, 30]));
            application.writing_ms = reply.is_none().then_some(self.now_ms);
            self.write_ended(server, session, reply);
        }
    }

    fn await_write(&mut self, at: usize, server: usize, session: SessionId, since_ms: u64) {
        let machine = &mut self.machines[server];
        let reply = machine
            .is_running()
            .then(|| machine.server.reply(session))
            .flatten();
        let is_late = self.now_ms - since_ms > self.plan.client_timeout_ms;
        if reply.is_none() && is_late {
            machine.server.disconnect(session);
        }
        if reply.is_some() || !machine.server.is_connected(session) {
            self.applications[at].writing_ms = None;
            self.write_ended(server, session, reply);
        }
    }

    fn write_ended(&mut self, server: usize, session: SessionId, reply: Option<Reply>) {
        if let (Some(Reply::Done), Some(gtid)) =
            (reply, self.machines[server].server.committed(session))
        {
            self.judge_write(server, gtid);
        }
    }

    fn ask_for_writer(&mut self) -> Option<usize> {
        let node = self.rng.below(self.hosts.len() as u64) as usize;
        let writer = self.status(node)?.writer?;
        let server = self.server_at(&writer);
        self.judge_writer(node, server);
        Some(server)
    }

    /// Plays an XA transaction on one connection. If that breaks, the transaction manager later finishes the
    /// transaction where it is prepared.
    pub(super) fn write_with_xa(&mut self, server: usize, ms: u64) {
        let machine = &mut self.machines[server];
        let Some(session) = machine
            .is_running()
            .then(|| machine.server.connect(APPLICATION, "").ok())
            .flatten()
        else {
            return;
        };
        machine
            .server
            .execute(session, "XA START 'x'")
            .expect("the model knows it");
        if machine.server.write(session, 0) != Some(Reply::Done) {
            return machine.server.disconnect(session);
        }
        self.after(ms / 2, move |world| {
            world.continue_xa(server, session, "XA PREPARE 'x'")
        });
        self.after(ms, move |world| {
            world.continue_xa(server, session, "XA COMMIT 'x'")
        });
        self.disturb(ms + XA_RECOVERY_MS, move |world| {
            world.recover_xa(server, session)
        });
    }

    /// A phase that waits for semi-sync cannot be interrupted, so this is repeated until the session is gone.
    fn recover_xa(&mut self, server: usize, session: SessionId) {
        let model = &mut self.machines[server].server;
        model.kill_session(session);
        match model.has_session(session) {
            true => self.after(XA_RECOVERY_MS, move |world| {
                world.recover_xa(server, session)
            }),
            false => model.resolve_xa(session),
        }
    }

    fn continue_xa(&mut self, server: usize, session: SessionId, statement: &str) {
        let machine = &mut self.machines[server];
        if !machine.is_running() || !machine.server.is_idle(session) {
            return machine.server.disconnect(session);
        }
        let reply = machine
            .server
            .execute(session, statement)
            .expect("the model knows it");
        self.note(format_args!(
            "db{} executes {statement} -> {reply:?}",
            server + 1
        ));
        match reply {
            Some(_) => self.write_ended(server, session, reply),
            None => self.await_last_write(server, session),
        }
    }

    fn await_last_write(&mut self, server: usize, session: SessionId) {
        self.applications.push(Application {
            follows_writer: false,
            connection: Some((server, session)),
            writing_ms: Some(self.now_ms),
            next_ms: u64::MAX,
        });
    }

    /// Keeps a write running on a server for `ms`, or with `is_idle` a transaction open.
    pub(super) fn write_slowly(&mut self, server: usize, ms: u64, is_idle: bool) {
        let machine = &mut self.machines[server];
        let Some(session) = machine
            .is_running()
            .then(|| machine.server.connect(APPLICATION, "").ok())
            .flatten()
        else {
            return;
        };
        if is_idle {
            machine
                .server
                .execute(session, "BEGIN")
                .expect("the model knows it");
        }
        let is_written =
            machine.server.write(session, if is_idle { 0 } else { ms }) == Some(Reply::Done);
        // This application writes once, and starts to wait when its commit is due.
        self.after(ms.saturating_sub(1), move |world| {
            let machine = &mut world.machines[server];
            if is_written && machine.is_running() && machine.server.is_connected(session) {
                let reply = machine
                    .server
                    .execute(session, "COMMIT")
                    .expect("the model knows it");
                world.write_ended(server, session, reply);
            }
            world.await_last_write(server, session);
        });
    }
}
