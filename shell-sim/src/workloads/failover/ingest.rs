//! Plays the shell's part of a node's replication connection, and of its probes of the source.

use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::io::{Effect, Input, SourceEffect, SourceInput, Takeover};
use kingbus_source::spare::{Gtids, Lockout};
use kingbus_source::{
    CONNECT_TIMEOUT_MS, FIRST_EVENT_MS_MAX, Failure, GREETING_MS_MAX, READ_TIMEOUT_MS,
    SECONDS_TIMEOUT_MS_MIN,
};

use super::connections::{Login, Route};
use super::servers::{TICK_US, mirror};
use super::spares::Spares;
use crate::engine::{Channel, Env, PerNode, Workload};
use crate::models::fleet::{Outage, Quirk, ServerId};
use crate::models::server::SessionId;
use crate::models::source::mariadb::reported;
use crate::oracles::{self, Verdict};
use crate::schedule::CLUSTER;
use crate::workloads::source::give_chunks;
use crate::workloads::source::ingest::{self, current};

#[derive(Default)]
pub(super) struct Ingest {
    /// A node has one exactly while it has a link.
    connections: PerNode<Option<Connection>>,
    /// When each times out, by its node's clock.
    deadlines_ms: PerNode<u64>,
    pub spares: Spares,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Connection {
    route: Route,
    epoch: Epoch,
    /// Whether the TCP connection was accepted, which the kernel does even for a frozen server.
    is_accepted: bool,
    session: Option<SessionId>,
}

impl Workload for Ingest {
    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        let Effect::Source(effect) = effect else {
            return Ok(());
        };
        let open = |epoch| self.connections[node].filter(|open| open.epoch == epoch);
        match effect.clone() {
            SourceEffect::Connect {
                epoch,
                definition,
                takeover,
                ..
            } => self.connect(
                env,
                Route::new(env, node, &definition.host),
                epoch,
                takeover,
            )?,
            SourceEffect::Spare { id, order } if env.settings.spare_connections > 0 => {
                self.spares.carry_out(env, node, id, &order)
            }
            SourceEffect::Probe { epoch, definition } => {
                probe(env, Route::new(env, node, &definition.host), epoch)
            }
            SourceEffect::Dump {
                epoch,
                executed,
                doubtful,
                stored,
            } => {
                let Some((connection, link)) = open(epoch).zip(env.nodes[node].link.as_mut())
                else {
                    return Ok(());
                };
                let source = env.sources.history(link.history);
                oracles::no_silent_merge(link.number, link.facts.as_ref(), &executed, &doubtful)?;
                oracles::check_dump_request(&executed, source.purged(), &env.oracles.history)?;
                let (_, known) = link.dump(source, (executed, doubtful), stored);
                self.deadlines_ms[node] = env.clock_ms(node) + FIRST_EVENT_MS_MAX;
                connection.request_dump(env);
                connection.acknowledge(env, known);
            }
            SourceEffect::Committed { epoch, seq } => {
                let link = current(&mut env.nodes[node].link, epoch);
                oracles::acks_use_the_delivering_connection(node, epoch, link.is_some())?;
                let before = link.and_then(|link| link.committed(seq));
                if let Some((connection, before)) = open(epoch).zip(before) {
                    ingest::check_acknowledgement(env, connection.route.server.0, before)?;
                    connection.acknowledge(env, before);
                }
            }
            SourceEffect::Disconnect { epoch } if open(epoch).is_some() => self.close(env, node),
            _ => {}
        }
        Ok(())
    }

    fn before_status(&mut self, env: &mut Env<'_>, node: usize) -> Verdict {
        if let Some(connection) = self.connections[node]
            && env.clock_ms(node) > self.deadlines_ms[node]
        {
            let awaits_greeting = connection.is_accepted && connection.session.is_none();
            let failure = Failure {
                lockout: awaits_greeting.then_some(Lockout::LoginHangs),
                .."timed out".into()
            };
            return self.fail(env, node, failure);
        }
        Ok(())
    }

    fn on_stop(&mut self, env: &mut Env<'_>, node: usize) {
        self.close(env, node);
        self.spares.close_all(env, node);
    }
}

impl Ingest {
    fn connect(
        &mut self,
        env: &mut Env<'_>,
        route: Route,
        epoch: Epoch,
        takeover: Option<Takeover>,
    ) -> Verdict {
        let node = route.process.node;
        self.close(env, node);
        ingest::open_link(env, node, epoch, route.server.0 as u64 + 1)?;
        let host = &env.servers[route.server];
        let is_accepted =
            host.mysql.is_up() && !host.suffers(Outage::CutFromMachine(env.machine_of(node)));
        let connection = Connection {
            route,
            epoch,
            is_accepted,
            session: None,
        };
        self.connections[node] = Some(connection);
        let timeout_ms = if is_accepted {
            GREETING_MS_MAX
        } else {
            CONNECT_TIMEOUT_MS
        };
        self.deadlines_ms[node] = env.clock_ms(node) + timeout_ms;
        let Some(Takeover { spare, gtids }) = takeover else {
            route.log_in(env, true, move |_: &mut Self, env, login| {
                let facts = facts(env, route.server);
                route.reply(env, move |this: &mut Self, env| {
                    this.logged_in(env, connection, login, facts)
                })
            });
            return Ok(());
        };
        let spare = self.spares.take(node, spare).expect("it is open");
        assert!(spare.route == route, "the spare leads to the source");
        env.probes.hit("spare_used");
        self.deadlines_ms[node] = env.clock_ms(node) + READ_TIMEOUT_MS;
        route.send(env, move |_: &mut Self, env| {
            let login = if env.servers[route.server].mysql.is_connected(spare.session) {
                Ok(spare.session)
            } else {
                Err("the spare connection is lost".into())
            };
            let facts = match gtids {
                Gtids::Current => facts(env, route.server),
                Gtids::AtLogin => spare.facts,
            };
            route.reply(env, move |this: &mut Self, env| {
                this.logged_in(env, connection, login, facts)
            })
        });
        Ok(())
    }

    fn logged_in(
        &mut self,
        env: &mut Env<'_>,
        mut connection: Connection,
        login: Login,
        read: SourceFacts,
    ) -> Verdict {
        let Connection { route, epoch, .. } = connection;
        let node = route.process.node;
        if self.connections[node] != Some(connection) {
            route.close(env, login.ok());
            return Ok(());
        }
        let is_locked_out = login
            .as_ref()
            .is_err_and(|failure| failure.lockout.is_some());
        self.spares.check_attempt(env, route, is_locked_out)?;
        match login {
            Ok(session) => connection.session = Some(session),
            Err(failure) => return self.fail(env, node, failure),
        }
        self.connections[node] = Some(connection);
        let actual = facts(env, route.server);
        let link = env.nodes[node].link.as_mut().expect("it is open");
        link.history = route.server.0;
        link.facts = Some(actual);
        env.oracles.history.may_begin_after(GtidSet::new());
        let facts = reported(read);
        env.tell(
            node,
            Input::Source(SourceInput::Established { epoch, facts }),
        );
        Ok(())
    }

    /// Reads what the server has sent, or notices that the connection has ended.
    fn read(&mut self, env: &mut Env<'_>, connection: Connection) -> Verdict {
        let Connection { route, epoch, .. } = connection;
        let node = route.process.node;
        if self.connections[node] != Some(connection) {
            return Ok(());
        }
        let read = move |this: &mut Self, env: &mut Env<'_>| this.read(env, connection);
        env.deliver(route.process, Channel::FromSource, TICK_US, read);
        if !route.is_open(env) {
            return Ok(());
        }
        mirror(env, route.server);
        let host = &env.servers[route.server];
        if !host.mysql.is_connected(connection.session()) || host.has(Quirk::RefusesDumps) {
            return self.fail(env, node, "the server closed the connection".into());
        }
        let timeout_ms = if host.can_persist() || host.mysql.is_mariadb() {
            READ_TIMEOUT_MS
        } else {
            READ_TIMEOUT_MS.max(SECONDS_TIMEOUT_MS_MIN)
        };
        self.deadlines_ms[node] = env.clock_ms(node) + timeout_ms;
        let link = env.nodes[node].link.as_mut().expect("it is open");
        if !std::mem::replace(&mut link.begun, true) {
            super::reach(env, "ingest_began", route.server);
            env.tell(node, Input::Source(SourceInput::Begun { epoch }));
        } else if !host.suffers(Outage::StalledDump) {
            let pumped = link.pump(env.sources.history(link.history), u64::MAX);
            let pumped = pumped.map_err(|error| oracles::the_source_is_understood(error.text))?;
            connection.acknowledge(env, pumped.known_before.unwrap_or(0));
            env.defer(move |env| give_chunks(env, node, epoch));
        }
        Ok(())
    }

    fn fail(&mut self, env: &mut Env<'_>, node: usize, mut failure: Failure) -> Verdict {
        if let Some(Connection { epoch, session, .. }) = self.connections[node] {
            failure.answered |= session.is_some();
            self.close(env, node);
            env.tell(node, Input::Source(SourceInput::Failed { epoch, failure }));
        }
        Ok(())
    }

    fn close(&mut self, env: &mut Env<'_>, node: usize) {
        if let Some(connection) = self.connections[node].take() {
            ingest::close_link(env, node, connection.epoch);
            connection.route.close(env, connection.session);
        }
    }
}

impl Connection {
    fn session(self) -> SessionId {
        self.session.expect("it has logged in")
    }

    fn request_dump(self, env: &mut Env<'_>) {
        let route = self.route;
        route.send(env, move |_: &mut Ingest, env| {
            let host = &mut env.servers[route.server];
            if host.mysql.is_connected(self.session()) && !host.has(Quirk::RefusesDumps) {
                host.mysql.begin_dump(self.session(), CLUSTER, true);
            }
            route.reply(env, move |ingest: &mut Ingest, env| ingest.read(env, self))
        });
    }

    /// Acknowledges the first `count` transactions of the server's binlog.
    fn acknowledge(self, env: &mut Env<'_>, count: usize) {
        let server = self.route.server;
        if let Some(last) = env.sources.history(server.0).transactions()[..count].last() {
            // Each rotation is an entry too.
            let entries = count + last.file;
            self.route.send(env, move |_: &mut Ingest, env| {
                let mysql = &mut env.servers[server].mysql;
                mysql.acknowledge(self.session(), entries);
                Ok(())
            });
        }
    }
}

fn probe(env: &mut Env<'_>, route: Route, epoch: Epoch) {
    let node = route.process.node;
    let deadline_ms = env.clock_ms(node) + CONNECT_TIMEOUT_MS;
    let is_follower = epoch == Epoch(0);
    route.log_in(env, is_follower, move |_: &mut Ingest, env, login| {
        let input = match login {
            Ok(session) => {
                env.servers[route.server].mysql.disconnect(session);
                let facts = reported(facts(env, route.server));
                SourceInput::Probed { epoch, facts }
            }
            Err(failure) if is_follower && failure.answered => {
                SourceInput::Failed { epoch, failure }
            }
            Err(_) => return Ok(()),
        };
        route.reply(env, move |_: &mut Ingest, env| {
            if env.clock_ms(node) < deadline_ms {
                env.tell(node, Input::Source(input));
            }
            Ok(())
        })
    });
}

pub(super) fn facts(env: &mut Env<'_>, server: ServerId) -> SourceFacts {
    mirror(env, server);
    let mysql = &env.servers[server].mysql;
    let semi_sync = mysql.options.has_semi_sync;
    SourceFacts {
        semi_sync,
        semi_sync_enabled: semi_sync.then(|| mysql.is_on("rpl_semi_sync_source_enabled")),
        owned: mysql.logged().minus(mysql.executed()),
        executed: mysql.executed().clone(),
        read_only: !mysql.is_writable(),
        ..env.sources.history(server.0).facts()
    }
}
