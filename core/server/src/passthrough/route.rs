//! Decides whether the node or the query server answers a statement.

use super::Upstream;
use crate::sql::{self, Expression, Function, ShowKind, Statement};
use crate::variables::{Origin, Variable};

/// Statements that start like this are meant for the node, even in a form that it does not support.
/// They must not act on another server, or show it a password.
pub(super) const ADMINISTRATIVE: &[&str] = &[
    "alter user",
    "change",
    "create or replace role",
    "create or replace user",
    "create role",
    "create user",
    "drop role",
    "drop user",
    "flush binary",
    "flush logs",
    "grant",
    "install",
    "kill",
    "purge",
    "rename user",
    "reset",
    "restart",
    "revoke",
    "set global",
    "set password",
    "set persist",
    "show binlog",
    "shutdown",
    "start all",
    "start group_replication",
    "start replica",
    "start slave",
    "stop",
    "uninstall",
];

/// Variables with these prefixes describe the binlog or the server that sends it.
const OWN_VARIABLES: [&str; 8] = [
    "binlog_", "gtid_", "hostname", "log_", "port", "rpl_", "server_", "version",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Node,
    Server,
    /// It sets session state that both need, but is no reason to connect.
    Both,
    BeginSnapshot,
    /// The node answers, with the binlog position of the server's data.
    Position,
}

/// Routes a statement. `statement` is `None` if the node does not support it.
pub(crate) fn route(text: &str, statement: Option<&Statement>, upstream: &Upstream) -> Route {
    let server_if = |condition| {
        if condition {
            Route::Server
        } else {
            Route::Node
        }
    };
    let Some(statement) = statement else {
        // The mysql client sends this at each login, which must not depend on the query server.
        if text == "select $$" {
            return Route::Node;
        }
        return server_if(!is_administrative(text));
    };
    match statement {
        // FLUSH PRIVILEGES, which is about the node's accounts.
        Statement::Set(assignments) if assignments.is_empty() => Route::Node,
        Statement::Set(_) => Route::Both,
        Statement::Transaction(true)
            if sql::keywords(text).any(|words| words.contains("consistent snapshot"))
                && !text.trim_end_matches([';', ' ', '\n']).contains(';') =>
        {
            Route::BeginSnapshot
        }
        Statement::Use(_) | Statement::Transaction(true) => Route::Server,
        Statement::Transaction(false) => server_if(upstream.is_open),
        Statement::Select(items) => {
            let has = |test| items.iter().any(|item| contains(&item.value, test));
            match () {
                () if has(is_executed_set) => Route::Position,
                () if has(is_own) => Route::Node,
                () => server_if(upstream.is_open || has(is_unknown_variable)),
            }
        }
        Statement::Show(show) => match show.what {
            ShowKind::End => Route::Position,
            // Debezium reads MariaDB's GTID position in this way.
            ShowKind::Variables { .. } if upstream.holds.has_own_state() => Route::Position,
            ShowKind::Databases | ShowKind::Engines | ShowKind::NoStatistics(_) => Route::Server,
            ShowKind::Warnings { .. } => server_if(upstream.answered_last),
            _ => Route::Node,
        },
        Statement::Operate(_) | Statement::Account(..) => Route::Node,
    }
}

/// Whether any statement in the text is one that is never forwarded.
pub(crate) fn is_administrative(text: &str) -> bool {
    sql::keywords(text).any(|words| ADMINISTRATIVE.iter().any(|start| words.starts_with(start)))
}

fn contains(expression: &Expression, test: fn(&Expression) -> bool) -> bool {
    test(expression)
        || matches!(expression, Expression::Function(_, all) if all.iter().any(|one| contains(one, test)))
}

fn is_executed_set(expression: &Expression) -> bool {
    matches!(expression, Expression::System(name) if Variable::named(name).is_some_and(|known| {
        matches!(known.origin, Origin::Executed | Origin::Position | Origin::State)
    }))
}

fn is_unknown_variable(expression: &Expression) -> bool {
    matches!(expression, Expression::System(name) if Variable::named(name).is_none())
}

fn is_own(expression: &Expression) -> bool {
    match expression {
        Expression::System(name) => Variable::named(name).is_some_and(|known| {
            OWN_VARIABLES
                .iter()
                .any(|start| known.name.starts_with(start))
        }),
        Expression::User(name) => name.ends_with("_binlog_checksum"),
        Expression::Function(function, _) => matches!(
            function,
            Function::ConnectionId
                | Function::WaitForGtids
                | Function::WaitForPosition
                | Function::BinlogGtidPos
                | Function::Version
                | Function::User
        ),
        _ => false,
    }
}
