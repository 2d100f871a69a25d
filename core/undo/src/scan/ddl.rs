//! Recognizes the DDL that removes rows without logging them.

use kingbus_binlog::Flavor;
use kingbus_schema::{Ddl, Statement};

/// Whether DDL that names no table may have removed tables or rows.
pub(crate) fn drops_database(text: Option<&str>) -> bool {
    text.is_none_or(|text| {
        parses_as(text, |ddl| {
            matches!(
                ddl,
                Ddl::DropDatabase(_) | Ddl::Database { replaces: true, .. } | Ddl::Unreadable
            )
        })
    })
}

/// Whether DDL leaves none of the rows in the tables that it affects.
pub(super) fn drops_all_rows(text: &str) -> bool {
    parses_as(text, |ddl| match ddl {
        Ddl::Database { replaces, .. } | Ddl::Create { replaces, .. } => *replaces,
        other => matches!(other, Ddl::DropDatabase(_) | Ddl::Drop(_)),
    })
}

/// Unlike [`drops_database`], it is false when in doubt.
pub(crate) fn is_drop_database(text: &str) -> bool {
    parses_as(text, |ddl| {
        matches!(
            ddl,
            Ddl::DropDatabase(_) | Ddl::Database { replaces: true, .. }
        )
    })
}

/// Whether a statement leaves all tables and rows as they were.
pub(crate) fn changes_no_data(text: &str) -> bool {
    starts_with_any(
        text,
        &[
            "ANALYZE",
            "OPTIMIZE",
            "FLUSH",
            "CREATE DATABASE IF NOT EXISTS",
        ],
    )
}

/// Whether a statement starts with one of these sequences of keywords.
pub(crate) fn starts_with_any(text: &str, choices: &[&str]) -> bool {
    let statement = Statement {
        text: text.into(),
        ..Statement::default()
    };
    choices.iter().any(|words| {
        let mut tokens = statement.scan();
        let mut words = words.split(' ');
        words.all(|word| tokens.next().is_some_and(|token| token.is(word)))
    })
}

/// Tries both flavors, because they differ in which comments they execute.
fn parses_as(text: &str, is_wanted: fn(&Ddl<'_>) -> bool) -> bool {
    [Flavor::MySql, Flavor::MariaDb].into_iter().any(|flavor| {
        let statement = Statement {
            text: text.into(),
            flavor,
            ..Statement::default()
        };
        is_wanted(&Ddl::parse(&statement.tokens(), ""))
    })
}

#[test]
fn only_the_statement_itself_drops_a_database() {
    for (text, drops) in [
        ("/*job=cleanup*/DROP DATABASE d", true),
        ("drop/**/schema`d`", true),
        ("DROP -- why\n# not\nDATABASE d", true),
        ("/*!40000 DROP DATABASE IF EXISTS d*/", true),
        ("/*M! a comment in MySQL */ DROP DATABASE d", true),
        ("CREATE /*M!100103 OR REPLACE */ DATABASE d", true),
        (
            "SET STATEMENT lock_wait_timeout = 1 FOR DROP SCHEMA d",
            true,
        ),
        ("/* DROP DATABASE d */ CREATE DATABASE d", false),
        ("CREATE VIEW v AS SELECT ' DROP DATABASE d'", false),
        ("CREATE PROCEDURE p() DROP DATABASE d", false),
    ] {
        assert_eq!(drops_database(Some(text)), drops, "{text}");
        assert_eq!(drops_all_rows(text), drops, "{text}");
    }
    let unreadable = "RENAME TABLE IF EXISTS t TO u";
    assert!(drops_database(Some(unreadable)) && !drops_all_rows(unreadable));
    assert!(drops_all_rows("CREATE OR REPLACE TABLE t (a INT)"));
}
