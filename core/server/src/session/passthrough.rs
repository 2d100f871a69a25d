//! Diverts a session's commands to the query server, and relays the responses.

use bytes::{Buf, BytesMut};
use kingbus_base::reader::Reader;

use super::{AwaitingReply, Output, Phase, Session};
use crate::answer::StatementContext;
use crate::command::{self, Command, number};
use crate::errors;
use crate::handshake::{Response, capability};
use crate::node_request::NodeReply;
use crate::passthrough::{
    self, Action, Expected, Holds, ResponseReader, Route, ServerProgress, Upstream, UpstreamLogin,
    UpstreamReply, UpstreamRequest, Wait,
};
use crate::prepared::Prepared;
use crate::result::{STATUS_AUTOCOMMIT, STATUS_IN_TRANSACTION, SqlError};
use crate::sql::{self, Statement};

/// `ER_QUERY_ON_FOREIGN_DATA_SOURCE`.
const UPSTREAM_FAILED: u16 = 1430;

/// A command that waits for the query server.
#[derive(Debug)]
pub(super) struct Diverted {
    /// As the client sent it, in case there is no query server.
    payload: Vec<u8>,
    /// The statement, if the node supports it, and whether its rows use the binary protocol.
    statement: Option<(Statement, bool)>,
}

impl Session {
    /// Returns how to open the upstream connection.
    pub fn upstream_login(&self) -> &UpstreamLogin {
        &self.upstream.login
    }

    /// Takes note that the upstream connection is open, and has executed the commands of the login.
    pub fn upstream_opened(&mut self) {
        self.upstream.is_open = true;
        self.upstream.login.commands.clear();
    }

    /// Returns whether the pending request must wait for the query server.
    pub fn upstream_wait(&self) -> Wait {
        let status = self.conversation.status();
        let is_transactional =
            status & STATUS_IN_TRANSACTION != 0 || status & STATUS_AUTOCOMMIT == 0;
        self.upstream
            .holds
            .wait(&self.upstream.actions, is_transactional)
    }

    pub fn upstream_holds(&self) -> &Holds {
        &self.upstream.holds
    }

    /// Takes note of what the server reported during that wait.
    pub fn upstream_progressed(&mut self, progress: &ServerProgress) {
        self.upstream.holds.set_repeatable(progress.is_repeatable);
    }

    /// Whether the session still needs the upstream connection that it has.
    pub fn uses_upstream(&self) -> bool {
        self.upstream.is_open && matches!(self.phase, Phase::Commands | Phase::AwaitingReply(_))
    }

    /// Moves what has arrived of the response to the session's output. Returns whether the response is
    /// complete, or `None` if it is malformed.
    pub fn relay(&mut self, input: &mut BytesMut) -> Option<bool> {
        let response = self
            .upstream
            .response
            .as_mut()
            .expect("a command was forwarded");
        let len = response.take(input)?;
        let is_complete = response.is_complete();
        if len > 0 {
            self.send((input[..len].to_vec(), self.seq));
            input.advance(len);
        }
        Some(is_complete)
    }

    /// Prepares the upstream connection of a client that is logging in.
    pub(super) fn prepare_upstream(&mut self, response: &Response<'_>) {
        let login = &mut self.upstream.login;
        login.capabilities |= response.mirrored;
        // MySQL 5.7 would take latin1 for the default collation of 8.0.
        login.collation = match response.collation {
            255 if self.conversation.is_before_8_0() => 45,
            other => other,
        };
        self.reset_upstream(response.database);
    }

    /// Forgets the session's state, except for its database.
    pub(super) fn reset_upstream(&mut self, database: Option<&[u8]>) {
        let select = database.filter(|name| !name.is_empty());
        let commands = select
            .map(|name| [&[number::INIT_DB], name].concat())
            .into_iter()
            .collect();
        let login = UpstreamLogin {
            commands,
            ..self.upstream.login
        };
        self.upstream = Upstream {
            login,
            ..Upstream::default()
        };
        self.conversation.upstream_status = None;
        if self.conversation.rights.query {
            self.prepared = Prepared::beside_upstream();
        }
    }

    /// Starts or refuses a command if it needs the query server, and otherwise returns false.
    pub(super) fn divert(&mut self, payload: &[u8]) -> bool {
        let mut statement = None;
        self.upstream.actions = Vec::new();
        let request = match payload.split_first() {
            Some((&number::QUERY, _)) => self.query_request(payload, &mut statement),
            Some((&number::STMT_PREPARE, text)) => self.prepare_request(text),
            _ => Ok(self.upstream_request(payload, &mut statement)),
        };
        self.upstream.answered_last = matches!(request, Ok(Some(UpstreamRequest::Forward(_))));
        let request = match request {
            Ok(Some(request)) => request,
            Ok(None) => return false,
            Err(error) => {
                self.write(|writer| writer.error(&error));
                return true;
            }
        };
        let diverted = Diverted {
            payload: payload.to_vec(),
            statement,
        };
        self.phase = Phase::AwaitingReply(AwaitingReply::Upstream(Box::new(diverted)));
        self.outputs.push_back(Output::Upstream(request));
        true
    }

    fn upstream_request(
        &mut self,
        payload: &[u8],
        statement: &mut Option<(Statement, bool)>,
    ) -> Option<UpstreamRequest> {
        let has_attributes = self.agreed & capability::QUERY_ATTRIBUTES != 0;
        let (&code, body) = payload.split_first()?;
        let id = Reader::new(body).u32().unwrap_or(0);
        let (parameters, action) = self.upstream.prepared.get(&id).copied().unzip();
        self.upstream.actions.extend(match code {
            number::STMT_EXECUTE => action,
            number::INIT_DB => Some(Action::Use),
            number::FIELD_LIST => Some(Action::Describe),
            _ => None,
        });
        let expected = match (code, parameters) {
            (number::STMT_EXECUTE, None) => {
                let bound = self.prepared.execute(body, has_attributes).ok()?;
                (passthrough::route("", Some(&bound), &self.upstream) == Route::Position)
                    .then_some(())?;
                return self.position_request(&statement.insert((bound, true)).0);
            }
            (number::STMT_EXECUTE, Some(parameters)) if has_attributes => {
                let payload = passthrough::without_attributes(payload, parameters.into())?;
                return Some(self.forward(payload, Expected::Result));
            }
            (number::INIT_DB, _) => {
                *statement = Some((
                    Statement::Use(String::from_utf8_lossy(body).into_owned()),
                    false,
                ));
                Expected::Result
            }
            // A pool validates a connection with a ping, and so keeps it alive.
            (number::PING, _) if self.upstream.is_open => Expected::Result,
            (number::STMT_EXECUTE | number::STMT_RESET, Some(_)) => Expected::Result,
            (number::FIELD_LIST | number::SET_OPTION, _) | (number::STMT_FETCH, Some(_)) => {
                Expected::Rows
            }
            (number::STMT_SEND_LONG_DATA, Some(_)) => Expected::Nothing,
            (number::STMT_CLOSE, Some(_)) => {
                self.upstream.prepared.remove(&id);
                Expected::Nothing
            }
            _ => return None,
        };
        Some(self.forward(payload.to_vec(), expected))
    }

    fn prepare_request(&mut self, bytes: &[u8]) -> Result<Option<UpstreamRequest>, SqlError> {
        let text = String::from_utf8_lossy(bytes);
        match passthrough::route(&text, sql::parse(&text).ok().as_ref(), &self.upstream) {
            Route::Node | Route::Position => Ok(None),
            Route::Server | Route::Both | Route::BeginSnapshot => {
                let command = self.vetted(number::STMT_PREPARE, bytes)?;
                self.upstream.actions = Action::of_request(&text);
                Ok(Some(self.forward(command, Expected::Prepared)))
            }
        }
    }

    fn query_request(
        &mut self,
        payload: &[u8],
        statement: &mut Option<(Statement, bool)>,
    ) -> Result<Option<UpstreamRequest>, SqlError> {
        let has_attributes = self.agreed & capability::QUERY_ATTRIBUTES != 0;
        let Ok(Command::Query(bytes)) = command::parse(payload, has_attributes) else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(bytes);
        *statement = sql::parse(&text).ok().map(|parsed| (parsed, false));
        let parsed = statement.as_ref().map(|(parsed, _)| parsed);
        Ok(match passthrough::route(&text, parsed, &self.upstream) {
            Route::Node => None,
            route @ (Route::Both | Route::Server) => {
                let command = self.vetted(number::QUERY, bytes)?;
                self.upstream.actions = Action::of_request(&text);
                let may_defer = route == Route::Both && self.upstream_wait() == Wait::No;
                if may_defer && self.upstream.defer(&command) {
                    self.upstream.record(1, false);
                    return Ok(None);
                }
                Some(self.forward(command, Expected::Result))
            }
            Route::BeginSnapshot => {
                self.vetted(number::QUERY, text.as_bytes())?;
                self.upstream.actions = vec![Action::BeginSnapshot];
                Some(UpstreamRequest::BeginSnapshot(text.into_owned()))
            }
            Route::Position => parsed.and_then(|parsed| self.position_request(parsed)),
        })
    }

    /// Builds a command for the query server, unless its SQL must not be forwarded.
    fn vetted(&self, code: u8, text: &[u8]) -> Result<Vec<u8>, SqlError> {
        let mut command = passthrough::vet(text, self.conversation.is_before_8_0())?;
        command.insert(0, code);
        Ok(command)
    }

    /// Returns `None` if the account may not execute the statement.
    fn position_request(&mut self, statement: &Statement) -> Option<UpstreamRequest> {
        self.conversation.question(statement, self.unix_time).ok()?;
        self.upstream.actions = vec![Action::Read];
        Some(UpstreamRequest::Position(self.upstream.position_of()))
    }

    fn forward(&mut self, command: Vec<u8>, expected: Expected) -> UpstreamRequest {
        let deprecate_eof = self.agreed & capability::DEPRECATE_EOF != 0;
        self.upstream.response = Some(ResponseReader::new(expected, deprecate_eof));
        UpstreamRequest::Forward(command)
    }

    /// Completes the command that was diverted.
    pub(super) fn upstream_replied(&mut self, reply: UpstreamReply, unix_time: u64) {
        let Diverted { payload, statement } =
            match std::mem::replace(&mut self.phase, Phase::Commands) {
                Phase::AwaitingReply(AwaitingReply::Upstream(diverted)) => *diverted,
                phase => return self.phase = phase,
            };
        self.command_bytes = 0;
        let response = self.upstream.response.take();
        let error = |text| SqlError::new(UPSTREAM_FAILED, "HY000", text);
        match reply {
            UpstreamReply::Relayed => {
                self.relayed(&response.expect("it was forwarded"), statement, unix_time)
            }
            UpstreamReply::SnapshotBegun => {
                self.upstream.record(1, true);
                self.upstream.has_snapshot_position = true;
                self.conversation.upstream_status =
                    Some(self.conversation.status() | STATUS_IN_TRANSACTION);
                self.write(|writer| writer.ok());
            }
            UpstreamReply::Position(status) => {
                let (statement, binary) = statement.expect("it asked for the position");
                let told = Some(&NodeReply::Status(status));
                self.answer(&statement, StatementContext { unix_time, told }, binary);
            }
            UpstreamReply::NoServer => self.dispatch(&payload, unix_time),
            UpstreamReply::Failed(text) => self.write(|writer| writer.error(&error(text))),
            UpstreamReply::Interrupted => self.write(|writer| writer.error(&errors::interrupted())),
            UpstreamReply::Closed(text) => self.close(text),
            UpstreamReply::Lost(text) if response.is_some_and(|one| one.has_begun) => {
                self.close(text)
            }
            UpstreamReply::Lost(text) => self.fail(SqlError::new(UPSTREAM_FAILED, "08S01", text)),
        }
        self.read_all(unix_time);
    }

    fn relayed(
        &mut self,
        response: &ResponseReader,
        statement: Option<(Statement, bool)>,
        unix_time: u64,
    ) {
        self.questions += 1;
        if let Some((id, parameters)) = response.prepared {
            let action = self.upstream.actions[0];
            self.upstream.prepared.insert(id, (parameters, action));
        }
        let failed = self.upstream.actions.get(response.results).copied();
        if let Some(status) = response.status {
            self.conversation.upstream_status = Some(status);
            self.upstream
                .record(response.results, status & STATUS_IN_TRANSACTION != 0);
        }
        if let Some((action, code)) = failed.zip(response.error) {
            self.upstream.holds.record_failure(action, code);
        }
        if let Some((statement @ (Statement::Set(_) | Statement::Use(_)), _)) = statement
            && response.error.is_none()
        {
            // A later dump reads user variables. The server has already judged the statement.
            let _ = self.conversation.answer(
                &statement,
                StatementContext {
                    unix_time,
                    told: None,
                },
            );
        }
    }
}
