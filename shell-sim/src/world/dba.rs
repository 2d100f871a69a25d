//! Simulates a DBA who logs in to one node after another, lists files, searches for transactions,
//! reads binlog from a position, and changes accounts.

use bytes::Bytes;
use kingbus_api::dump::DumpRequest;
use kingbus_api::dump_errors::DumpError;
use kingbus_api::refusal::Refusal;
use kingbus_api::status::Status;
use kingbus_base::types::{Coordinate, Index, ReplicaId};
use kingbus_binlog::event::event_len;
use kingbus_node::io::{AdminEffect, AdminInput, Input, ReplicaEffect, ReplicaInput};
use kingbus_protocol::accounts::{AccountOperation, Privileges};
use kingbus_server::{FileSize, NodeReply, NodeRequest, Output};

use super::{Event, World};
use crate::models::operator::DBA_TOKENS;
use crate::models::protocol::client::{Client, OPERATOR, Reply, UNIX_TIME};
use crate::oracles::{
    Violation, clients_are_understood, dump_is_true, files_are_true, found_is_true,
    place_is_refused,
};
use crate::rng::Rng;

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

/// The state of the simulated DBA.
pub(super) struct Dba {
    /// The token of the last request.
    token: u64,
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

impl Dba {
    pub(super) fn new(seed: u64) -> Dba {
        Dba {
            token: DBA_TOKENS,
            visit: None,
            rng: Rng::new(seed, "dba", 0),
        }
    }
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

impl World {
    /// May connect the DBA to the node that reported this status.
    pub(super) fn dba_on_status(
        &mut self,
        node: usize,
        life: u64,
        status: &Status,
    ) -> Result<(), Violation> {
        if self
            .dba
            .visit
            .as_ref()
            .is_some_and(|visit| visit.since_us + TIMEOUT_US < self.now_us)
        {
            self.dba_disconnects();
        }
        let is_free = self.schedule.settings.dba > 0
            && !self.timeline.is_healed()
            && self.dba.visit.is_none();
        if !is_free || !status.serving || self.dba.rng.chance(500_000) {
            return Ok(());
        }
        let applied = Index(status.applied);
        let stored = self
            .oracles
            .history
            .transactions()
            .partition_point(|stored| stored.index <= applied);
        if stored == 0 {
            return Ok(());
        }
        let client = self.dba_logs_in(node).map_err(clients_are_understood)?;
        let (at, since_us) = (self.dba.rng.below(stored as u64) as usize, self.now_us);
        let visit = DbaSession {
            node,
            life,
            since_us,
            applied,
            client,
            at,
            due: None,
            events: Vec::new(),
        };
        self.dba.token += 1;
        self.dba_asks(visit, status).map_err(clients_are_understood)
    }

    /// Tries to log in with a replicated account, then logs in as the operator.
    fn dba_logs_in(&mut self, node: usize) -> Result<Client, String> {
        let (host, rng) = (&self.hosts[node], &mut self.dba.rng);
        let password = *rng.pick(&["it's", "its", ""]);
        let may = password == "it's" && host.shell.accounts.all().contains_key("app");
        self.probes.hit_if(may, "account_of_the_log_used");
        let mut client = host.accept(rng.fork());
        match (
            host.accept(rng.fork()).log_in(("app", password))?,
            client.log_in(OPERATOR)?,
        ) {
            (is_in, true) if is_in == may => Ok(client),
            are_in => Err(format!(
                "logins with `{password}` and as operator: {are_in:?}"
            )),
        }
    }

    fn dba_asks(&mut self, mut visit: DbaSession, status: &Status) -> Result<(), String> {
        let (history, rng, token) = (&self.oracles.history, &mut self.dba.rng, self.dba.token);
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
            _ => return self.dba_dumps(visit),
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
        self.dba.visit = Some(visit);
        self.dba_sends(Input::Admin(input));
        Ok(())
    }

    /// Requests a dump from the start of one of the transaction's events, or from one byte after
    /// it.
    fn dba_dumps(&mut self, mut visit: DbaSession) -> Result<(), String> {
        let (history, rng) = (&self.oracles.history, &mut self.dba.rng);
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
        let request = visit.client.dump(
            &DumpRequest {
                place,
                ..DumpRequest::from_file("dba", "")
            },
            false,
        )?;
        self.dba.visit = Some(visit);
        self.dba_sends(Input::Replica(ReplicaInput::Dump {
            replica: ReplicaId(self.dba.token),
            request,
        }));
        Ok(())
    }

    pub(super) fn dba_answered(
        &mut self,
        token: u64,
        answer: AdminEffect,
    ) -> Result<(), Violation> {
        let Some(visit) = self.dba.visit.take_if(|_| token == self.dba.token) else {
            return Ok(());
        };
        let history = &self.oracles.history;
        let (told, due) = match answer {
            AdminEffect::Files { files, .. } => {
                self.probes.hit("files_listed");
                files_are_true(
                    &files,
                    (self.oracles.purges.first(visit.node), visit.applied),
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

    pub(super) fn dba_reads(
        &mut self,
        replica: ReplicaId,
        effect: ReplicaEffect,
    ) -> Result<(), Violation> {
        let Some(mut visit) = self.dba.visit.take_if(|_| replica.0 == self.dba.token) else {
            return Ok(());
        };
        let has = self.oracles.history.transactions()[visit.at].index
            >= self.oracles.purges.first(visit.node);
        let mut drained = None;
        match effect {
            ReplicaEffect::Send { head, body, .. } => {
                if let Some(body) = self.read_slice(visit.node, visit.life, body) {
                    visit.events.extend_from_slice(&head);
                    visit.events.extend_from_slice(&body);
                    let is_all = dump_is_true(&visit.events, visit.due.as_deref())?;
                    self.probes.hit_if(is_all, "read_from_a_position");
                    drained = Some((head.len() + body.len()) as u64).filter(|_| !is_all);
                }
            }
            ReplicaEffect::Refuse { reason, text, .. }
                if has && visit.due.is_some() && reason != DumpError::DataLost =>
            {
                place_is_refused(&text)?
            }
            ReplicaEffect::Eof { .. } => place_is_refused("the dump ends before it")?,
            ReplicaEffect::Refuse { .. } | ReplicaEffect::Close { .. } => {}
        }
        self.dba.visit = Some(visit);
        match drained {
            Some(bytes) => self.dba_sends(Input::Replica(ReplicaInput::Drained { replica, bytes })),
            None => self.dba_disconnects(),
        }
        Ok(())
    }

    fn dba_disconnects(&mut self) {
        self.dba_sends(Input::Replica(ReplicaInput::Closed {
            replica: ReplicaId(self.dba.token),
        }));
        self.dba.visit = None;
    }

    fn dba_sends(&mut self, input: Input) {
        if let Some(DbaSession { node, life, .. }) = self.dba.visit {
            self.after(
                1,
                Event::Input {
                    node,
                    life,
                    input: Box::new(input),
                },
            );
        }
    }
}

/// Picks a statement that is answered from the status. Returns it with the expected values of its
/// single row.
fn status_statement(status: &Status, rng: &mut Rng) -> (String, Vec<String>) {
    let (executed, purged, binlog) = (&status.executed, &status.purged, &status.binlog);
    match rng.below(3) {
        0 => (
            "SHOW BINARY LOG STATUS".to_owned(),
            vec![
                binlog.file.clone(),
                binlog.position.to_string(),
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
