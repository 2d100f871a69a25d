//! Builds the results of SHOW statements, except SHOW REPLICA STATUS.

use kingbus_api::input::position::Position;
use kingbus_api::search::SearchKey;
use kingbus_api::status::Status;

use super::columns::{Row, Shape, long, short, text, text_or_null};
use super::evaluate::lines;
use super::{SessionState, StatementContext};
use crate::node_request::{Activity, Client, Clients, EventRow, FileSize, NodeReply, NodeRequest};
use crate::result::{ResultSet, SqlError, column_flag};
use crate::sql::ShowKind;
use crate::variables::{Scope, VARIABLES};

/// Builds a row from strings and numbers.
macro_rules! row {
    ($($value:expr),* $(,)?) => { vec![$(Some($value.to_string())),*] };
}

impl SessionState {
    /// Builds the request for SHOW BINLOG TRANSACTION.
    pub(super) fn transaction_request(
        &self,
        which: &str,
        unix_time: u64,
    ) -> Result<NodeRequest, SqlError> {
        let clock = self.clock(StatementContext {
            unix_time,
            told: None,
        });
        let position = Position::parse(which, &clock).map_err(|error| {
            SqlError::new(1210, "HY000", format!("SHOW BINLOG TRANSACTION: {error}"))
        })?;
        Ok(match SearchKey::of(&position) {
            Some(search_key) => NodeRequest::Find(search_key),
            None => NodeRequest::Locate(position),
        })
    }

    /// Returns the unfiltered result.
    pub(super) fn shown(
        &self,
        what: &ShowKind,
        known: StatementContext<'_>,
    ) -> Result<ResultSet, SqlError> {
        Ok(match what {
            ShowKind::Variables { global } => self.variables(*global, known),
            ShowKind::Status { global } => {
                let table = if *global {
                    "global_status"
                } else {
                    "session_status"
                };
                let rows = self.counters(known.clients());
                self.of_schema(table, rows)
            }
            ShowKind::Warnings { errors_only } => self.table(
                &[
                    ("Level", text(7)),
                    ("Code", short(5)),
                    ("Message", text(512)),
                ],
                (self.warning.iter().filter(|_| !errors_only))
                    .map(|text| row!["Warning", super::ER_UNKNOWN_ERROR, text])
                    .collect(),
            ),
            // What MySQL shows to an account without table privileges.
            ShowKind::Databases => {
                self.table(&[("Database", text(64))], vec![row!["information_schema"]])
            }
            // Percona Toolkit looks for InnoDB here, and fails on an error.
            ShowKind::Engines => self.table(
                &[
                    ("Engine", text(64)),
                    ("Support", text(8)),
                    ("Comment", text(80)),
                    ("Transactions", text_or_null(3)),
                    ("XA", text_or_null(3)),
                    ("Savepoints", text_or_null(3)),
                ],
                Vec::new(),
            ),
            ShowKind::NoStatistics(names) => {
                let columns: Vec<_> = names.iter().map(|name| (name.as_str(), long(21))).collect();
                self.table(&columns, Vec::new())
            }
            ShowKind::Charsets => self.charsets(),
            ShowKind::Collations => self.collations(),
            ShowKind::Grants(name) => return self.shown_account(name.as_ref(), true, known),
            ShowKind::Account(name) => return self.shown_account(name.as_ref(), false, known),
            ShowKind::Processes => self.processes(known.clients()),
            ShowKind::Files => self.files(known.files()),
            ShowKind::End => self.end(known.status()),
            ShowKind::Transaction(_) => self.transaction(known),
            ShowKind::Events(_) => self.events(known.events()),
            ShowKind::Replicas { old: false } => self.replicas(known.clients(), false),
            ShowKind::Replicas { old: true } => {
                self.without_mysql_column(self.replicas(known.clients(), true))
            }
            // Monitoring tools try it to detect MariaDB.
            ShowKind::Source { all: true, .. } if !self.flavor().is_mariadb() => {
                let text = "SHOW ALL SLAVES STATUS needs a MariaDB source. Use SHOW REPLICA STATUS";
                return Err(SqlError::new(1235, "42000", text));
            }
            ShowKind::Source { old, all } => self.source_status(known, *old, *all),
        })
    }

    fn variables(&self, global: bool, known: StatementContext<'_>) -> ResultSet {
        let table = if global {
            "global_variables"
        } else {
            "session_variables"
        };
        // Flink CDC and Debezium parse GTIDs as MySQL's if `gtid_mode` is listed.
        let is_mariadb = self.flavor().is_mariadb();
        let is_hidden =
            |name| is_mariadb && matches!(name, "gtid_mode" | "enforce_gtid_consistency");
        let shown = VARIABLES
            .iter()
            .filter(|variable| !is_hidden(variable.name))
            .filter(|variable| !global || variable.scope != Scope::Session)
            .filter(|variable| self.has(variable));
        let rows = shown.map(|variable| row![variable.name, self.value_of(variable, known)]);
        self.of_schema(table, rows.collect())
    }

    fn counters(&self, clients: &Clients) -> Vec<Row> {
        let running = clients.all.iter().filter(|client| client.dump.is_some());
        let encryption = self.encryption.as_ref();
        let (version, cipher) = encryption.map_or(("", ""), |(version, cipher)| (version, cipher));
        vec![
            row!["Connections", clients.connections],
            row!["Queries", clients.questions],
            row!["Questions", clients.questions],
            row!["Ssl_cipher", cipher],
            row!["Ssl_version", version],
            row!["Threads_connected", clients.all.len()],
            row!["Threads_running", running.count() + 1],
            row!["Uptime", clients.uptime_s],
        ]
    }

    fn processes(&self, clients: &Clients) -> ResultSet {
        let is_visible = |client: &&Client| self.may_monitor() || client.user == self.user.0;
        let rows = clients.all.iter().filter(is_visible).map(|client| {
            let (command, state, info) = self.doing(client);
            let user = match client.user.as_str() {
                "" => "unauthenticated user",
                user => user,
            };
            let own = client.id == self.connection_id;
            vec![
                Some(client.id.to_string()),
                Some(user.to_owned()),
                Some(client.address.clone()),
                self.database.clone().filter(|_| own),
                Some(command.to_owned()),
                Some(client.state_s.to_string()),
                Some(state.to_owned()),
                info.map(str::to_owned),
            ]
        });
        let signed = column_flag::NOT_NULL;
        self.table(
            &[
                (
                    "Id",
                    Shape::Number {
                        length: 22,
                        flags: signed,
                    },
                ),
                ("User", text(32)),
                ("Host", text(255)),
                ("db", text_or_null(64)),
                ("Command", text(16)),
                (
                    "Time",
                    Shape::Short {
                        length: 8,
                        flags: signed,
                    },
                ),
                ("State", text_or_null(30)),
                ("Info", text_or_null(100)),
            ],
            rows.collect(),
        )
    }

    /// Returns a client's `Command`, `State` and `Info` columns, with MySQL's wording.
    fn doing(&self, client: &Client) -> (&'static str, &'static str, Option<&'static str>) {
        match &client.dump {
            Some(dump) => {
                let command = if dump.by_gtid {
                    "Binlog Dump GTID"
                } else {
                    "Binlog Dump"
                };
                let state = match dump.has_all {
                    true => "Source has sent all binlog to replica; waiting for more updates",
                    false => "Sending binlog event to replica",
                };
                (command, state, None)
            }
            None if client.id == self.connection_id => ("Query", "init", Some("SHOW PROCESSLIST")),
            None if client.user.is_empty() => ("Connect", "login", None),
            None => match client.activity {
                Some(Activity::WaitingForServer) => ("Query", "Waiting for the query server", None),
                Some(Activity::Executing) => ("Query", "executing", None),
                None => ("Sleep", "", None),
            },
        }
    }

    fn files(&self, files: &[FileSize]) -> ResultSet {
        let columns = [
            ("Log_name", text(255)),
            ("File_size", long(21)),
            ("Encrypted", text(3)),
        ];
        // Clients choose the number of columns by version, and `Encrypted` came with MySQL 8.0.
        let count = if self.is_before_8_0() || self.flavor().is_mariadb() {
            2
        } else {
            3
        };
        let rows = files.iter().map(|file| {
            let mut row = row![file.name, file.bytes, "No"];
            row.truncate(count);
            row
        });
        self.table(&columns[..count], rows.collect())
    }

    fn transaction(&self, known: StatementContext<'_>) -> ResultSet {
        let mut rows = Vec::new();
        if let Some(NodeReply::Found(found)) = known.told {
            let committed = self.commit_time_text(found.committed_us, known);
            rows.push(row![
                found.scn,
                found.gtid,
                committed,
                found.file,
                found.position,
                found.bytes
            ]);
        }
        let columns = [
            ("Scn", long(21)),
            ("Gtid", text(90)),
            ("Committed", text(32)),
            ("Log_name", text(255)),
            ("Pos", long(21)),
            ("Size", long(21)),
        ];
        self.table(&columns, rows)
    }

    fn end(&self, status: Option<&Status>) -> ResultSet {
        let row = |status: &Status| {
            let executed = lines(&status.executed);
            let position = status.resume_position.unwrap_or(status.binlog.position);
            row![status.binlog.file, position, "", "", executed]
        };
        let rows: Vec<Row> = status.map(row).into_iter().collect();
        let longest = rows
            .iter()
            .filter_map(|row| row[4].as_ref())
            .map(String::len);
        let longest = longest.max().unwrap_or(0) as u32;
        let set = self.table(
            &[
                ("File", text(512)),
                ("Position", long(21)),
                ("Binlog_Do_DB", text(255)),
                ("Binlog_Ignore_DB", text(255)),
                ("Executed_Gtid_Set", text(longest)),
            ],
            rows,
        );
        self.without_mysql_column(set)
    }

    /// Removes the last column if the source is MariaDB.
    fn without_mysql_column(&self, mut set: ResultSet) -> ResultSet {
        if self.flavor().is_mariadb() {
            set.columns.pop();
            set.rows.iter_mut().for_each(|row| drop(row.pop()));
        }
        set
    }

    fn events(&self, events: &[EventRow]) -> ResultSet {
        let row = |e: &EventRow| row![e.file, e.position, e.kind, e.server_id, e.end, e.info];
        self.table(
            &[
                ("Log_name", text(20)),
                ("Pos", long(12)),
                ("Event_type", text(20)),
                ("Server_id", short(11)),
                ("End_log_pos", long(12)),
                ("Info", text(20)),
            ],
            events.iter().map(row).collect(),
        )
    }

    fn replicas(&self, clients: &Clients, old: bool) -> ResultSet {
        let registered = clients.all.iter().filter_map(|client| {
            let (dump, registration) = (client.dump.as_ref()?, client.registration.as_ref()?);
            Some(row![
                registration.server_id,
                registration.host,
                registration.port,
                self.identity.server_id,
                dump.uuid.as_deref().unwrap_or_default(),
            ])
        });
        let names = match old {
            true => ["Server_id", "Master_id", "Slave_UUID"],
            false => ["Server_Id", "Source_Id", "Replica_UUID"],
        };
        self.table(
            &[
                (names[0], short(11)),
                ("Host", text(255)),
                ("Port", short(8)),
                (names[1], short(11)),
                (names[2], text(36)),
            ],
            registered.collect(),
        )
    }
}

static NO_CLIENTS: Clients = Clients {
    all: Vec::new(),
    connections: 0,
    questions: 0,
    uptime_s: 0,
};

/// Accessors for the node's reply to [`SessionState::question`].
impl<'a> StatementContext<'a> {
    fn clients(&self) -> &'a Clients {
        match self.told {
            Some(NodeReply::Clients(clients)) => clients,
            Some(_) | None => &NO_CLIENTS,
        }
    }

    fn files(&self) -> &'a [FileSize] {
        match self.told {
            Some(NodeReply::Files(files)) => files,
            Some(_) | None => &[],
        }
    }

    fn events(&self) -> &'a [EventRow] {
        match self.told {
            Some(NodeReply::Events(events)) => events,
            Some(_) | None => &[],
        }
    }
}

/// Formats the response to COM_STATISTICS.
pub(crate) fn statistics(clients: &Clients) -> String {
    let Clients {
        all,
        questions,
        uptime_s,
        ..
    } = clients;
    let average = *questions as f64 / (*uptime_s).max(1) as f64;
    format!(
        "Uptime: {uptime_s}  Threads: {}  Questions: {questions}  Slow queries: 0  Opens: 0  \
         Flush tables: 0  Open tables: 0  Queries per second avg: {average:.3}",
        all.len()
    )
}
