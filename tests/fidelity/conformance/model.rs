//! Adapts the simulator's model server.

use std::collections::BTreeMap;
use std::time::Duration;

use kingbus_harness::mysqld::Version;
use kingbus_sim::models::server::{self, GRANT, Options, Server, SessionId};
use kingbus_source::Reply;

use super::player::{Response, Subject};
use super::sequence::{ADMINISTRATOR, LONG_WRITE, WRITE, account, accounts, privileges};

/// The time between two steps, which outlasts a short semi-sync timeout.
const STEP_MS: u64 = 200;

/// The duration of a long write, which outlasts all other steps of a sequence.
const LONG_WRITE_MS: u64 = 600_000;

/// `CR_CONN_HOST_ERROR`.
const CANNOT_CONNECT: u16 = 2003;

pub(crate) struct Model {
    pub server: Server,
    /// The replies that did not have to wait.
    replies: BTreeMap<u64, Reply>,
}

impl Model {
    pub(crate) fn start(version: Version, host_variables: Vec<(&'static str, String)>) -> Model {
        let series = match version {
            Version::Maria10_11 | Version::Maria11_8 => server::Version::MariaDb,
            Version::V5_7 => server::Version::V5_7,
            Version::V8_0 => server::Version::V8_0,
            Version::V8_4 => server::Version::V8_4,
            Version::V9_6 | Version::V9_7 => server::Version::V9_7,
        };
        let mut options = Options::new(series, 1);
        options.variables.extend(host_variables);
        let mut server = Server::new(options);
        server.create_account("app", "", &[]);
        server.create_account(ADMINISTRATOR, "", &["ALL PRIVILEGES"]);
        for revoked in accounts() {
            server.create_account(&account(revoked), "", &privileges(version, revoked));
        }
        Model {
            server,
            replies: BTreeMap::new(),
        }
    }

    fn pass(&mut self, ms: u64) {
        self.server.advance(self.server.now_ms() + ms);
    }
}

impl Subject for Model {
    fn connect(&mut self, user: &str) -> Result<u64, u16> {
        match self.server.connect(user, "") {
            Ok(SessionId(session)) => Ok(session),
            Err(Reply::Error { code, .. }) => Err(code),
            Err(other) => panic!("{other:?}"),
        }
    }

    fn send(&mut self, session: u64, sql: &str) {
        let id = SessionId(session);
        let reply = match sql {
            WRITE => self.server.write(id, 0),
            GRANT => self.server.grant(id),
            _ if self.server.blocks_statement(sql) => None,
            LONG_WRITE => self.server.write(id, LONG_WRITE_MS),
            _ => self
                .server
                .execute(id, sql)
                .expect("the model implements the statement"),
        };
        self.replies.extend(reply.map(|reply| (session, reply)));
    }

    fn response(&mut self, session: u64, patience: Duration) -> Response {
        let id = SessionId(session);
        let reply = self.replies.remove(&session).or_else(|| {
            self.pass(patience.as_millis() as u64);
            self.server.reply(id)
        });
        match reply {
            _ if !self.server.is_connected(id) => Response::Closed,
            Some(reply) => Response::Reply(reply),
            None => Response::None,
        }
    }

    fn disconnect(&mut self, session: u64) {
        self.server.disconnect(SessionId(session));
    }

    /// The model's owner plays the receivers, and their source refuses every connection.
    fn settle(&mut self) {
        self.pass(STEP_MS);
        for channel in self.server.channels.iter_mut().filter(|one| one.receiver) {
            channel.receiver_error = Some(CANNOT_CONNECT);
        }
    }

    fn finish_long_write(&mut self) {
        self.pass(LONG_WRITE_MS);
    }

    fn shut_down(&mut self, session: u64) -> bool {
        self.server.shut_down().contains(&SessionId(session))
    }

    fn restart(&mut self) {
        self.server.restart();
    }
}
