//! Executes the commands of a logged-in client.

use kingbus_api::dump::DumpRequest;

use super::super::answer::{self, Answer, Known};
use super::super::command::{self, BadCommand, Command, Dump};
use super::super::frame::Framer;
use super::super::handshake::{self, capability};
use super::super::question::{Question, Told};
use super::super::refusal;
use super::super::result::SqlError;
use super::super::sql::{self, Operation, Statement};
use super::{Asking, Output, Phase, Session, printable};

/// Shortest heartbeat interval.
const HEARTBEAT_MS_MIN: u64 = 1;
const NS_PER_MS: u64 = 1_000_000;

impl Session {
    /// Executes one command.
    pub(super) fn command(&mut self, payload: &[u8], unix_time: u64) {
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
                self.write(|writer| writer.ok());
            }
            Ok(Command::ChangeUser(body)) => {
                match handshake::parse_change_user(body, self.agreed) {
                    Some(response) => {
                        self.conversation.reset();
                        self.prepared.clear();
                        self.log_in(&response);
                    }
                    None => self.fail(refusal::bad_handshake()),
                }
            }
            Ok(Command::Statistics) => self.ask(Asking::Statistics, Question::Clients),
            Ok(Command::Kill(id)) => {
                self.carry_out(Statement::Operate(Operation::Kill(id)), false, unix_time);
            }
            Ok(Command::Query(sql)) => {
                self.questions += 1;
                match sql::parse(&String::from_utf8_lossy(sql)) {
                    Ok(statement) => self.carry_out(statement, false, unix_time),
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
                    Ok(statement) => self.carry_out(statement, true, unix_time),
                    Err(error) => self.write(|writer| writer.error(&error)),
                }
            }
            Ok(Command::CloseStatement(number)) => self.prepared.remove(number),
            Ok(Command::Register(registration)) => {
                self.registration = Some(registration);
                self.write(|writer| writer.ok());
            }
            Ok(Command::Dump(dump)) => self.dump(dump),
            Err(BadCommand { error, fatal: true }) => self.fail(error),
            Err(BadCommand {
                error,
                fatal: false,
            }) => self.write(|writer| writer.error(&error)),
        }
    }

    /// Executes a statement, immediately or after the node's reply.
    fn carry_out(&mut self, statement: Statement, binary: bool, unix_time: u64) {
        match self.conversation.question(&statement, unix_time) {
            Ok(Some(question)) => {
                self.ask(Asking::Statement(Box::new(statement), binary), question);
            }
            Ok(None) => {
                let known = Known {
                    unix_time,
                    told: None,
                };
                self.answer(&statement, known, binary);
            }
            Err(error) => self.write(|writer| writer.error(&error)),
        }
    }

    fn ask(&mut self, asking: Asking, question: Question) {
        self.phase = Phase::Asking(asking);
        self.outputs.push_back(Output::Ask(question));
    }

    /// Resumes the pending command with the node's reply.
    pub(super) fn told(&mut self, told: &Told, unix_time: u64) {
        let asking = match std::mem::replace(&mut self.phase, Phase::Commands) {
            Phase::Asking(asking) => asking,
            phase => {
                self.phase = phase;
                return;
            }
        };
        match (asking, told) {
            (Asking::Statement(statement, binary), told) => {
                let told = Some(told);
                self.answer(&statement, Known { unix_time, told }, binary);
            }
            (Asking::Statistics, Told::Clients(clients)) => {
                let text = answer::statistics(clients);
                self.write(|writer| writer.payload(text.as_bytes()));
            }
            (Asking::Statistics, _) => {
                let error = SqlError::new(1105, "HY000", "the node does not answer");
                self.write(|writer| writer.error(&error));
            }
        }
        self.read(unix_time);
    }

    fn answer(&mut self, statement: &Statement, known: Known<'_>, binary: bool) {
        let answer = self.conversation.answer(statement, known);
        self.write(|writer| match &answer {
            Ok(Answer::Ok) => writer.ok(),
            Ok(Answer::Rows(set)) => writer.result_set(set, binary),
            Err(error) => writer.error(error),
        });
    }

    fn dump(&mut self, dump: Dump) {
        if !self.conversation.rights.replicate {
            return self.fail(refusal::lacks("REPLICATION SLAVE"));
        }
        let variables = &self.conversation.user_variables;
        let checksum = variables.text(["source_binlog_checksum", "master_binlog_checksum"]);
        if checksum.is_none() && self.conversation.has_checksums() {
            return self.fail(refusal::checksums_not_understood());
        }
        let period_ns = variables.number(["source_heartbeat_period", "master_heartbeat_period"]);
        let heartbeat_ms = match period_ns {
            0 => 0,
            ns => (ns / NS_PER_MS).max(HEARTBEAT_MS_MIN),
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
            heartbeat_v2: dump.heartbeat_v2,
            checksum: checksum.is_some_and(|name| name.eq_ignore_ascii_case("CRC32")),
            clock: false,
            over_holes: false,
        };
        let semi_sync = variables.number(["rpl_semi_sync_replica", "rpl_semi_sync_slave"]) != 0;
        self.framer = match semi_sync {
            true => Framer::semi_sync(self.seq, self.packed.is_some()),
            false => Framer::new(self.seq),
        };
        self.phase = Phase::Dumping;
        self.outputs.push_back(Output::Dump(request));
    }
}
