//! Executes the commands of a logged-in client.

use kingbus_api::dump::{DumpRequest, Gaps, OnAbandoned, ReaderKind};
use kingbus_api::dump_errors::FATAL_ERROR_READING_BINLOG;

use super::super::answer::{self, Answer, StatementContext};
use super::super::command::{self, BadCommand, Command, Dump};
use super::super::errors;
use super::super::frame::Framer;
use super::super::handshake::{self, capability};
use super::super::node_request::{NodeReply, NodeRequest};
use super::super::result::SqlError;
use super::super::sql::{self, Operation, Statement};
use super::{AwaitingReply, Output, Phase, Session, mariadb, printable};

/// Shortest heartbeat interval.
const HEARTBEAT_MS_MIN: u64 = 1;
const NS_PER_MS: u64 = 1_000_000;

/// A parsed command takes at most this many times its length. The worst case is a GTID set.
const COMMAND_EXPANSION: usize = 10;

/// Copies of its GTID set that a dump keeps: two in its cursor, and one in case it needs the archive.
const DUMP_SET_COPIES: usize = 3;

impl Session {
    /// Executes one command, if the memory budget allows it.
    pub(super) fn command(&mut self, payload: &[u8], unix_time: u64) {
        self.command_bytes = COMMAND_EXPANSION * payload.len();
        match self.reserve(0) {
            Ok(()) if self.conversation.rights.query && self.divert(payload) => {}
            Ok(()) => self.dispatch(payload, unix_time),
            Err(exhausted) => self.fail(errors::out_of_memory(&exhausted)),
        }
        if !matches!(self.phase, Phase::AwaitingReply(_) | Phase::Dumping) {
            self.command_bytes = 0;
        }
    }

    pub(super) fn dispatch(&mut self, payload: &[u8], unix_time: u64) {
        let query_attributes = self.agreed & capability::QUERY_ATTRIBUTES != 0;
        match command::parse(payload, query_attributes) {
            Ok(Command::Quit) => self.close("client quit".to_owned()),
            Ok(Command::Nothing) => self.write(|writer| writer.ok()),
            Ok(Command::SetOption) => self.write(|writer| writer.eof(writer.status)),
            Ok(Command::InitDb(name)) => {
                self.conversation.database = Some(printable(name));
                self.write(|writer| writer.ok());
            }
            Ok(Command::Reset) => {
                self.conversation.reset();
                self.prepared.clear();
                let database = self.conversation.database.clone();
                self.reset_upstream(database.as_deref().map(str::as_bytes));
                self.write(|writer| writer.ok());
            }
            Ok(Command::ChangeUser(body)) => {
                match handshake::parse_change_user(body, self.agreed) {
                    Some(response) => {
                        self.conversation.reset();
                        self.prepared.clear();
                        self.log_in(&response);
                    }
                    None => self.fail(errors::bad_handshake()),
                }
            }
            Ok(Command::Statistics) => self.ask(AwaitingReply::Statistics, NodeRequest::Clients),
            Ok(Command::Kill(id)) => {
                let kill = Operation::Kill {
                    id: Some(id),
                    query_only: false,
                };
                self.execute_command(Statement::Operate(kill), false, unix_time);
            }
            Ok(Command::Query(sql)) => {
                self.questions += 1;
                match sql::parse(&String::from_utf8_lossy(sql)) {
                    Ok(statement) => self.execute_command(statement, false, unix_time),
                    Err(error) => self.write(|writer| writer.error(&error)),
                }
            }
            Ok(Command::Prepare(sql)) => {
                let prepared = self.prepared.add(&String::from_utf8_lossy(sql));
                self.write(|writer| match &prepared {
                    Ok((number, parameters)) => writer.prepared(*number, *parameters),
                    Err(error) => writer.error(error),
                });
            }
            Ok(Command::Execute(body)) => {
                self.questions += 1;
                match self.prepared.execute(body, query_attributes) {
                    Ok(statement) => self.execute_command(statement, true, unix_time),
                    Err(error) => self.write(|writer| writer.error(&error)),
                }
            }
            Ok(Command::CloseStatement(number)) => self.prepared.remove(number),
            Ok(Command::Register(registration)) => {
                self.registration = Some(registration);
                self.write(|writer| writer.ok());
            }
            Ok(Command::Dump(dump)) => self.dump(dump),
            Ok(Command::Clone) => self.start_clone(unix_time),
            Err(BadCommand { error, fatal: true }) => self.fail(error),
            Err(BadCommand {
                error,
                fatal: false,
            }) => self.write(|writer| writer.error(&error)),
        }
    }

    /// Executes a statement, immediately or after the node's reply.
    fn execute_command(&mut self, statement: Statement, binary: bool, unix_time: u64) {
        match self.conversation.question(&statement, unix_time) {
            Ok(Some(question)) => {
                self.ask(
                    AwaitingReply::Statement(Box::new(statement), binary),
                    question,
                );
            }
            Ok(None) => {
                let known = StatementContext {
                    unix_time,
                    told: None,
                };
                self.answer(&statement, known, binary);
            }
            Err(error) => self.write(|writer| writer.error(&error)),
        }
    }

    fn ask(&mut self, asking: AwaitingReply, question: NodeRequest) {
        self.phase = Phase::AwaitingReply(asking);
        self.outputs.push_back(Output::Ask(question));
    }

    /// Resumes the pending command with the node's reply.
    pub(super) fn told(&mut self, told: &NodeReply, unix_time: u64) {
        let asking = match std::mem::replace(&mut self.phase, Phase::Commands) {
            Phase::AwaitingReply(asking) => asking,
            phase => {
                self.phase = phase;
                return;
            }
        };
        self.command_bytes = 0;
        match (asking, told) {
            (AwaitingReply::Statement(statement, binary), told) => {
                let told = Some(told);
                self.answer(&statement, StatementContext { unix_time, told }, binary);
            }
            (AwaitingReply::Statistics, NodeReply::Clients(clients)) => {
                let text = answer::statistics(clients);
                self.write(|writer| writer.payload(text.as_bytes()));
            }
            (AwaitingReply::Statistics | AwaitingReply::Upstream(_), _) => {
                let error = SqlError::new(1105, "HY000", "the node is not responding");
                self.write(|writer| writer.error(&error));
            }
        }
        self.read_all(unix_time);
    }

    pub(super) fn answer(
        &mut self,
        statement: &Statement,
        known: StatementContext<'_>,
        binary: bool,
    ) {
        let answer = self.conversation.answer(statement, known);
        let encoded = self.encode(|writer| match &answer {
            Ok(Answer::Ok) => writer.ok_with_warnings(self.conversation.warning.is_some().into()),
            Ok(Answer::Rows(set)) => writer.result_set(set, binary),
            Err(error) => writer.error(error),
        });
        match self.reserve(encoded.0.len()) {
            Ok(()) => self.send(encoded),
            Err(exhausted) => self.write(|writer| writer.error(&errors::out_of_memory(&exhausted))),
        }
    }

    /// Hands the connection to the shell. A backup has every row and password hash, so it needs TLS.
    fn start_clone(&mut self, unix_time: u64) {
        let is_allowed = match self.ticket {
            Some(ticket) => !ticket.has_expired(unix_time),
            None => self.conversation.rights.clone,
        };
        if !is_allowed {
            return self.fail(errors::missing_privilege("CLONE_ADMIN"));
        }
        if self.conversation.encryption.is_none() || self.packed.is_some() {
            let text =
                "kingbus sends a clone only over TLS, and with clone_enable_compression = OFF";
            return self.fail(SqlError::new(1235, "42000", text));
        }
        self.write(|writer| writer.ok());
        self.phase = Phase::Closed;
        self.outputs.push_back(Output::Clone(self.ticket));
    }

    fn dump(&mut self, mut dump: Dump) {
        if !self.conversation.rights.replicate {
            return self.fail(errors::missing_privilege("REPLICATION SLAVE"));
        }
        let is_server = self.registration.is_some() && self.conversation.has_read_clock;
        match mariadb::gtid_position(&self.conversation, &dump, is_server) {
            Ok(Some(position)) => (dump.executed, dump.place) = (position, None),
            Ok(None) => {}
            Err(text) => {
                return self.fail(SqlError::new(FATAL_ERROR_READING_BINLOG, "HY000", text));
            }
        }
        if let Some(Err(error)) = dump.place.as_ref().map(command::check_position) {
            return self.fail(error);
        }
        self.command_bytes = DUMP_SET_COPIES * dump.executed.memory_bytes();
        if let Err(exhausted) = self.reserve(0) {
            return self.fail(errors::out_of_memory(&exhausted));
        }
        let variables = &self.conversation.user_variables;
        // MariaDB uses the same flag to request ANNOTATE_ROWS events, and knows only the first version.
        let is_mariadb = variables.number(["mariadb_slave_capability"]) != 0;
        let checksum = variables.text(["source_binlog_checksum", "master_binlog_checksum"]);
        if checksum.is_none() && self.conversation.has_checksums() {
            return self.fail(errors::checksums_not_understood());
        }
        let period_ns = variables.number(["source_heartbeat_period", "master_heartbeat_period"]);
        let heartbeat_ms = match period_ns {
            0 => 0,
            ns => (ns / NS_PER_MS).max(HEARTBEAT_MS_MIN),
        };
        // A server would stop at the incident too, but only once that is in its relay log.
        let gaps = if is_server || !dump.executed.is_empty() {
            Gaps::Refuse
        } else {
            Gaps::Announce
        };
        let request = DumpRequest {
            executed: dump.executed,
            place: dump.place,
            by_gtid: dump.by_gtid,
            uuid: variables
                .text(["replica_uuid", "slave_uuid"])
                .and_then(|text| text.parse().ok()),
            server_id: dump.server_id,
            client: format!("{}@{}", self.user, self.peer),
            non_block: dump.non_block,
            heartbeat_ms,
            heartbeat_v2: dump.heartbeat_v2 && !is_mariadb,
            checksum: checksum.is_some_and(|name| name.eq_ignore_ascii_case("CRC32")),
            clock: false,
            gaps,
            reader: ReaderKind::Client,
            only: None,
            on_abandoned: OnAbandoned::Refuse,
            name: self.registration.as_ref().and_then(|own| own.name()),
        };
        let semi_sync = variables.number(["rpl_semi_sync_replica", "rpl_semi_sync_slave"]) != 0;
        self.framer = match semi_sync {
            true => Framer::semi_sync(self.seq, self.packed.is_some()),
            false => Framer::new(self.seq),
        };
        mariadb::adapt_events(&mut self.framer, &self.conversation, dump.heartbeat_v2);
        self.phase = Phase::Dumping;
        self.outputs.push_back(Output::Dump(request));
    }
}
