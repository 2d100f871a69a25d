//! Queries one server.

use std::collections::BTreeSet;

use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{
    Details, OBJECTS, ObjectName, Observation, Question, object_name, printable, without_literals,
};
use kingbus_source::Reply;

use crate::error::{Error, Problem};
use crate::world::World;

/// Sets up a new session. It stays idle while a dump is loaded. A statement that waits for a lock makes the
/// application's statements queue behind it.
pub const SESSION: &str =
    "SET SESSION sql_mode = 'NO_BACKSLASH_ESCAPES', wait_timeout = 604800, lock_wait_timeout = 10";

/// `ER_PARSE_ERROR`, whose message quotes the statement and so perhaps a password.
const PARSE_ERROR: u16 = 1064;

/// What `INSTALL PLUGIN` returns if `mysql.plugin` already has the row: `ER_GET_ERRNO` in 5.7, and later
/// `ER_PLUGIN_INSTALL_ERROR`. Both have other causes too.
const PLUGIN_ROW_ERRORS: [u16; 2] = [1030, 3883];

/// Without a binlog, MariaDB refuses the usual query.
const GTIDS_WITHOUT_BINLOG: &str = "SELECT '', '', @@GLOBAL.gtid_slave_pos";

const DATABASES: &str = "SELECT SCHEMA_NAME FROM information_schema.schemata WHERE SCHEMA_NAME NOT LIKE '#%' \
    AND SCHEMA_NAME NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')";

const READERS: &str =
    "SELECT USER, HOST FROM information_schema.processlist WHERE COMMAND LIKE 'Binlog Dump%'";

pub(crate) type Rows = Vec<Vec<String>>;

pub(crate) struct Session<'a> {
    world: &'a mut dyn World,
    server: &'a Server,
}

/// A client that reads a server's binlog.
pub(crate) struct Reader {
    pub(crate) user: String,
    pub(crate) host: String,
}

pub(crate) fn on<'a>(world: &'a mut dyn World, server: &'a Server) -> Session<'a> {
    Session { world, server }
}

impl Session<'_> {
    /// Reads the version and the identity.
    pub(crate) fn identify(&mut self) -> Result<Observation, Error> {
        let mut seen = Observation::default();
        self.ask(&mut seen, Question::Identity)?;
        self.ask(&mut seen, Question::MariadbIdentity)?;
        Ok(seen)
    }

    pub(crate) fn observe(&mut self) -> Result<Observation, Error> {
        let mut seen = Observation::default();
        for question in Question::BOOT {
            self.ask(&mut seen, question)?;
        }
        let variables = self.execute("SHOW GLOBAL VARIABLES")?;
        self.record(&mut seen, Question::Variables, variables)?;
        for question in [
            Question::Persisted,
            Question::SetAtRuntime,
            Question::Grants,
        ] {
            self.ask(&mut seen, question)?;
        }
        self.refresh(&mut seen)?;
        Ok(seen)
    }

    /// Reads the channels and the GTIDs again.
    pub(crate) fn refresh(&mut self, seen: &mut Observation) -> Result<(), Error> {
        self.ask(seen, Question::Channels)?;
        if seen.channels.is_none() {
            let name = if seen.is_mariadb() {
                "SLAVE MONITOR"
            } else {
                "REPLICATION CLIENT"
            };
            return Err(Problem::Privileges(name.to_owned()).of(self.server));
        }
        if seen.is_mariadb() && !seen.is_on("log_bin") {
            let gtids = self.execute(GTIDS_WITHOUT_BINLOG)?;
            return self.record(seen, Question::Gtids, gtids);
        }
        self.ask(seen, Question::Gtids)
    }

    /// Lists the databases and tables. Unlike a node, a command can afford any number of them.
    pub(crate) fn objects(&mut self) -> Result<BTreeSet<ObjectName>, Error> {
        let rows = self.rows(OBJECTS)?;
        Ok(rows.iter().filter_map(|row| object_name(row)).collect())
    }

    /// Lists the databases other than the server's own.
    pub(crate) fn databases(&mut self) -> Result<Vec<String>, Error> {
        Ok(self.rows(DATABASES)?.concat())
    }

    pub(crate) fn readers(&mut self) -> Result<Vec<Reader>, Error> {
        let reader = |row: Vec<String>| {
            let [user, client] = <[String; 2]>::try_from(row).ok()?;
            let host = client.rsplit_once(':').map_or(&*client, |(host, _)| host);
            let host = host.to_owned();
            Some(Reader { user, host })
        };
        Ok(self.rows(READERS)?.into_iter().filter_map(reader).collect())
    }

    /// Returns the first value of a result.
    pub(crate) fn value(&mut self, query: &str) -> Result<Option<String>, Error> {
        Ok(self.rows(query)?.into_iter().flatten().next())
    }

    pub(crate) fn rows(&mut self, query: &str) -> Result<Rows, Error> {
        Ok(match self.execute(query)? {
            Reply::Rows { rows, .. } => rows,
            Reply::Done | Reply::Error { .. } => Rows::new(),
        })
    }

    /// Executes a statement that must succeed.
    pub(crate) fn execute(&mut self, statement: &str) -> Result<Reply, Error> {
        match self.world.query(self.server, statement)? {
            Reply::Error { code, message } => {
                Err(rejection(self.server, statement, code, &message))
            }
            reply => Ok(reply),
        }
    }

    fn ask(&mut self, seen: &mut Observation, question: Question) -> Result<(), Error> {
        let Some(query) = question.sql(seen, Details::default()) else {
            return Ok(());
        };
        let reply = self.world.query(self.server, &query)?;
        self.record(seen, question, reply)
    }

    fn record(
        &self,
        seen: &mut Observation,
        question: Question,
        reply: Reply,
    ) -> Result<(), Error> {
        question
            .record(seen, reply)
            .map_err(|error| Problem::Unreadable(error.to_string()).of(self.server))
    }
}

pub(crate) fn rejection(server: &Server, statement: &str, code: u16, message: &str) -> Error {
    Error::Statement {
        server: server.clone(),
        shown: without_literals(statement),
        code,
        message: match code {
            PARSE_ERROR => "syntax error".to_owned(),
            _ if PLUGIN_ROW_ERRORS.contains(&code) && statement.starts_with("INSTALL PLUGIN") => {
                format!(
                    "{}. If mysql.plugin already lists the plugin, as it does after a dump of all databases \
                     was loaded, restart the server to load it. Then run this command again.",
                    printable(message)
                )
            }
            _ => printable(message),
        },
    }
}

/// Lists readers for a message.
pub(crate) fn describe(readers: &[Reader]) -> String {
    let names: Vec<String> = readers
        .iter()
        .map(|reader| format!("{}@{}", reader.user, reader.host))
        .collect();
    printable(&names.join(", "))
}

/// Fails unless the account has these global privileges.
pub(crate) fn require(
    server: &Server,
    seen: &Observation,
    privileges: &[&str],
) -> Result<(), Error> {
    let has =
        |name: &str| seen.privileges.contains(name) || seen.privileges.contains("ALL PRIVILEGES");
    let missing: Vec<&str> = privileges
        .iter()
        .copied()
        .filter(|name| !has(name))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(Problem::Privileges(missing.join(", ")).of(server))
}

#[test]
fn plugin_that_is_listed_but_not_loaded_asks_for_a_restart() {
    let server = Server {
        host: "db2".to_owned(),
        port: 3306,
    };
    let install = crate::settings::INSTALL_CLONE;
    for (statement, code, expected) in [
        (install, 3883, true),
        (install, 1030, true),
        (install, 1290, false),
        ("DROP DATABASE shop", 1030, false),
    ] {
        let text = rejection(&server, statement, code, "failed").to_string();
        assert_eq!(text.contains("restart the server"), expected, "{text}");
    }
}
