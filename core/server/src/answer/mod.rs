//! Executes parsed SQL statements and builds their results.

mod accounts;
mod charsets;
mod columns;
mod datetime;
mod evaluate;
mod operations;
mod shows;
mod source;

use std::sync::Arc;

use kingbus_api::dump_errors;
use kingbus_api::facts::SourceVariables;
use kingbus_binlog::Flavor;
use kingbus_protocol::accounts::Privileges;

use self::columns::Row;
pub(super) use self::shows::statistics;
use super::accounts::StoredAccounts;
use super::errors;
use super::handshake::Greeting;
use super::node_request::{NodeReply, NodeRequest};
use super::result::{
    ResultSet, STATUS_AUTOCOMMIT, STATUS_IN_TRANSACTION, STATUS_NO_BACKSLASH_ESCAPES, SqlError,
};
use super::session::Identity;
use super::sql::{Assignment, Condition, Expression, Function, Show, ShowKind, Statement};
use super::variables::{Charset, SessionVariables, UserVariables, Variable, is_like};

/// The result of a successful statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Ok,
    Rows(ResultSet),
}

/// The inputs of a statement besides the session state.
#[derive(Clone, Copy, Debug)]
pub(super) struct StatementContext<'a> {
    /// Now, in seconds since 1970.
    pub(super) unix_time: u64,
    /// The node's reply to [`SessionState::question`], if any.
    pub(super) told: Option<&'a NodeReply>,
}

/// The session state that statements read and change.
#[derive(Debug)]
pub(super) struct SessionState {
    identity: Identity,
    version: String,
    binlog_checksum: String,
    source: SourceVariables,
    hostname: String,
    port: u16,
    /// `@...`.
    pub(super) user_variables: UserVariables,
    session: SessionVariables,
    /// User and host.
    user: (String, String),
    /// The account's privileges.
    pub(super) rights: Privileges,
    /// Names of the accounts defined in the configuration.
    configured: Vec<String>,
    /// The accounts in the Raft log.
    stored: Arc<StoredAccounts>,
    /// Random and unique per connection.
    seed: [u8; 32],
    /// The number of statements so far.
    statements: u64,
    /// `DATABASE()`.
    pub(super) database: Option<String>,
    /// TLS version and cipher suite.
    pub(super) encryption: Option<(String, String)>,
    /// `CONNECTION_ID()`.
    connection_id: u32,
    /// The charset at login, for SET NAMES DEFAULT.
    charset_at_login: Charset,
    /// The current charset.
    charset: Charset,
    /// True between BEGIN and COMMIT; only affects a status flag.
    in_transaction: bool,
    /// The latest status flags of the session's upstream connection.
    pub(super) upstream_status: Option<u16>,
    /// The warning of the latest statement, other than SHOW WARNINGS.
    pub(super) warning: Option<&'static str>,
    /// Whether the client has selected `UNIX_TIMESTAMP()`, as a server does before it replicates.
    pub(super) has_read_clock: bool,
}

impl SessionState {
    /// Creates the state of a session that has not logged in.
    pub(super) fn new(identity: Identity, greeting: Option<&Greeting>) -> SessionState {
        let charset = Charset::of_collation(0);
        SessionState {
            identity,
            version: greeting.map_or_else(String::new, |g| g.version.clone()),
            binlog_checksum: greeting.map_or_else(String::new, |g| g.binlog_checksum.clone()),
            source: greeting.map_or_else(Default::default, |g| g.variables.clone()),
            hostname: greeting.map_or_else(String::new, |g| g.hostname.clone()),
            port: greeting.map_or(0, |g| g.port),
            user_variables: UserVariables::default(),
            session: SessionVariables::default(),
            user: (String::new(), String::new()),
            rights: Privileges::default(),
            configured: Vec::new(),
            stored: Arc::default(),
            seed: greeting.map_or([0; 32], |g| g.seed),
            statements: 0,
            database: None,
            encryption: None,
            connection_id: greeting.map_or(0, |g| g.connection_id),
            charset_at_login: charset,
            charset,
            in_transaction: false,
            upstream_status: None,
            warning: None,
            has_read_clock: false,
        }
    }

    /// Sets the user, host and collation at login.
    pub(super) fn set_login(&mut self, user: &str, host: &str, collation: u8) {
        self.user = (user.to_owned(), host.to_owned());
        self.charset_at_login = Charset::of_collation(collation);
        self.charset = self.charset_at_login;
    }

    /// Sets the account's privileges, the names of the accounts in the configuration, and the
    /// accounts in the Raft log.
    pub(super) fn may(
        &mut self,
        rights: Privileges,
        configured: Vec<String>,
        stored: Arc<StoredAccounts>,
    ) {
        (self.rights, self.configured, self.stored) = (rights, configured, stored);
    }

    /// Whether the account may see the status and other accounts' connections. SUPER includes that.
    fn may_monitor(&self) -> bool {
        self.rights.monitor || self.rights.admin
    }

    /// Whether the source is MySQL 5.6 or 5.7.
    pub(super) fn is_before_8_0(&self) -> bool {
        self.version.starts_with("5.")
    }

    pub(super) fn flavor(&self) -> Flavor {
        Flavor::of(&self.version)
    }

    /// Gives the error of a dump the wording of the source's version.
    pub(super) fn reword(&self, text: String) -> String {
        match self.flavor() {
            Flavor::MariaDb => dump_errors::in_words_of_mariadb(&text),
            Flavor::MySql if self.is_before_8_0() => dump_errors::in_words_of_5_7(&text),
            Flavor::MySql => text,
        }
    }

    /// Whether a MariaDB replica has asked for events to be filtered.
    pub(super) fn skips_replication(&self) -> bool {
        Variable::named("skip_replication").and_then(|variable| self.session.get(variable))
            == Some("ON")
    }

    /// Whether the source writes checksums into its events.
    pub(super) fn has_checksums(&self) -> bool {
        !self.binlog_checksum.eq_ignore_ascii_case("NONE")
    }

    /// Returns the server status flags for OK and EOF packets.
    pub(super) fn status(&self) -> u16 {
        if let Some(status) = self.upstream_status {
            return status
                & (STATUS_AUTOCOMMIT | STATUS_IN_TRANSACTION | STATUS_NO_BACKSLASH_ESCAPES);
        }
        let autocommit = Variable::named("autocommit").expect("of the table");
        let autocommit = match self.session.get(autocommit) {
            Some("OFF") => 0,
            _ => STATUS_AUTOCOMMIT,
        };
        let in_transaction = match self.in_transaction {
            true => STATUS_IN_TRANSACTION,
            false => 0,
        };
        autocommit | in_transaction
    }

    /// Returns the memory of the variables that the client has set.
    pub(super) fn variables_bytes(&self) -> usize {
        let database = self.database.as_ref().map_or(0, String::len);
        self.user_variables.bytes() + self.session.bytes() + database
    }

    /// Resets everything that was set since the login.
    pub(super) fn reset(&mut self) {
        self.user_variables.clear();
        self.session.clear();
        self.charset = self.charset_at_login;
        self.in_transaction = false;
    }

    /// Returns the request that the node must answer before this statement can be executed, or an
    /// error if the statement is rejected.
    pub(super) fn question(
        &self,
        statement: &Statement,
        unix_time: u64,
    ) -> Result<Option<NodeRequest>, SqlError> {
        let asks = |needs_status| match needs_status {
            true => Some(NodeRequest::Status),
            false => None,
        };
        Ok(match statement {
            Statement::Set(assignments) => asks(assignments.iter().any(|one| match one {
                Assignment::User(_, value) | Assignment::System(_, Some(value)) => {
                    evaluate::needs_status(value)
                }
                Assignment::System(_, None) | Assignment::Names(_) | Assignment::Ignored => false,
            })),
            Statement::Select(items) => {
                let known = StatementContext {
                    unix_time,
                    told: None,
                };
                match self.waits(items, known)?.or(self.locates(items, known)?) {
                    Some(request) => Some(request),
                    None => asks(items.iter().any(|item| evaluate::needs_status(&item.value))),
                }
            }
            Statement::Show(show) => match &show.what {
                ShowKind::End
                | ShowKind::Source { .. }
                | ShowKind::Files
                | ShowKind::Transaction(_)
                    if !self.may_monitor() =>
                {
                    return Err(errors::missing_privilege("SUPER, REPLICATION CLIENT"));
                }
                ShowKind::Events(_) | ShowKind::Replicas { .. } if !self.rights.replicate => {
                    return Err(errors::missing_privilege("REPLICATION SLAVE"));
                }
                ShowKind::Variables { .. } | ShowKind::End => Some(NodeRequest::Status),
                ShowKind::Source { .. } => Some(NodeRequest::Source),
                ShowKind::Status { .. } | ShowKind::Processes | ShowKind::Replicas { .. } => {
                    Some(NodeRequest::Clients)
                }
                ShowKind::Files => Some(NodeRequest::Files),
                ShowKind::Transaction(which) => Some(self.transaction_request(which, unix_time)?),
                ShowKind::Events(events) => Some(NodeRequest::Events(events.clone())),
                ShowKind::Grants(name) | ShowKind::Account(name) => {
                    self.may_see(name.as_ref())?;
                    Some(NodeRequest::Accounts)
                }
                ShowKind::Warnings { .. }
                | ShowKind::Databases
                | ShowKind::Engines
                | ShowKind::NoStatistics(_)
                | ShowKind::Charsets
                | ShowKind::Collations => None,
            },
            Statement::Operate(operation) => Some(self.operation(operation, unix_time)?),
            Statement::Account(name, spoken) => Some(self.account_change(name.as_ref(), spoken)?),
            Statement::Use(_) | Statement::Transaction(_) => None,
        })
    }

    /// Executes a statement.
    pub(super) fn answer(
        &mut self,
        statement: &Statement,
        known: StatementContext<'_>,
    ) -> Result<Answer, SqlError> {
        self.statements += 1;
        let shows_warnings = |show: &Show| matches!(show.what, ShowKind::Warnings { .. });
        if !matches!(statement, Statement::Show(show) if shows_warnings(show)) {
            self.warning = None;
        }
        if known.told == Some(&NodeReply::Interrupted) {
            return Err(errors::interrupted());
        }
        if let Some(NodeReply::Refused(code, text)) = known.told {
            let code = if *code == 0 { ER_UNKNOWN_ERROR } else { *code };
            return Err(SqlError::new(code, "HY000", text.as_str()));
        }
        match statement {
            Statement::Set(assignments) => {
                for assignment in assignments {
                    self.assign(assignment, known)?;
                }
            }
            Statement::Select(items) => {
                self.has_read_clock |= matches!(
                    items[0].value,
                    Expression::Function(Function::UnixTimestamp, _)
                );
                return self.select(items, known).map(Answer::Rows);
            }
            Statement::Show(show) => return self.show(show, known).map(Answer::Rows),
            Statement::Use(name) => self.database = Some(name.clone()),
            Statement::Transaction(begins) => self.in_transaction = *begins,
            Statement::Operate(operation) => self.warning = self.warning_of(operation, known),
            Statement::Account(..) => {}
        }
        Ok(Answer::Ok)
    }

    fn assign(
        &mut self,
        assignment: &Assignment,
        known: StatementContext<'_>,
    ) -> Result<(), SqlError> {
        match assignment {
            Assignment::User(name, value) => {
                let value = self.evaluate(value, known)?.0;
                self.user_variables.set(name.clone(), value)
            }
            Assignment::System(name, value) => {
                // MySQL has hundreds more, and clients set them out of habit.
                let Some(variable) = Variable::named(name) else {
                    return Ok(());
                };
                let value = value.as_ref().map(|value| self.evaluate(value, known));
                let value = value.transpose()?.and_then(|(value, _)| value.text());
                if let ("time_zone", Some(zone)) = (variable.name, &value) {
                    datetime::check_zone(zone)?;
                }
                self.session.set(variable, value)
            }
            Assignment::Names(charset) => {
                self.charset = match charset {
                    Some(name) => Charset::named(name)?,
                    None => self.charset_at_login,
                };
                Ok(())
            }
            Assignment::Ignored => Ok(()),
        }
    }

    /// Executes a SHOW and applies its LIKE or WHERE filter.
    fn show(&self, show: &Show, known: StatementContext<'_>) -> Result<ResultSet, SqlError> {
        let mut set = self.shown(&show.what, known)?;
        if let Some(condition) = &show.filter {
            let names: Vec<String> = set.columns.iter().map(|c| c.name.clone()).collect();
            set.rows.retain(|row| holds(condition, &names, row));
        }
        Ok(set)
    }
}

/// `ER_UNKNOWN_ERROR`, for kingbus-specific messages.
const ER_UNKNOWN_ERROR: u16 = 1105;

/// Whether a condition holds for a row with columns of these names.
fn holds(condition: &Condition, names: &[String], row: &Row) -> bool {
    let value = |column: &Option<String>| {
        let at = match column {
            Some(column) => names
                .iter()
                .position(|name| name.eq_ignore_ascii_case(column))?,
            None => 0,
        };
        row.get(at)?.as_deref()
    };
    match condition {
        Condition::Is(column, values) => value(column)
            .is_some_and(|value| values.iter().any(|one| one.eq_ignore_ascii_case(value))),
        Condition::Like(column, pattern) => {
            value(column).is_some_and(|value| is_like(value, pattern))
        }
        Condition::Not(inner) => !holds(inner, names, row),
        Condition::All(all) => all.iter().all(|one| holds(one, names, row)),
        Condition::Any(any) => any.iter().any(|one| holds(one, names, row)),
    }
}
