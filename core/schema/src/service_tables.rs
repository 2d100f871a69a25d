//! Defines the tables that a managed service keeps for itself. They are not user data.
//!
//! Names alone decide, so every node and an archive without a source give the same answer.

use kingbus_base::sql::Token;

use crate::cursor::Cursor;
use crate::{Name, Statement, target};

/// In the syntax of `replicate-wild-ignore-table`, with `%` only at the end.
pub const PATTERNS: [&str; 8] = [
    // Amazon RDS and Aurora.
    r"mysql.rds\_%",
    r"mysql.aurora\_%",
    r"innodb\_memcache.cache\_policies",
    r"innodb\_memcache.config\_options",
    // Google Cloud SQL.
    r"mysql.heartbeat",
    r"mysql.cloudsql\_%",
    // Azure.
    r"mysql.\_\_%",
    // Alibaba Cloud.
    r"mysql.ha\_health\_check",
];

/// Returns the one of [`PATTERNS`] that matches a table.
pub fn pattern_of((database, table): &Name) -> Option<&'static str> {
    PATTERNS.into_iter().find(|pattern| {
        let mut name = database.chars().chain(['.']).chain(table.chars());
        let mut literal = pattern.chars().filter(|c| !matches!(c, '\\' | '%'));
        !database.contains('.')
            && literal.all(|c| name.next() == Some(c))
            && (pattern.ends_with('%') || name.next().is_none())
    })
}

pub fn contains(name: &Name) -> bool {
    pattern_of(name).is_some()
}

/// Whether a rule of a replication filter leaves out only service tables, or tables that are never
/// logged. `filter` is a column of `SHOW REPLICA STATUS` in lower case.
pub fn is_service_filter(filter: &str, rule: &str) -> bool {
    let is_wild = match filter {
        "replicate_wild_ignore_table" => true,
        "replicate_ignore_table" => false,
        _ => return false,
    };
    // Without the backslashes, Azure's pattern would match the grant tables too.
    if is_wild && (rule.starts_with("mysql._") || rule.starts_with(r"mysql.\__")) {
        return false;
    }
    match rule.replace(r"\_", "_").split_once('.') {
        Some(("information_schema" | "performance_schema", _) | ("mysql", "plugin" | "rds%")) => {
            true
        }
        Some((database, table)) => contains(&(database.into(), table.into())),
        None => false,
    }
}

/// Returns the service table that a statement-format write changes, if it cannot change any other.
pub fn only_target(statement: &Statement<'_>) -> Option<Name> {
    // Only in `mysql` can a table have no triggers.
    target::named(statement).filter(|name| name.0 == "mysql" && contains(name))?;
    // A query can call a stored function through a view.
    target::only(statement).filter(|_| !Cursor(&statement.tokens()).contains(&["SELECT", "TABLE"]))
}

/// Whether a statement has the name of a service table anywhere.
pub fn is_named_in(statement: &Statement<'_>) -> bool {
    let mut before = [Token::Unterminated, Token::Unterminated];
    statement.scan().any(|token| {
        let database = match &before {
            [qualifier, Token::Symbol('.')] => qualifier.name().unwrap_or_default(),
            _ => &statement.database,
        };
        let is_named = !matches!(token, Token::Text(_))
            && token
                .name()
                .is_some_and(|table| contains(&(database.into(), table.into())));
        before.swap(0, 1);
        before[1] = token;
        is_named
    })
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::Flavor;

    use super::*;

    fn statement<'a>(database: &'a str, text: &'a str) -> Statement<'a> {
        Statement {
            database: database.into(),
            text: text.into(),
            flavor: Flavor::MariaDb,
            ..Statement::default()
        }
    }

    #[test]
    fn heartbeats_are_recognized() {
        for text in [
            "INSERT INTO mysql.rds_heartbeat2(id, value) values (1,7) ON DUPLICATE KEY UPDATE value = 7",
            "SET STATEMENT max_statement_time=60 FOR insert into rds_heartbeat2 values (1, 7)",
            "DELETE FROM mysql.rds_sysinfo where name = 'innodb_txn_key'",
            "DELETE FROM mysql.rds_monitor",
            "/* x */ UPDATE `mysql`.`heartbeat` SET master_time = UTC_TIMESTAMP(6)",
            "REPLACE mysql.__az_state__ SET a = 1",
        ] {
            assert!(only_target(&statement("mysql", text)).is_some(), "{text}");
        }
    }

    #[test]
    fn statement_that_may_write_another_table_counts() {
        for (text, is_named) in [
            ("INSERT INTO rds_heartbeat2 VALUES (1, 7)", false),
            ("INSERT INTO t VALUES ('mysql.rds_heartbeat2')", false),
            ("DELETE FROM mysql.user", false),
            ("DELETE FROM mysql.heartbeats", false),
            ("DELETE FROM `mysql.rds_x`.t", false),
            ("UPDATE mysql.rds_x, t SET n = 1", true),
            ("UPDATE mysql.rds_x x JOIN t SET n = 1", true),
            ("DELETE mysql.rds_x, t FROM mysql.rds_x, t", true),
            ("DELETE FROM mysql.rds_x, t USING mysql.rds_x, t", true),
            ("INSERT INTO mysql.rds_x VALUES (f())", true),
            ("INSERT INTO mysql.rds_x VALUES (shop . now())", true),
            ("INSERT INTO mysql.rds_x (SELECT * FROM v)", true),
        ] {
            assert_eq!(only_target(&statement("shop", text)), None, "{text}");
            assert_eq!(is_named_in(&statement("shop", text)), is_named, "{text}");
        }
    }

    #[test]
    fn filter_must_not_reach_other_tables() {
        let is_harmless = |rule| is_service_filter("replicate_wild_ignore_table", rule);
        for rule in PATTERNS.into_iter().chain(["mysql.rds%", "mysql.rds_%"]) {
            assert!(is_harmless(rule), "{rule}");
            assert!(!is_service_filter("replicate_wild_do_table", rule));
        }
        for rule in [
            "mysql.%",
            "mysql.__%",
            "mysql.r%",
            "%.rds_%",
            "mysql%.rds_x",
        ] {
            assert!(!is_harmless(rule), "{rule}");
        }
    }
}
