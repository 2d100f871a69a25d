//! Tests that the history has a column's type and members as the server stores them.

use kingbus_binlog::Flavor;

use super::{after, follow, statement, table};
use crate::{Author, History, Statement};

#[test]
fn types_are_as_the_server_stores_them() {
    for (declared, expected) in [
        ("INTEGER(5) UNSIGNED", "int unsigned"),
        ("INT2 ZEROFILL", "smallint(5) unsigned zerofill"),
        ("SQL_TSI_YEAR", "year"),
        ("FLOAT(25)", "double"),
        ("BLOB(0)", "tinyblob"),
        ("SET('🐢') BYTE", "set(x'f09f90a2')"),
        ("TEXT(63)", "tinytext"),
        ("CHAR VARYING(2) BYTE", "varbinary(2)"),
        ("ENUM(0x61, b'1100010', 'c ', '?')", "enum('a','b','c','?')"),
        ("ENUM('é', 'Ж') ASCII", "enum('é','?')"),
        ("SET('a ', '\\'') BYTE", "set('a ','''')"),
        ("ENUM('🐢') CHARSET sjis", ""),
    ] {
        let table = after(&format!("CREATE TABLE t (a {declared})")).expect(declared);
        assert_eq!(
            table.columns[0].column_type.as_deref().unwrap_or_default(),
            expected
        );
    }
}

#[test]
fn results_depend_on_the_server_version() {
    let text =
        "CREATE TABLE t (a BLOB(0) AS (1) NOT NULL NULL, b INT REFERENCES p (b) ON DELETE CASCADE)";
    for (version, column_type, nullable, cascades) in [
        (0, "blob", false, false),
        (80_402, "tinyblob", true, false),
        (90_700, "tinyblob", true, true),
    ] {
        let mut history = History::default();
        history.follow(
            1,
            &Statement {
                server_version: Some(version),
                ..statement(text)
            },
        );
        let table = table(&history).expect("known");
        assert_eq!(table.columns[0].column_type.as_deref(), Some(column_type));
        assert_eq!(table.columns[0].nullable, Some(nullable));
        assert_eq!(table.has_cascade(), cascades);
    }
}

#[test]
fn type_of_a_varchar_is_unknown_if_a_conversion_makes_it_too_long() {
    for (chars, expected) in [(9, Some("varchar(9)")), (22_000, None)] {
        let table = after(&format!(
            "CREATE TABLE t (a VARCHAR({chars}) ASCII); ALTER TABLE t CONVERT TO CHARSET utf8mb4"
        ));
        assert_eq!(
            table.expect("known").columns[0].column_type.as_deref(),
            expected
        );
    }
}

#[test]
fn members_survive_a_conversion_only_if_their_bytes_keep_their_meaning() {
    for (declared, members) in [
        ("('a') ASCII", 1),
        ("('é') CHARSET utf8", 1),
        ("('é') ASCII", 0),
        ("('') CHARSET utf32", 0),
        ("('?') CHARSET latin1", 1),
        ("('?') CHARSET ujis", 0),
    ] {
        let script =
            format!("CREATE TABLE t (a SET{declared}); ALTER TABLE t CONVERT TO CHARSET DEFAULT");
        assert_eq!(
            after(&script).expect(declared).columns[0].values.len(),
            members,
            "{declared}"
        );
    }
}

#[test]
fn printed_question_mark_is_doubtful_only_if_it_can_stand_for_something_else() {
    for (charset, members) in [("latin1", 1), ("utf8", 1), ("utf8mb4", 0), ("binary", 0)] {
        let (mut history, text) = (
            History::default(),
            format!("CREATE TABLE t (a ENUM('?')) CHARSET {charset}"),
        );
        history.follow(
            1,
            &Statement {
                author: Author::Server,
                ..statement(&text)
            },
        );
        assert_eq!(
            table(&history).expect(charset).columns[0]
                .members()
                .flatten()
                .count(),
            members,
            "{charset}"
        );
    }
}

#[test]
fn mariadb_column_types_are_right_or_unknown() {
    for (change, expected) in [
        ("CONVERT TO CHARSET DEFAULT", Some("text")),
        ("MODIFY a SET(x'F09F90A2') CHARSET utf8mb3", None),
        ("MODIFY a SET('????') CHARSET utf8mb3", None),
        ("CHANGE IF EXISTS x b INT, ADD IF NOT EXISTS b INT", None),
    ] {
        let mut history = History::default();
        follow(
            &mut history,
            "CREATE DATABASE d CHARSET latin1; CREATE TABLE t (a TEXT)",
        );
        let text = format!("ALTER TABLE t {change}");
        let alter = Statement {
            author: Author::Server,
            flavor: Flavor::MariaDb,
            database_charset: Some("utf8mb4"),
            ..statement(&text)
        };
        history.follow(3, &alter);
        let column_type = table(&history).and_then(|table| table.columns[0].column_type.clone());
        assert_eq!(column_type.as_deref(), expected, "{change}");
    }
}
