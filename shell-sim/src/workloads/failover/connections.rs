//! Connects nodes to servers. As with TCP, what is sent into a partition arrives when that heals, even if
//! its sender has given up or lost the leadership by then.

use std::collections::BTreeMap;

use kingbus_source::spare::Lockout;
use kingbus_source::{Failure, LoginBackoff, Misconfiguration, Reply, Retry};

use super::servers::TICK_US;
use crate::engine::{Callback, Channel, Env, ProcessId, Workload};
use crate::models::fleet::{KINGBUS, Outage, ServerId};
use crate::models::server::SessionId;
use crate::oracles::Verdict;
use crate::oracles::failover::no_side_effects::check_logins;

pub(super) const LATENCY_US: u64 = 1_000;

/// How soon a login that hangs notices that it can continue.
const HANG_POLL_US: u64 = 100_000;

pub(super) type Login = Result<SessionId, Failure>;

/// The two ends of a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Route {
    pub process: ProcessId,
    pub server: ServerId,
}

#[derive(Default)]
pub(super) struct Logins {
    backoffs: BTreeMap<Route, LoginBackoff>,
}

impl Workload for Logins {}

impl Route {
    pub(crate) fn new(env: &Env<'_>, node: usize, host: &str) -> Route {
        Route {
            process: env.process(node),
            server: ServerId::at(host),
        }
    }

    pub(crate) fn is_open(self, env: &Env<'_>) -> bool {
        env.servers[self.server].answers(env.machine_of(self.process.node))
    }

    /// Continues on the server's host.
    pub(crate) fn send<W: Workload>(self, env: &mut Env<'_>, act: impl Callback<W>) {
        let arrive = move |this: &mut W, env: &mut Env<'_>| self.arrive(this, env, act);
        env.send(self.process.node, Channel::ToSource, LATENCY_US, arrive);
    }

    /// Continues in the node's process.
    pub(crate) fn reply<W: Workload>(self, env: &mut Env<'_>, act: impl Callback<W>) -> Verdict {
        let machine = env.machine_of(self.process.node);
        if env.servers[self.server].suffers(Outage::CutFromMachine(machine)) {
            at_next_tick(env, move |_: &mut W, env| self.reply(env, act));
        } else {
            env.deliver(self.process, Channel::FromSource, 0, act);
        }
        Ok(())
    }

    /// Logs in, and continues on the server's host. During a backoff, only `pings` reveals a dead server.
    pub(crate) fn log_in<W: Workload>(
        self,
        env: &mut Env<'_>,
        pings: bool,
        then: impl FnOnce(&mut W, &mut Env<'_>, Login) -> Verdict + 'static,
    ) {
        self.send(env, move |logins: &mut Logins, env| {
            if env.runs(self.process) && env.servers[self.server].mysql.blocks_logins() {
                env.probes.hit("login_locked_out");
                env.after(HANG_POLL_US, move |_: &mut Logins, env| {
                    self.log_in(env, pings, then);
                    Ok(())
                });
            } else if env.runs(self.process) {
                let login = logins.attempt(env, self, pings);
                env.after(0, |this, env| then(this, env, login));
            }
            check_logins(env, self.server)
        });
    }

    pub(crate) fn close(self, env: &mut Env<'_>, session: Option<SessionId>) {
        let Some(session) = session else { return };
        self.send(env, move |_: &mut Logins, env| {
            env.servers[self.server].mysql.disconnect(session);
            Ok(())
        });
    }

    fn arrive<W: Workload>(
        self,
        this: &mut W,
        env: &mut Env<'_>,
        act: impl Callback<W>,
    ) -> Verdict {
        if !self.is_open(env) {
            at_next_tick(env, move |this, env| self.arrive(this, env, act));
            return Ok(());
        }
        env.servers[self.server].mysql.advance(env.now_us / 1_000);
        act(this, env)
    }
}

/// Everything that waits is retried at the same time, which keeps it in order.
pub(super) fn at_next_tick<W: Workload>(env: &mut Env<'_>, act: impl Callback<W>) {
    env.after(TICK_US - env.now_us % TICK_US, act);
}

impl Logins {
    fn attempt(&mut self, env: &mut Env<'_>, route: Route, pings: bool) -> Login {
        let now_ms = env.clock_ms(route.process.node);
        let backoff = self.backoffs.entry(route).or_default();
        let mysql = &mut env.servers[route.server].mysql;
        let allowed = backoff.check(now_ms);
        if !mysql.is_up() && (pings || allowed.is_ok()) {
            return Err("connection refused".into());
        }
        allowed?;
        let mut login = mysql.connect(KINGBUS, "").map_err(refusal);
        match &mut login {
            Ok(_) => backoff.succeeded(),
            Err(failure) => backoff.failed(failure, now_ms),
        }
        login
    }
}

fn refusal(reply: Reply) -> Failure {
    let mut failure = Failure::from(format!("{reply:?}"));
    failure.answered = true;
    failure.retry = Retry::Soon;
    if let Reply::Error { code: 1040, .. } = reply {
        failure.lockout = Some(Lockout::TooManyConnections);
    }
    if let Reply::Error { code: 1045, .. } = reply {
        failure.retry = Retry::Seldom;
        failure.cause = Some(Misconfiguration::AccessDenied);
    }
    failure
}
