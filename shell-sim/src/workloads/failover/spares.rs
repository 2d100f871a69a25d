//! Plays the shell's part of the spare connections, each of which is a session on a server.

use std::collections::BTreeMap;

use kingbus_api::facts::SourceFacts;
use kingbus_node::io::{Input, SourceInput, SpareId, SpareOrder, SpareReport};

use super::connections::Route;
use super::ingest::{Ingest, facts};
use crate::engine::{Env, PerNode};
use crate::models::server::SessionId;
use crate::oracles::{Verdict, a_leader_gets_in};

#[derive(Default)]
pub(super) struct Spares {
    /// By node and ID. The value is `None` during the login.
    all: BTreeMap<(usize, SpareId), Option<Spare>>,
    /// The consecutive logins that a full server has refused although the node had a spare.
    futile_logins: PerNode<u32>,
}

pub(super) struct Spare {
    pub route: Route,
    pub session: SessionId,
    /// What it read at its login.
    pub facts: SourceFacts,
}

impl Spares {
    pub(crate) fn carry_out(
        &mut self,
        env: &mut Env<'_>,
        node: usize,
        id: SpareId,
        order: &SpareOrder,
    ) {
        match order {
            SpareOrder::Open(definition) => {
                self.all.insert((node, id), None);
                open(env, Route::new(env, node, &definition.host), id);
            }
            SpareOrder::Check => self.all[&(node, id)]
                .as_ref()
                .expect("it is open")
                .check(env, id),
            SpareOrder::Close => {
                if let Some(spare) = self.take(node, id) {
                    spare.route.close(env, Some(spare.session));
                }
            }
        }
    }

    pub(crate) fn take(&mut self, node: usize, id: SpareId) -> Option<Spare> {
        self.all
            .remove(&(node, id))
            .expect("a spare is given up once")
    }

    pub(crate) fn close_all(&mut self, env: &mut Env<'_>, node: usize) {
        let own = self.all.extract_if(.., |(owner, _), _| *owner == node);
        for spare in own.filter_map(|(_, spare)| spare) {
            spare.route.close(env, Some(spare.session));
        }
    }

    /// Checks the result of a leader's attempt to connect.
    pub(crate) fn check_attempt(
        &mut self,
        env: &Env<'_>,
        route: Route,
        is_locked_out: bool,
    ) -> Verdict {
        let node = route.process.node;
        let mysql = &env.servers[route.server].mysql;
        let is_usable = |spare: &Spare| spare.route == route && mysql.is_connected(spare.session);
        if is_locked_out && self.all.values().flatten().any(is_usable) {
            self.futile_logins[node] += 1;
        } else {
            self.futile_logins[node] = 0;
        }
        a_leader_gets_in(node, self.futile_logins[node])
    }
}

fn open(env: &mut Env<'_>, route: Route, id: SpareId) {
    let node = route.process.node;
    route.log_in(env, false, move |_: &mut Ingest, env, login| {
        let facts = facts(env, route.server);
        route.reply(env, move |ingest: &mut Ingest, env| {
            let Some(slot) = ingest.spares.all.get_mut(&(node, id)) else {
                route.close(env, login.ok());
                return Ok(());
            };
            let report = match login {
                Ok(session) => {
                    let server = facts.server_uuid;
                    *slot = Some(Spare {
                        route,
                        session,
                        facts,
                    });
                    SpareReport::Opened { server }
                }
                Err(failure) => SpareReport::Failed(failure.text),
            };
            env.tell(node, Input::Source(SourceInput::Spare { id, report }));
            Ok(())
        })
    });
}

impl Spare {
    fn check(&self, env: &mut Env<'_>, id: SpareId) {
        let Spare { route, session, .. } = *self;
        route.send(env, move |_: &mut Ingest, env| {
            let report = if env.servers[route.server].mysql.is_connected(session) {
                SpareReport::Checked {
                    is_lease_free: true,
                }
            } else {
                SpareReport::Failed("connection reset".to_owned())
            };
            route.reply(env, move |_: &mut Ingest, env| {
                env.tell(
                    route.process.node,
                    Input::Source(SourceInput::Spare { id, report }),
                );
                Ok(())
            })
        });
    }
}
