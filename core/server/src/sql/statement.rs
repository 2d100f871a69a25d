//! Defines the syntax tree of the supported SQL statements.

use kingbus_api::input::zone::Interval;
use kingbus_protocol::accounts::{Privileges, Requires};
use kingbus_protocol::auth::Plugin;

use crate::node_request::Secret;

/// A statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Statement {
    /// SET, its assignments in order.
    Set(Vec<Assignment>),
    /// SELECT without a table.
    Select(Vec<Item>),
    /// SHOW.
    Show(Show),
    /// USE.
    Use(String),
    /// True for BEGIN and START TRANSACTION, false for COMMIT and ROLLBACK.
    Transaction(bool),
    /// An administrative statement.
    Operate(Operation),
    /// An account management statement; without a name, for the client's own account.
    Account(Option<String>, AccountStatement),
}

/// An account management statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AccountStatement {
    /// CREATE USER.
    Create {
        password: Identified,
        /// REQUIRE.
        requires: Requires,
        /// IF NOT EXISTS.
        unless_there: bool,
    },
    /// ALTER USER, SET PASSWORD.
    Alter {
        /// The new password, and whether RETAIN CURRENT PASSWORD was given.
        password: Option<(Identified, bool)>,
        /// DISCARD OLD PASSWORD.
        discard_old: bool,
        /// REQUIRE.
        requires: Option<Requires>,
    },
    /// GRANT.
    Grant(Privileges),
    /// REVOKE.
    Revoke(Privileges),
    /// DROP USER.
    Drop {
        /// IF EXISTS.
        if_there: bool,
    },
}

/// IDENTIFIED.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identified {
    /// WITH.
    pub(crate) plugin: Option<Plugin>,
    /// BY, or AS.
    pub(crate) text: Secret,
    /// True for AS: the text is a password hash from another server.
    pub(crate) copied: bool,
    /// REPLACE: the current password.
    pub(crate) current: Option<Secret>,
}

/// One part of a SET.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Assignment {
    /// `@name = value`; the name in lower case.
    User(String, Expression),
    /// A variable of the session, its name in lower case; None for DEFAULT.
    System(String, Option<Expression>),
    /// `NAMES charset`, None for DEFAULT.
    Names(Option<String>),
    /// An unsupported value, or a setting that has no effect.
    Ignored,
}

/// One column of a SELECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    /// Its heading: the alias, or the text of the expression.
    pub(crate) name: String,
    pub(crate) value: Expression,
}

/// A value in a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Expression {
    /// A number.
    Integer(i128),
    /// A number with a decimal point, as it was written.
    Decimal(String),
    /// A string.
    Text(String),
    /// NULL.
    Null,
    /// `?`, counted from 0.
    Parameter(usize),
    /// `@name`; in lower case.
    User(String),
    /// `@@name` without its scope, as written.
    System(String),
    /// A function.
    Function(Function, Vec<Expression>),
}

/// The supported functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Function {
    /// `VERSION()`.
    Version,
    /// `UNIX_TIMESTAMP()`.
    UnixTimestamp,
    /// `NOW()`, in the session's time zone.
    Now,
    /// `UTC_TIMESTAMP()`.
    UtcNow,
    /// `DATE(time)`. `CURDATE()` is `DATE(NOW())`.
    Date,
    /// `time + INTERVAL count unit` and `DATE_ADD`, with the arguments `time` and `count`. Holds one
    /// unit, which is negative for a subtraction.
    AddInterval(Interval),
    /// `CONNECTION_ID()`.
    ConnectionId,
    /// `DATABASE()`.
    Database,
    /// `USER()`, `CURRENT_USER()`.
    User,
    /// `GTID_SUBSET(set, set)`.
    GtidSubset,
    /// `GTID_SUBTRACT(set, set)`.
    GtidSubtract,
    /// `WAIT_FOR_EXECUTED_GTID_SET(set, seconds)`: 0 once the GTIDs are stored, 1 on timeout.
    WaitForGtids,
    /// MariaDB's `BINLOG_GTID_POS(file, offset)`.
    BinlogGtidPos,
    /// MariaDB's `MASTER_GTID_WAIT(position, seconds)`: 0 once it is reached, -1 on timeout.
    WaitForPosition,
    /// `UUID()`, at this token of the statement.
    Uuid(usize),
}

/// A SHOW statement with its row filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Show {
    pub(crate) what: ShowKind,
    /// LIKE or WHERE.
    pub(crate) filter: Option<Condition>,
}

/// The kinds of SHOW. `old` marks the syntax from before 8.0.22, which also uses the old column
/// names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ShowKind {
    /// System variables.
    Variables {
        /// SHOW GLOBAL VARIABLES.
        global: bool,
    },
    /// Status variables.
    Status {
        /// SHOW GLOBAL STATUS.
        global: bool,
    },
    /// WARNINGS, or ERRORS, which are not kept.
    Warnings {
        /// SHOW ERRORS.
        errors_only: bool,
    },
    /// DATABASES: there are none.
    Databases,
    /// ENGINES: there are none.
    Engines,
    /// A SELECT of these columns from a table of InnoDB statistics, which has no rows.
    NoStatistics(Vec<String>),
    /// CHARACTER SET.
    Charsets,
    /// COLLATION.
    Collations,
    /// BINLOG TRANSACTION, a kingbus extension: by GTID, SCN, time or file position.
    Transaction(String),
    /// GRANTS of an account; without a name the client's own.
    Grants(Option<String>),
    /// CREATE USER.
    Account(Option<String>),
    /// PROCESSLIST: the clients of this node.
    Processes,
    /// BINARY LOGS.
    Files,
    /// BINARY LOG STATUS.
    End,
    /// BINLOG EVENTS.
    Events(Events),
    /// REPLICAS: those of this node.
    Replicas {
        /// SLAVE HOSTS.
        old: bool,
    },
    /// REPLICA STATUS: the connection to the source.
    Source {
        /// SLAVE STATUS.
        old: bool,
        /// MariaDB's ALL SLAVES STATUS.
        all: bool,
    },
}

/// The arguments of SHOW BINLOG EVENTS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events {
    /// The file; None: the first one.
    pub file: Option<String>,
    /// The start position.
    pub from: Option<u64>,
    /// Number of rows to skip.
    pub offset: u64,
    /// Maximum number of rows; None: all.
    pub rows: Option<u64>,
}

/// A row filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// The named column, or the first one if unnamed, equals one of these values.
    Is(Option<String>, Vec<String>),
    /// The column matches this LIKE pattern.
    Like(Option<String>, String),
    /// NOT.
    Not(Box<Condition>),
    /// AND.
    All(Vec<Condition>),
    /// OR.
    Any(Vec<Condition>),
}

/// An administrative statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// PURGE BINARY LOGS TO.
    PurgeTo(String),
    /// PURGE BINARY LOGS BEFORE.
    PurgeBefore(Expression),
    /// START REPLICA, or STOP REPLICA.
    Follow(bool),
    /// RESET REPLICA ALL.
    Forget,
    /// CHANGE REPLICATION SOURCE TO, with option names normalized to upper-case `SOURCE_...`.
    Change(Vec<(String, Expression)>),
    /// KILL.
    Kill {
        /// `None` for `CONNECTION_ID()`.
        id: Option<u32>,
        /// KILL QUERY.
        query_only: bool,
    },
}
