//! Implements a plain MySQL client connection, which logs in and executes one statement at a time.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use kingbus_binlog::Flavor;
use kingbus_protocol::compression::CompressionSettings;
use kingbus_protocol::packet::{Inbound, write_packet};
use mysql_common::constants::CapabilityFlags;

use super::login::{self, Login};
use super::reply::{Answer, AnswerReader, Malformed, ServerError, Value};
use super::trust::Trust;
use super::{Failure, Settings};

const COM_QUIT: u8 = 0x01;
const COM_QUERY: u8 = 0x03;

/// Longest response payload; the largest contain GTID sets.
const PAYLOAD_BYTES_MAX: usize = 8 << 20;

/// Overrides the global settings and the effects of `init_connect` that would change or cut short a result.
/// MariaDB ignores the first comment, and MySQL the others. `sql_mode` is not set to `''`, which is NULL
/// under MariaDB's `EMPTY_STRING_IS_NULL`.
pub const SESSION_SETUP: &str = "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci, autocommit = 1, \
    completion_type = 'NO_CHAIN', sql_select_limit = 18446744073709551615, sql_big_selects = 1, \
    sql_safe_updates = 0, sql_auto_is_null = 0, sql_mode = 'NO_ENGINE_SUBSTITUTION', \
    sql_quote_show_create = 1 \
    /*!50708 , max_execution_time = 0 */ /*M! , max_statement_time = 0 */ \
    /*M!100304 , system_versioning_asof = DEFAULT */";

/// The state machine of a connection for statements. The caller enforces timeouts.
#[derive(Debug)]
pub struct Client {
    settings: Settings,
    /// `None` once the login has succeeded.
    login: Option<Login>,
    flavor: Flavor,
    /// It is `Trusted` unless a full authentication would send the password itself.
    trust: Trust,
    reader: AnswerReader,
    inbound: Inbound,
    outputs: VecDeque<ClientOutput>,
}

/// An action for the shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientOutput {
    Send(Bytes),
    /// Start TLS before anything else is sent or read.
    Encrypt,
    LoggedIn,
    Reply(Reply),
}

/// A server's response to a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Done,
    /// A result set as text, in which NULL is an empty string. [`RowReader`](crate::RowReader) reads
    /// users' data instead, as it arrives and unchanged.
    Rows {
        columns: Vec<String>,
        rows: Vec<Vec<String>>,
    },
    Error {
        code: u16,
        message: String,
    },
}

impl Client {
    /// Creates a client that waits for the server's greeting. It never uses compression.
    pub fn new(settings: Settings) -> Client {
        Client {
            settings: Settings {
                compression: CompressionSettings::default(),
                ..settings
            },
            login: Some(Login::default()),
            flavor: Flavor::MySql,
            trust: Trust::Trusted,
            reader: AnswerReader::default(),
            inbound: Inbound::new(PAYLOAD_BYTES_MAX),
            outputs: VecDeque::new(),
        }
    }

    /// Logs in with further capabilities and another collation, as a proxy for another client does.
    pub fn mirror(&mut self, capabilities: u32, collation: u8) {
        self.login = Some(Login::with(capabilities, collation));
        self.reader.deprecate_eof =
            capabilities & CapabilityFlags::CLIENT_DEPRECATE_EOF.bits() != 0;
    }

    /// Lifts the limit on a result's size, which protects a node's memory.
    pub fn allow_large_results(&mut self) {
        self.reader.is_unlimited = true;
    }

    /// Consumes the complete packets in `input`. An error ends the connection.
    pub fn receive(&mut self, input: &mut BytesMut) -> Result<(), Failure> {
        while let Some(payload) = self.inbound.feed(input) {
            let payload = payload.map_err(|error| format!("unreadable response: {error}"))?;
            let seq = payload.seq.wrapping_add(1);
            let Some(login) = &mut self.login else {
                if let Some(answer) = self.reader.feed(&payload.bytes) {
                    let answer = answer.map_err(|Malformed| {
                        if self.reader.is_too_large() {
                            "the result of a query exceeds 32 MiB"
                        } else {
                            "malformed response"
                        }
                    })?;
                    let reply = reply(answer, self.reader.take_names());
                    self.outputs.push_back(ClientOutput::Reply(reply));
                }
                continue;
            };
            if let Some(error) = ServerError::parse(&payload.bytes) {
                // The remedies for a source may not apply to this server.
                let text = format!("login refused with {error}");
                return Err(Failure {
                    text,
                    ..login::refused(&error, &self.settings, false)
                });
            }
            match login.payload(&self.settings, &payload.bytes)? {
                login::Next::Wait => {}
                login::Next::Send(answer) => self.send(seq, &answer),
                login::Next::Encrypt { .. } if !input.is_empty() => {
                    return Err("unexpected data before the TLS handshake".into());
                }
                login::Next::Encrypt { request, answer } => {
                    self.send(seq, &request);
                    self.outputs.push_back(ClientOutput::Encrypt);
                    self.send(seq.wrapping_add(1), &answer);
                }
                login::Next::Done => {
                    self.trust = login.relevant_trust(&self.settings);
                    (self.flavor, self.login) = (login.flavor, None);
                    self.outputs.push_back(ClientOutput::LoggedIn);
                }
            }
        }
        Ok(())
    }

    /// Reports the result of the handshake that [`ClientOutput::Encrypt`] requested.
    pub fn set_trust(&mut self, trust: Trust) {
        if let Some(login) = &mut self.login {
            login.trust = trust;
        }
    }

    /// Returns the verdict on the server's certificate after the login, which a cached account passes anyway.
    pub fn trust(&self) -> Trust {
        self.trust
    }

    /// Returns the flavor of the server, after the login.
    pub fn flavor(&self) -> Flavor {
        self.flavor
    }

    /// Sends a statement. Call it after the login or after the previous reply.
    pub fn query(&mut self, statement: &str) {
        self.send(0, &[&[COM_QUERY], statement.as_bytes()].concat());
    }

    /// Like [`query`](Self::query), for any command.
    pub fn command(&mut self, payload: &[u8]) {
        self.send(0, payload);
    }

    /// Ends the session, so that the server does not count it as aborted.
    pub fn quit(&mut self) {
        self.send(0, &[COM_QUIT]);
    }

    pub fn poll(&mut self) -> Option<ClientOutput> {
        self.outputs.pop_front()
    }

    fn send(&mut self, mut seq: u8, payload: &[u8]) {
        let mut out = Vec::new();
        write_packet(&mut out, &mut seq, payload);
        self.outputs.push_back(ClientOutput::Send(out.into()));
    }
}

fn reply(answer: Answer, columns: Vec<String>) -> Reply {
    let text = |value: Value| String::from_utf8_lossy(&value.unwrap_or_default()).into_owned();
    match answer {
        Answer::Done => Reply::Done,
        Answer::Refused(error) => Reply::Error {
            code: error.code,
            message: error.message,
        },
        Answer::Rows(rows) => {
            let rows = rows
                .into_iter()
                .map(|row| row.into_iter().map(text).collect());
            Reply::Rows {
                columns,
                rows: rows.collect(),
            }
        }
    }
}
