//! Runs a command's statements on one server, and keeps other commands away from it.

use std::collections::BTreeSet;

use kingbus_api::schema::SYSTEM_DATABASES;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_source::{Release, Reply};

use crate::action;
use crate::events::{ALL_EVENTS, Events};
use crate::objects::Slice;
use crate::observation::{ObjectName, Observation};
use crate::questions::{Details, Question};
use crate::rows::object_name;
use crate::{printable, without_literals};

/// A command holds the lock under all these names, because each command of kingbus 1.2 takes only its own.
/// The fixed order rules out a deadlock.
const LOCK_NAMES: [&str; 3] = ["kingbus_provision", "kingbus_restore", "kingbus_undo"];

/// A server notices a closed connection only after a moment, and a command may be about to end.
const LOCK_WAIT_S: u32 = 10;

/// `ER_PARSE_ERROR`, whose message quotes the statement and so perhaps a password.
const PARSE_ERROR: u16 = 1064;

/// What `INSTALL PLUGIN` returns if `mysql.plugin` already has the row: `ER_GET_ERRNO` in 5.7, and later
/// `ER_PLUGIN_INSTALL_ERROR`. Both have other causes too.
const PLUGIN_ROW_ERRORS: [u16; 2] = [1030, 3883];

/// Without a binlog, MariaDB refuses the usual query, and only replication leaves GTIDs.
const GTIDS_WITHOUT_BINLOG: &str = "SELECT '', '', @@GLOBAL.gtid_slave_pos";

/// The servers and the clock of a command. The CLI implements it with sockets, and the tests with models.
pub trait Io {
    /// Executes a statement in the session with this server. After an error, the statement may have taken
    /// effect, and the session is lost together with its locks. The next statement may log in again.
    fn query(&mut self, server: &Server, statement: &str) -> Result<Reply, SessionError>;

    fn now_ms(&self) -> u64;

    fn sleep(&mut self, ms: u64);

    /// Tells the operator how the current step is going.
    fn progress(&mut self, text: &str);
}

/// Why a server has not done or answered something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// The connection has failed.
    #[error("{0}")]
    Lost(String),
    #[error("{server}: `{shown}` failed with error {code}: {message}")]
    Rejected {
        server: Server,
        /// The statement without its literals.
        shown: String,
        code: u16,
        message: String,
    },
    #[error("{server} cannot be examined: {cause}.")]
    Unreadable { server: Server, cause: String },
    #[error(
        "{server} does not give this account the privileges {names}. Grant them, or choose another --user."
    )]
    Privileges { server: Server, names: String },
    #[error(
        "{server} is being changed by another kingbus command. Wait for that, or KILL its session {holder} \
         there."
    )]
    Locked { server: Server, holder: String },
}

/// A command's session with one server.
pub struct Session<'a> {
    io: &'a mut dyn Io,
    server: &'a Server,
}

/// A client that reads a server's binlog.
pub struct Reader {
    pub user: String,
    pub host: String,
}

pub fn on<'a>(io: &'a mut dyn Io, server: &'a Server) -> Session<'a> {
    Session { io, server }
}

impl Session<'_> {
    /// Reads the version and the identity.
    pub fn identify(&mut self) -> Result<Observation, SessionError> {
        let mut seen = Observation::default();
        self.ask(&mut seen, Question::Identity)?;
        self.ask(&mut seen, Question::MariadbIdentity)?;
        Ok(seen)
    }

    /// Reads all that a command needs to change a server's role.
    pub fn observe(&mut self) -> Result<Observation, SessionError> {
        let mut seen = Observation::default();
        for question in Question::BOOT {
            self.ask(&mut seen, question)?;
        }
        self.read_settings(&mut seen)?;
        self.ask(&mut seen, Question::Persisted)?;
        self.ask(&mut seen, Question::SetAtRuntime)?;
        self.refresh(&mut seen)?;
        if seen.channels.is_some() {
            return Ok(seen);
        }
        let name = if seen.is_mariadb() {
            "SLAVE MONITOR"
        } else {
            "REPLICATION CLIENT"
        };
        Err(SessionError::privileges(self.server, &[name]))
    }

    /// Reads all global variables, and the account's privileges.
    pub fn read_settings(&mut self, seen: &mut Observation) -> Result<(), SessionError> {
        let variables = self.execute("SHOW GLOBAL VARIABLES")?;
        self.record(seen, Question::Variables, variables)?;
        self.ask(seen, Question::ZoneOffsets)?;
        self.ask(seen, Question::Grants)
    }

    /// Reads the channels and the GTIDs. Returns the whole status of the channels.
    pub fn refresh(&mut self, seen: &mut Observation) -> Result<Reply, SessionError> {
        let query = Question::Channels.sql(seen, Details::default());
        let status = self
            .io
            .query(self.server, &query.expect("every server has channels"))?;
        self.record(seen, Question::Channels, status.clone())?;
        if seen.is_mariadb() && !seen.is_on("log_bin") {
            let gtids = self.execute(GTIDS_WITHOUT_BINLOG)?;
            self.record(seen, Question::Gtids, gtids)?;
        } else {
            self.ask(seen, Question::Gtids)?;
        }
        Ok(status)
    }

    /// Returns at most the transactions that an identified server shows. It needs no privilege.
    pub fn applied(&mut self, seen: &Observation) -> Result<GtidSet, SessionError> {
        if !seen.is_mariadb() {
            return self.gtids("gtid_executed");
        }
        let mut applied = self.gtids("gtid_slave_pos")?;
        // A former source has not replicated its own transactions.
        applied.union(&self.gtids("gtid_binlog_state")?.of_uuid(seen.uuid));
        Ok(applied)
    }

    /// Reads a global variable that is a GTID set.
    pub fn gtids(&mut self, variable: &str) -> Result<GtidSet, SessionError> {
        let text = self.value(&format!("SELECT @@GLOBAL.{variable}"))?;
        let gtids = text.unwrap_or_default().parse();
        gtids.map_err(|error| SessionError::unreadable(self.server, format!("{variable}: {error}")))
    }

    /// Commits empty transactions in place of the abandoned ones, and their markers. Nothing else may be
    /// applying those, and the caller must have checked that the server has none of their rows.
    pub fn commit_empty_transactions(
        &mut self,
        executed: &GtidSet,
        abandoned: &GtidSet,
    ) -> Result<(), SessionError> {
        for gtid in executed.missing_empty_transactions(abandoned) {
            for statement in action::commit(gtid) {
                self.execute(&statement)?;
            }
        }
        Ok(())
    }

    /// Lists the databases and tables. Unlike a node, a command can afford any number of them.
    pub fn objects(&mut self) -> Result<BTreeSet<ObjectName>, SessionError> {
        let rows = self.rows(&Slice::default().query())?;
        Ok(rows.iter().filter_map(|row| object_name(row)).collect())
    }

    /// Lists the loaded plugins and components, as the statements that install them.
    pub fn extensions(&mut self, seen: &Observation) -> Result<BTreeSet<String>, SessionError> {
        let plugins = "SELECT CONCAT('INSTALL PLUGIN ', PLUGIN_NAME, ' SONAME ', QUOTE(PLUGIN_LIBRARY)) \
            FROM information_schema.plugins WHERE PLUGIN_LIBRARY IS NOT NULL AND PLUGIN_STATUS = 'ACTIVE'";
        let mut rows = self.rows(plugins)?;
        let has_components = !seen.is_mariadb() && seen.release() >= Release([8, 0, 0]);
        if has_components && require(self.server, seen, &["SELECT"]).is_ok() {
            let components =
                "SELECT CONCAT('INSTALL COMPONENT ', QUOTE(component_urn)) FROM mysql.component";
            rows.extend(self.rows(components)?);
        }
        Ok(rows.into_iter().flatten().collect())
    }

    /// Lists the databases other than the server's own.
    pub fn databases(&mut self) -> Result<Vec<String>, SessionError> {
        let query = format!(
            "SELECT SCHEMA_NAME FROM information_schema.schemata WHERE SCHEMA_NAME NOT LIKE '#%' AND {}",
            is_user_database("SCHEMA_NAME")
        );
        Ok(self.rows(&query)?.concat())
    }

    pub fn readers(&mut self) -> Result<Vec<Reader>, SessionError> {
        let reader = |row: Vec<String>| {
            let [user, client] = <[String; 2]>::try_from(row).ok()?;
            let host = client.rsplit_once(':').map_or(&*client, |(host, _)| host);
            let host = host.to_owned();
            Some(Reader { user, host })
        };
        let query = "SELECT USER, HOST FROM information_schema.processlist WHERE COMMAND LIKE 'Binlog Dump%'";
        Ok(self.rows(query)?.into_iter().filter_map(reader).collect())
    }

    /// Returns the statements that disable each scheduled event as replication would. A copy of the source
    /// has them enabled, and each run would be an errant transaction.
    pub fn statements_to_disable_events(
        &mut self,
        seen: &Observation,
    ) -> Result<Vec<Vec<String>>, SessionError> {
        let clause = format!("DISABLE ON {}", seen.release().event_replica_keyword());
        let rows = self.rows(&format!("{ALL_EVENTS} WHERE STATUS = 'ENABLED'"))?;
        let events = Events::parse(&rows)
            .ok_or_else(|| SessionError::unreadable(self.server, "its events"))?;
        Ok(events.all.iter().map(|one| one.alter(&clause)).collect())
    }

    /// Keeps every other command from changing the server, until this session ends. A session can take the
    /// lock again. Returns whether it had to wait for another command.
    pub fn lock(&mut self) -> Result<bool, SessionError> {
        let mut has_waited = false;
        for name in LOCK_NAMES {
            if self.take_lock(name, 0)? {
                continue;
            }
            has_waited = true;
            if !self.take_lock(name, LOCK_WAIT_S)? {
                let holder = self.value(&format!("SELECT IS_USED_LOCK('{name}')"))?;
                return Err(SessionError::Locked {
                    server: self.server.clone(),
                    holder: holder.unwrap_or_default(),
                });
            }
        }
        Ok(has_waited)
    }

    /// Returns the statement that releases a lock that was taken once.
    pub fn unlock_statement() -> String {
        let calls = LOCK_NAMES.map(|name| format!("RELEASE_LOCK('{name}')"));
        format!("DO {}", calls.join(", "))
    }

    /// Returns the first value of a result.
    pub fn value(&mut self, query: &str) -> Result<Option<String>, SessionError> {
        Ok(self.rows(query)?.into_iter().flatten().next())
    }

    pub fn rows(&mut self, query: &str) -> Result<Vec<Vec<String>>, SessionError> {
        Ok(match self.execute(query)? {
            Reply::Rows { rows, .. } => rows,
            Reply::Done | Reply::Error { .. } => Vec::new(),
        })
    }

    /// Executes a statement that must succeed.
    pub fn execute(&mut self, statement: &str) -> Result<Reply, SessionError> {
        match self.io.query(self.server, statement)? {
            Reply::Error { code, message } => Err(SessionError::rejected(
                self.server,
                statement,
                code,
                &message,
            )),
            reply => Ok(reply),
        }
    }

    fn take_lock(&mut self, name: &str, wait_s: u32) -> Result<bool, SessionError> {
        let result = self.value(&format!("SELECT GET_LOCK('{name}', {wait_s})"))?;
        Ok(result.as_deref() == Some("1"))
    }

    fn ask(&mut self, seen: &mut Observation, question: Question) -> Result<(), SessionError> {
        let Some(query) = question.sql(seen, Details::default()) else {
            return Ok(());
        };
        let reply = self.io.query(self.server, &query)?;
        self.record(seen, question, reply)
    }

    fn record(
        &self,
        seen: &mut Observation,
        question: Question,
        reply: Reply,
    ) -> Result<(), SessionError> {
        let recorded = question.record(seen, reply);
        recorded.map_err(|error| SessionError::unreadable(self.server, error))
    }
}

impl SessionError {
    /// Hides the statement's literals.
    pub fn rejected(server: &Server, statement: &str, code: u16, message: &str) -> SessionError {
        let mut message = rejection_text(code, message);
        if PLUGIN_ROW_ERRORS.contains(&code) && statement.starts_with("INSTALL PLUGIN") {
            message += ". If mysql.plugin already lists the plugin, as it does after a dump of all \
                databases was loaded, restart the server to load it. Then run this command again.";
        }
        SessionError::Rejected {
            server: server.clone(),
            shown: without_literals(statement),
            code,
            message,
        }
    }

    pub fn unreadable(server: &Server, cause: impl ToString) -> SessionError {
        SessionError::Unreadable {
            server: server.clone(),
            cause: cause.to_string(),
        }
    }

    pub fn privileges(server: &Server, names: &[&str]) -> SessionError {
        SessionError::Privileges {
            server: server.clone(),
            names: names.join(", "),
        }
    }

    /// Returns the server's error code, if it has rejected a statement.
    pub fn code(&self) -> Option<u16> {
        match self {
            SessionError::Rejected { code, .. } => Some(*code),
            _ => None,
        }
    }
}

impl Reader {
    /// Lists readers for a message.
    pub fn list(readers: &[Reader]) -> String {
        let name = |reader: &Reader| format!("{}@{}", reader.user, reader.host);
        printable(&Vec::from_iter(readers.iter().map(name)).join(", "))
    }
}

/// Fails unless the account has these global privileges.
pub fn require(server: &Server, seen: &Observation, names: &[&str]) -> Result<(), SessionError> {
    let mut missing = names.to_vec();
    missing.retain(|name| !seen.privileges.contains(*name));
    if missing.is_empty() || seen.privileges.contains("ALL PRIVILEGES") {
        return Ok(());
    }
    Err(SessionError::privileges(server, &missing))
}

/// Returns the condition that a column does not name one of the server's own databases.
pub fn is_user_database(column: &str) -> String {
    format!("{column} NOT IN ('{}')", SYSTEM_DATABASES.join("', '"))
}

/// Returns a server's error message, unless it may quote a password.
pub(crate) fn rejection_text(code: u16, message: &str) -> String {
    match code {
        PARSE_ERROR => "syntax error".to_owned(),
        _ => printable(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(statement: &str, code: u16) -> String {
        let server = Server {
            host: "db2".to_owned(),
            port: 3306,
        };
        SessionError::rejected(&server, statement, code, &format!("near {statement}")).to_string()
    }

    #[test]
    fn plugin_that_is_listed_but_not_loaded_asks_for_a_restart() {
        let install = "INSTALL PLUGIN clone SONAME 'mysql_clone.so'";
        for (statement, code, expected) in [
            (install, 3883, true),
            (install, 1030, true),
            (install, 1290, false),
            ("DROP DATABASE shop", 1030, false),
        ] {
            let text = text(statement, code);
            assert_eq!(text.contains("restart the server"), expected, "{text}");
        }
    }

    #[test]
    fn syntax_error_does_not_show_a_password() {
        assert_eq!(
            text("CREATE USER a IDENTIFIED BY 'secret'", PARSE_ERROR),
            "db2:3306: `CREATE USER a IDENTIFIED BY ...` failed with error 1064: syntax error"
        );
    }
}
