//! Simulates a DBA who logs in to one node after another, lists files, searches for transactions, reads
//! binlog from a position, and changes accounts.

use bytes::Bytes;
use kingbus_api::dump::DumpRequest;
use kingbus_api::dump_errors::DumpError;
use kingbus_api::refusal::Refusal;
use kingbus_api::status::Status;
use kingbus_base::types::{Coordinate, Index, ReplicaId};
use kingbus_binlog::event::event_len;
use kingbus_node::io::{AdminEffect, AdminInput, Effect, Input, ReplicaEffect, ReplicaInput};
use kingbus_protocol::accounts::{AccountOperation, Privileges};
use kingbus_server::{FileSize, NodeReply, NodeRequest, Output};

use super::Registration;
use crate::engine::shell::corruption::read_slice;
use crate::engine::shell::dump_of;
use crate::engine::{Channel, Env, ProcessId, Workload};
use crate::models::protocol::client::{Client, OPERATOR, Reply, UNIX_TIME};
use crate::models::source::mariadb;
use crate::oracles::{
    Verdict, clients_are_understood, dump_is_true, files_are_true, found_is_true, place_is_refused,
};
use crate::rng::Rng;

pub(crate) const WORKLOAD: Registration = Registration::new(|env| {
    if env.settings.dba > 0 {
        env.add_workload(Dba {
            connection: ReplicaId(0),
            visit: None,
            rng: Rng::new(env.seed, "dba", 0),
        });
    }
});

/// The DBA disconnects from a node that does not answer for this long.
const TIMEOUT_US: u64 = 3_000_000;

/// An account statement, with a predicate for the change that it should parse to.
type AccountStatement = (&'static str, fn(&AccountOperation) -> bool);
const ACCOUNT_STATEMENTS: [AccountStatement; 5] = [
    (
        "CREATE USER 'app'@'%' IDENTIFIED WITH mysql_native_password BY 'it''s'",
        |what| {
            matches!(
                what,
                AccountOperation::Create {
                    unless_there: false,
                    ..
                }
            )
        },
    ),
    (
        "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO app",
        |what| *what == AccountOperation::Grant(Privileges::OF_REPLICA),
    ),
    ("REVOKE ALL ON *.* FROM `app`", |what| {
        *what == AccountOperation::Revoke(Privileges::ALL)
    }),
    ("ALTER USER app DISCARD OLD PASSWORD", |what| {
        matches!(
            what,
            AccountOperation::Alter {
                discard_old: true,
                ..
            }
        )
    }),
    ("drop user /* for good */ if exists app;", |what| {
        *what == AccountOperation::Drop { if_there: true }
    }),
];

struct Dba {
    /// Identifies the latest connection.
    connection: ReplicaId,
    visit: Option<DbaSession>,
    rng: Rng,
}

/// A DBA connection and its outstanding request.
struct DbaSession {
    node: usize,
    life: u64,
    since_us: u64,
    applied: Index,
    client: Client,
    /// The transaction being searched for or read.
    at: usize,
    /// The expected bytes from the requested position. `None` if the position is inside an event.
    due: Option<Bytes>,
    events: Vec<u8>,
}

impl DbaSession {
    /// Passes the node's reply to the session and checks that the client receives rows containing
    /// `due`.
    fn ends(mut self, told: NodeReply, due: Vec<Vec<String>>) -> Result<(), String> {
        let is_refused = matches!(told, NodeReply::Refused(..));
        let bytes = self.client.tell(kingbus_server::Input::NodeReply {
            told,
            unix_time: UNIX_TIME,
        });
        self.client.receive(&bytes);
        let has = |(row, due): (&Vec<String>, &Vec<String>)| {
            due.iter().all(|due| {
                row.iter()
                    .any(|is| is.replace('\n', "") == due.replace('\n', ""))
            })
        };
        match self.client.reply()? {
            Reply::Refused(_) if is_refused => Ok(()),
            Reply::Done if due.is_empty() && !is_refused => Ok(()),
            Reply::Rows(rows) if rows.len() == due.len() && rows.iter().zip(&due).all(has) => {
                Ok(())
            }
            reply => Err(format!("got {reply:?}, expected {due:?}")),
        }
    }
}

impl Workload for Dba {
    /// May connect the DBA to the node that reported this status.
    fn on_status(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
        if self
            .visit
            .as_ref()
            .is_some_and(|visit| visit.since_us + TIMEOUT_US < env.now_us)
        {
            self.disconnect(env);
        }
        let is_free = !env.timeline.is_healed() && self.visit.is_none();
        if !is_free || !status.serving || self.rng.chance(500_000) {
            return Ok(());
        }
        let applied = Index(status.applied);
        let stored = env
            .oracles
            .history
            .transactions()
            .partition_point(|stored| stored.index <= applied);
        if stored == 0 {
            return Ok(());
        }
        let client = self.log_in(env, node).map_err(clients_are_understood)?;
        let at = self.rng.below(stored as u64) as usize;
        let since_us = env.now_us;
        let visit = DbaSession {
            node,
            life: env.nodes[node].life,
            since_us,
            applied,
            client,
            at,
            due: None,
            events: Vec::new(),
        };
        self.connection = env.dump_id::<Self>();
        self.ask(env, visit, status).map_err(clients_are_understood)
    }

    fn on_effect(&mut self, env: &mut Env<'_>, _: usize, effect: &Effect) -> Verdict {
        let Effect::Replica(effect) = effect else {
            return Ok(());
        };
        let replica = dump_of(effect);
        let Some(mut visit) = self.visit.take_if(|_| replica == self.connection) else {
            return Ok(());
        };
        let has = env.oracles.history.transactions()[visit.at].index
            >= env.oracles.purges.first(visit.node);
        let mut drained = None;
        match effect.clone() {
            ReplicaEffect::Send { head, body, .. } => {
                if let Some(body) = read_slice(env, visit.node, body) {
                    visit.events.extend_from_slice(&head);
                    visit.events.extend_from_slice(&body);
                    let is_all = dump_is_true(&visit.events, visit.due.as_deref())?;
                    env.probes.hit_if(is_all, "read_from_a_position");
                    drained = Some((head.len() + body.len()) as u64).filter(|_| !is_all);
                }
            }
            ReplicaEffect::Refuse { text, .. }
                if text.contains("could not get") && follows_skip(env, visit.at) => {}
            ReplicaEffect::Refuse { reason, text, .. }
                if has && visit.due.is_some() && reason != DumpError::DataLost =>
            {
                place_is_refused(&text)?
            }
            ReplicaEffect::Eof { .. } => place_is_refused("the dump ends before it")?,
            ReplicaEffect::Refuse { .. } | ReplicaEffect::Close { .. } => {}
        }
        self.visit = Some(visit);
        match drained {
            Some(bytes) => self.send(
                env,
                Input::Replica(ReplicaInput::Drained { replica, bytes }),
            ),
            None => self.disconnect(env),
        }
        Ok(())
    }
}

impl Dba {
    /// Tries to log in with a replicated account, then logs in as the operator.
    fn log_in(&mut self, env: &mut Env<'_>, node: usize) -> Result<Client, String> {
        let member = &env.nodes[node];
        let rng = &mut self.rng;
        let password = *rng.pick(&["it's", "its", ""]);
        let may = password == "it's" && member.process.shell.accounts.all().contains_key("app");
        env.probes.hit_if(may, "account_of_the_log_used");
        let mut client = member.accept(rng.fork());
        match (
            member.accept(rng.fork()).log_in(("app", password))?,
            client.log_in(OPERATOR)?,
        ) {
            (is_in, true) if is_in == may => Ok(client),
            are_in => Err(format!(
                "logins with `{password}` and as operator: {are_in:?}"
            )),
        }
    }

    fn ask(
        &mut self,
        env: &mut Env<'_>,
        mut visit: DbaSession,
        status: &Status,
    ) -> Result<(), String> {
        let history = &env.oracles.history;
        let rng = &mut self.rng;
        let token = env.next_token();
        let gtid = history.transactions()[visit.at].recipe.gtid;
        let (about_account, is_meant) = *rng.pick(&ACCOUNT_STATEMENTS);
        let (status_statement, due) = status_statement(status, rng);
        let text = match rng.below(9) {
            0 => status_statement,
            1 | 2 => "SHOW BINARY LOGS".to_owned(),
            3 => format!("SHOW BINLOG TRANSACTION '{gtid}'"),
            4 => format!(
                "SHOW BINLOG TRANSACTION {}",
                history.purged().count() + visit.at as u64 + 1
            ),
            5 | 6 => about_account.to_owned(),
            _ => return self.dump(env, visit),
        };
        visit.client.query(&text);
        let input = match visit.client.wanted.pop_front() {
            Some(Output::Ask(NodeRequest::Status)) => {
                return visit.ends(NodeReply::Status(Box::new(status.clone())), vec![due]);
            }
            Some(Output::Ask(NodeRequest::Files)) => AdminInput::Files {
                token,
                from: Index(0),
            },
            Some(Output::Ask(NodeRequest::Find(search_key))) => {
                AdminInput::Find { token, search_key }
            }
            Some(Output::Ask(NodeRequest::ChangeAccount(change))) if is_meant(&change.what) => {
                AdminInput::ChangeAccount { token, change }
            }
            other => {
                return Err(format!(
                    "`{text}` is parsed as {other:?}: {:?}",
                    visit.client.reply()
                ));
            }
        };
        let connection = self.connection;
        env.query(
            visit.node,
            1,
            |_| input,
            move |this: &mut Self, env, reply| this.answered(env, connection, reply),
        );
        self.visit = Some(visit);
        Ok(())
    }

    /// Requests a dump from the start of one of the transaction's events, or from one byte after
    /// it.
    fn dump(&mut self, env: &mut Env<'_>, mut visit: DbaSession) -> Result<(), String> {
        let history = &env.oracles.history;
        let rng = &mut self.rng;
        let stored = &history.transactions()[visit.at];
        let mut due = stored.bytes.clone();
        while event_len(&due) < due.len() && rng.chance(700_000) {
            due = due.slice(event_len(&due)..);
        }
        let is_inside = rng.chance(200_000);
        let position = stored.end() - due.len() as u64 + u64::from(is_inside);
        if position > u32::MAX.into() {
            return Ok(());
        }
        visit.due = Some(due).filter(|_| !is_inside);
        let file = history
            .files
            .by_ordinal(stored.file)
            .expect("it has a transaction")
            .name
            .clone();
        let place = Some(Coordinate { file, position });
        if env.sources.primary().is_mariadb() {
            visit.client.set("@mariadb_slave_capability = 4")?;
        }
        let request = visit.client.dump(
            &DumpRequest {
                place,
                ..DumpRequest::from_file("dba", "")
            },
            false,
        )?;
        self.visit = Some(visit);
        self.send(
            env,
            Input::Replica(ReplicaInput::Dump {
                replica: self.connection,
                request,
            }),
        );
        Ok(())
    }

    fn answered(
        &mut self,
        env: &mut Env<'_>,
        connection: ReplicaId,
        answer: AdminEffect,
    ) -> Verdict {
        let Some(visit) = self.visit.take_if(|_| connection == self.connection) else {
            return Ok(());
        };
        let history = &env.oracles.history;
        let (told, due) = match answer {
            AdminEffect::Files { files, .. } => {
                env.probes.hit("files_listed");
                files_are_true(
                    &files,
                    (env.oracles.purges.first(visit.node), visit.applied),
                    history,
                )?;
                let due = files
                    .iter()
                    .map(|one| vec![one.file.name.clone(), one.bytes.to_string()])
                    .collect();
                let sizes = files.into_iter().map(|one| FileSize {
                    name: one.file.name,
                    bytes: one.bytes,
                });
                (NodeReply::Files(sizes.collect()), due)
            }
            AdminEffect::Found { found, .. } => {
                found_is_true(&found, visit.at, history)?;
                let due = vec![
                    found.gtid.to_string(),
                    found.file.clone(),
                    found.position.to_string(),
                ];
                (NodeReply::Found(found), vec![due])
            }
            AdminEffect::Refused {
                refusal: Refusal { text, .. },
                ..
            } => (NodeReply::Refused(0, text), Vec::new()),
            _ => (NodeReply::Done, Vec::new()),
        };
        visit.ends(told, due).map_err(clients_are_understood)
    }

    fn disconnect(&mut self, env: &mut Env<'_>) {
        self.send(
            env,
            Input::Replica(ReplicaInput::Closed {
                replica: self.connection,
            }),
        );
        self.visit = None;
    }

    fn send(&mut self, env: &mut Env<'_>, input: Input) {
        if let Some(DbaSession { node, life, .. }) = self.visit {
            env.input(ProcessId { node, life }, Channel::FromReader, 1, input);
        }
    }
}

/// Picks a statement that is answered from the status. Returns it with the expected values of its
/// single row.
fn status_statement(status: &Status, rng: &mut Rng) -> (String, Vec<String>) {
    let executed = &status.executed;
    let purged = &status.purged;
    let binlog = &status.binlog;
    let position = mariadb::position(executed);
    if !position.is_empty() {
        return (
            "SELECT @@gtid_binlog_pos".to_owned(),
            vec![position.to_string()],
        );
    }
    match rng.below(3) {
        0 => (
            "SHOW BINARY LOG STATUS".to_owned(),
            vec![
                binlog.file.clone(),
                status
                    .resume_position
                    .unwrap_or(binlog.position)
                    .to_string(),
                executed.to_string(),
            ],
        ),
        1 => (
            "SELECT @@gtid_executed AS has, @@global.gtid_purged LIMIT 1".to_owned(),
            vec![executed.to_string(), purged.to_string()],
        ),
        _ => (
            format!("SELECT GTID_SUBTRACT(@@gtid_executed, '{purged}')"),
            vec![executed.minus(purged).to_string()],
        ),
    }
}

/// Whether GTIDs were skipped right before a stored transaction. `SET gtid_purged` does not move the
/// position, so a client that starts there may be from before the skip.
fn follows_skip(env: &Env<'_>, at: usize) -> bool {
    let history = &env.oracles.history;
    let stored = &history.transactions()[at];
    let ahead = history.skipped_from((stored.file, stored.start));
    ahead.iter().any(|(entry, ..)| *entry < stored.index)
}
