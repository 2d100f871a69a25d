//! The statements that are answered.

use kingbus_protocol::accounts::{Requires, Rights};
use kingbus_protocol::auth::Plugin;

use crate::question::Secret;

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
    /// BEGIN and START TRANSACTION, or what ends a transaction.
    Transaction(bool),
    /// Changes something.
    Operate(Operation),
    /// Changes an account; without a name the client's own.
    Account(Option<String>, Spoken),
}

/// What becomes of an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Spoken {
    /// CREATE USER.
    Create {
        /// Its password.
        password: Identified,
        /// REQUIRE.
        requires: Requires,
        /// IF NOT EXISTS.
        unless_there: bool,
    },
    /// ALTER USER, SET PASSWORD.
    Alter {
        /// Its password, and whether RETAIN CURRENT PASSWORD is said.
        password: Option<(Identified, bool)>,
        /// DISCARD OLD PASSWORD.
        discard_old: bool,
        /// REQUIRE.
        requires: Option<Requires>,
    },
    /// GRANT.
    Grant(Rights),
    /// REVOKE.
    Revoke(Rights),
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
    /// Whether it is AS: what another server keeps of the password.
    pub(crate) copied: bool,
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
    /// A value that is not understood, or what has no effect.
    Ignored,
}

/// One column of a SELECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    /// Its heading: the alias, or the text of the expression.
    pub(crate) name: String,
    /// What it is.
    pub(crate) value: Expression,
}

/// A value in a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Expression {
    /// A number.
    Integer(i128),
    /// A number with a decimal point, as it was written.
    Decimal(String),
    /// A text.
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

/// The functions that are answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Function {
    /// `VERSION()`.
    Version,
    /// `UNIX_TIMESTAMP()`.
    UnixTimestamp,
    /// `NOW()` and `UTC_TIMESTAMP()`: times are those of UTC.
    Now,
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
    /// `WAIT_FOR_EXECUTED_GTID_SET(set, seconds)`: 0 when the store has them, 1 when it took too long.
    WaitForGtids,
}

/// What SHOW shows, and which rows of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Show {
    /// What.
    pub(crate) what: Shown,
    /// LIKE or WHERE.
    pub(crate) filter: Option<Condition>,
}

/// What can be shown. `old` is for statements in the words of before 8.0.22, whose columns have old names
/// too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Shown {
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
    /// WARNINGS and ERRORS: there are none.
    Warnings,
    /// DATABASES: there are none.
    Databases,
    /// CHARACTER SET.
    Charsets,
    /// COLLATION.
    Collations,
    /// BINLOG TRANSACTION, which is our own: by its GTID, its number or a time.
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
    },
}

/// Which events are shown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events {
    /// The file; None: the first one.
    pub file: Option<String>,
    /// Where in it.
    pub from: Option<u64>,
    /// So many are left out first.
    pub offset: u64,
    /// So many are shown; None: all.
    pub rows: Option<u64>,
}

/// Which rows are shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// The column of this name, or without one the first, is one of these.
    Is(Option<String>, Vec<String>),
    /// It is LIKE this.
    Like(Option<String>, String),
    /// Not that.
    Not(Box<Condition>),
    /// All of these.
    All(Vec<Condition>),
    /// One of these.
    Any(Vec<Condition>),
}

/// What an operator may ask for.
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
    /// CHANGE REPLICATION SOURCE TO: names in today's words and upper case.
    Change(Vec<(String, Expression)>),
    /// KILL.
    Kill(u32),
}
